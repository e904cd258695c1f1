cluster:
  addr: [https://revolve-client.revolve.svc:7800]
  proofFile: /run/revolve/proof
  consumer: orders
  cacert: /run/secrets/revolve/ca.pem
  clientCert: /run/secrets/revolve/orders.pem
  clientKey: /run/secrets/revolve/orders.key
# Renewed certificates go here and end with the pod. A new pod starts with the one in the secret: replace that before it expires.
state: /run/credentials/.agent
credentials:
  - name: orders-db
    files:
      - {path: /run/credentials/db.env, format: env}
    signal: {process: orders, signal: HUP}
