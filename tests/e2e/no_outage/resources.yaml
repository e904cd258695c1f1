apiVersion: revolve/v1
kind: Identity
metadata: {name: orders}
spec: {owner: team-orders, purpose: takes orders, workload: orders, environment: test, reviewBy: 2099-01-01}
---
apiVersion: revolve/v1
kind: Target
metadata: {name: orders}
spec:
  provider: postgres
  params:
    host: 127.0.0.1
    port: "$FIRST_PORT"
    standbys: 127.0.0.1:$SECOND_PORT
    admin_user: revolve
    # Longer than `stepTimeout`, so that the outcome of an install at a silent server is uncertain.
    connect_timeout: 30s
  adminPassword: {file: revolve.password}
---
apiVersion: revolve/v1
kind: Store
metadata: {name: slow}
spec: {kind: exec, params: {programs: store}}
---
apiVersion: revolve/v1
kind: Credential
metadata: {name: orders-db}
spec:
  identity: orders
  target: orders
  strategy: alternating-users
  usernames: [app_a, app_b]
  adoptPassword: {file: app.password}
  stores: [{store: slow, path: orders-db}]
---
apiVersion: revolve/v1
kind: Schedule
metadata: {name: orders-db}
spec:
  credential: orders-db
  timing: {every: 365d}
  policy: {overlapMin: 1s, overlapQuiet: 2s, stepTimeout: 10s, maxAttempts: 20}
---
apiVersion: revolve/v1
kind: Consumer
metadata: {name: psycopg}
spec: {owner: team-orders, subscription: {credentials: [orders-db]}}
---
apiVersion: revolve/v1
kind: Consumer
metadata: {name: jdbc}
spec: {owner: team-orders, subscription: {credentials: [orders-db]}}
---
apiVersion: revolve/v1
kind: Consumer
metadata: {name: replicas}
# Three or four are running, and all of them must be waited for.
spec: {owner: team-orders, subscription: {credentials: [orders-db]}, instances: 2}
