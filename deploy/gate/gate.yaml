# A gate before one database: for an application with a password in its code, and for agents with tokens of their own.
cluster:
  addr: [https://node-1.example:7800, https://node-2.example:7800, https://node-3.example:7800]
  tokenFile: gate.token
  cacert: ca.pem
  clientCert: consumer.pem
  clientKey: consumer.key
state: state
# /livez, /readyz and /metrics, without a token; see docs/operate/monitoring.md.
monitoring: {listen: 127.0.0.1:7810}
# After SIGTERM the gate keeps serving for drainMin, and up to drainMax while callers are connected.
drainMin: 2s
drainMax: 20s
listeners:
  - name: orders
    listen: 127.0.0.1:5432
    credential: orders-db
    password: {username: orders, file: old.password}
    postgres: {}
  - name: agents
    listen: 0.0.0.0:5433
    tls: {cert: gate.pem, key: gate.key}
    lease: pg-main/readonly
    limits: {rows: 10000, bytes: 10MiB, requestsPerMinute: 600}
    postgres: {judge: true}
