apiVersion: revolve/v1
kind: Identity
metadata:
  name: assistant
spec:
  owner: team-ai
  purpose: answers questions about sales
  workload: assistant
  environment: production
  reviewBy: $DATE_IN_10_YEARS
  autonomy: autonomous
  tasks: declared
  hours: {cron: '* * * * *', timeZone: Europe/Berlin}
---
apiVersion: revolve/v1
kind: Target
metadata:
  name: factory-pg
spec:
  provider: postgres
  network: factory
  params: {host: $HOST, port: $CLOSED_PORT, admin_user: revolve}
  adminPassword: {file: admin.password}
---
apiVersion: revolve/v1
kind: Credential
metadata:
  name: legacy-db
spec:
  identity: stock
  target: pg
  usernames: [legacy]
  adoptPassword: {file: adopted.password}
  rotationException: {owner: team-stock, reason: the password is hard-coded, expires: $DATE_IN_300_DAYS}
  compensatingControls: {networks: [127.0.0.0/8], reportUse: true}
---
apiVersion: revolve/v1
kind: Credential
metadata:
  name: batch-db
spec:
  identity: shop
  target: pg
  usernames: [batch]
---
apiVersion: revolve/v1
kind: Schedule
metadata:
  name: batch-db
spec:
  credential: batch-db
  timing: {every: 30d}
  window: {cron: '* 1-3 * * mon-fri', timeZone: Europe/Berlin}
  stagger: {atOnce: 2, gap: 10m}
  maxDelay: 7d
  policy: {jobWait: 1h}
---
apiVersion: revolve/v1
kind: Freeze
metadata:
  name: sale
spec:
  owner: team-shop
  reason: annual sale
  timeZone: America/Chicago
  dates: [{from: "$DATE_IN_9_YEARST18:00", to: $DATE_IN_10_YEARS}]
  selector: {environments: [production]}
---
apiVersion: revolve/v1
kind: Consumer
metadata:
  name: gate-1
spec:
  owner: team-platform
  gate: true
  required: false
---
apiVersion: revolve/v1
kind: Consumer
metadata:
  name: importer
spec:
  owner: team-shop
  environment: production
  required: false
  subscription: {credentials: [batch-db]}
---
apiVersion: revolve/v1
kind: LeaseTemplate
metadata:
  name: read-sales
spec:
  target: pg
  maxTtl: 15m
  identities: [assistant]
  may: {read: [sales.orders], columns: {sales.orders: [id]}}
---
apiVersion: revolve/v1
kind: LeaseTemplate
metadata:
  name: gated
spec:
  target: pg
  role: shop
  maxTtl: 15m
  identities: [assistant]
  gates: [gate-1]
---
apiVersion: revolve/v1
kind: Policy
metadata:
  name: only-orders
spec:
  policy: |
    forbid (principal == Identity::"assistant", action == Action::"query", resource)
    unless { ["sales.orders"].containsAll(context.tables) };
