# A PostgreSQL role that rotates every Monday at 9 in Prague, read by one service.
# Before: put the password of the administrative role into pg-admin-password (chmod 600) beside this file.
# Try it with `revolve plan -f examples/postgres.yaml`, then `revolve apply -f examples/postgres.yaml`.
apiVersion: revolve/v1
kind: Identity
metadata: {name: orders}
spec:
  owner: team-payments
  purpose: reads and writes orders
  workload: orders-api
  environment: production
---
apiVersion: revolve/v1
kind: Target
metadata: {name: pg-main}
spec:
  provider: postgres
  params:
    host: db.internal
    port: 5432
    database: orders
    admin_user: revolve
  adminPassword: {file: pg-admin-password}
  secrets: {length: 40, alphabet: alphanumeric}
  breakGlassRoles: [orders_readonly]
---
apiVersion: revolve/v1
kind: Credential
metadata: {name: orders-db}
spec:
  identity: orders
  target: pg-main
  strategy: alternating-users
  usernames: [orders_a, orders_b]
---
apiVersion: revolve/v1
kind: Schedule
metadata: {name: orders-db}
spec:
  credential: orders-db
  timing: {cron: '0 9 * * 1', timeZone: Europe/Prague}
  jitter: 10m
  policy: {overlapMax: 24h, onOverlapEnd: hold, ackWithin: 15m}
---
apiVersion: revolve/v1
kind: Consumer
metadata: {name: orders-api}
spec:
  owner: team-payments
  subscription: {credentials: [orders-db]}
