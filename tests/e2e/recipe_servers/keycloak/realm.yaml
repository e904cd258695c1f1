realm: shop
enabled: true
clients:
  - {clientId: revolve, secret: secret-of-revolve, serviceAccountsEnabled: true}
  - {clientId: viewer, secret: secret-of-viewer, serviceAccountsEnabled: true}
  # An incomplete update would turn its authorization services off.
  - clientId: orders
    secret: secret-of-orders
    serviceAccountsEnabled: true
    authorizationServicesEnabled: true
    redirectUris: ["https://orders.example.com/*"]
    attributes: {access.token.lifespan: "120", rotation: two-years}
  - {clientId: tested, secret: secret-of-tested, serviceAccountsEnabled: true, attributes: {rotation: two-years}}
  # These have neither a service account nor the policy.
  - {clientId: web-a, secret: secret-of-web-a}
  - {clientId: web-b, secret: secret-of-web-b, attributes: {client.secret.authentication.allowed.method: client_secret_basic}}
  - {clientId: public, publicClient: true}
  - {clientId: no-policy, secret: secret-of-no-policy, serviceAccountsEnabled: true}
  - {clientId: short-lived, secret: secret-of-short-lived, serviceAccountsEnabled: true, attributes: {rotation: one-day}}
users:
  - {username: service-account-revolve, enabled: true, serviceAccountClientId: revolve, clientRoles: {realm-management: [manage-clients]}}
  - {username: service-account-viewer, enabled: true, serviceAccountClientId: viewer, clientRoles: {realm-management: [view-clients]}}
clientProfiles:
  profiles:
    - name: two-years
      executors:
        - executor: secret-rotation
          configuration: {expiration-period: 63072000, rotated-expiration-period: 60, remaining-rotation-period: 60}
    - name: one-day
      executors:
        - executor: secret-rotation
          configuration: {expiration-period: 86400, rotated-expiration-period: 60, remaining-rotation-period: 60}
clientPolicies:
  policies:
    - name: two-years
      enabled: true
      profiles: [two-years]
      conditions: [{condition: client-attributes, configuration: {attributes: '[{"key": "rotation", "value": "two-years"}]'}}]
    - name: one-day
      enabled: true
      profiles: [one-day]
      conditions: [{condition: client-attributes, configuration: {attributes: '[{"key": "rotation", "value": "one-day"}]'}}]
