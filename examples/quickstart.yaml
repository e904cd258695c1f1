# Two roles of a PostgreSQL on this machine, used in turn by one service. The README has the commands.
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
  params: {host: 127.0.0.1, port: 5432, admin_user: revolve}
  adminPassword: {file: revolve.password}
  breakGlassRoles: [orders]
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
