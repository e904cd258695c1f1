cluster:
  addr: [https://node-1:7800, https://node-2:7800, https://node-3:7800]
  tokenFile: /run/secrets/orders.token
  cacert: /run/secrets/ca.pem
  clientCert: /run/secrets/orders.pem
  clientKey: /run/secrets/orders.key
instance: orders
state: /var/lib/revolve
# The application reads the file again for each connection, so it needs no signal. `grace` says that this is intended.
credentials:
  - name: orders-db
    files:
      - {path: /run/credentials/db.env, format: env}
    grace: 10s
