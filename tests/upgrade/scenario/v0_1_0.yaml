apiVersion: revolve/v1
kind: Identity
metadata:
  name: shop
spec:
  owner: team-shop
  purpose: serves the web shop
  workload: shop-api
  environment: production
  reviewBy: $DATE_IN_10_YEARS
---
apiVersion: revolve/v1
kind: Identity
metadata:
  name: stock
spec:
  owner: Žofie Müller
  purpose: "counts stock; monthly"
  workload: stock-job
  environment: production
  reviewBy: $DATE_IN_10_YEARS
---
apiVersion: revolve/v1
kind: Target
metadata:
  name: pg
spec:
  provider: postgres
  params: {host: $HOST, port: $POSTGRES_PORT, admin_user: revolve, connect_timeout: 20s}
  adminPassword: {file: admin.password}
  secrets: {length: 40, alphabet: url-safe}
  breakGlassRoles: [shop]
---
apiVersion: revolve/v1
kind: Store
metadata:
  name: aws
spec:
  kind: aws-secrets-manager
  params: {region: eu-west-1, endpoint_url: "http://$HOST:$CLOSED_PORT"}
---
apiVersion: revolve/v1
kind: Credential
metadata:
  name: shop-db
spec:
  identity: shop
  target: pg
  strategy: alternating-users
  usernames: [shop_a, shop_b]
  adoptPassword: {file: adopted.password}
---
apiVersion: revolve/v1
kind: Credential
metadata:
  name: stock-db
spec:
  identity: stock
  target: pg
  usernames: [stock]
  workloads: [stock-job, stock-report]
  shared: {owner: team-stock, reason: the report has no login yet, ends: $DATE_IN_9_YEARS}
---
apiVersion: revolve/v1
kind: Schedule
metadata:
  name: shop-db
spec:
  credential: shop-db
  timing: {cron: '0 9 * * $WEEKDAY_IN_3_DAYS', timeZone: Europe/Berlin}
  jitter: 1h
  misfire: skip
  policy: {overlapMax: 3d, onOverlapEnd: retire, ackWithin: 45m, maxAttempts: 4, stepTimeout: 40s}
---
apiVersion: revolve/v1
kind: Schedule
metadata:
  name: stock-db
spec:
  credential: stock-db
  timing: {every: 30d, phase: 11d}
---
apiVersion: revolve/v1
kind: Consumer
metadata:
  name: shop-api
spec:
  owner: team-shop
  subscription: {credentials: [shop-db]}
---
apiVersion: revolve/v1
kind: Consumer
metadata:
  name: partner
spec:
  owner: partner-ltd
  subscription: {all: true}
  required: false
