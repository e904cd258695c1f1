apiVersion: revolve/v1
kind: Target
metadata:
  name: key-pairs
spec:
  provider: signing-key
  params: {algorithm: ES256}
---
apiVersion: revolve/v1
kind: Target
metadata:
  name: shared-keys
spec:
  provider: signing-key
---
apiVersion: revolve/v1
kind: Target
metadata:
  name: on-call-pg
spec:
  provider: postgres
  network: factory
  params: {host: $HOST, port: $CLOSED_PORT, admin_user: on_call_admin}
  adminPassword: {file: admin.password}
  breakGlassRoles: [shop]
  breakGlassWithoutApprover: {roles: [shop], maxTtl: 30m}
---
apiVersion: revolve/v1
kind: Credential
metadata:
  name: access-tokens
spec:
  identity: shop
  target: key-pairs
  keyRing: {tokenLifetime: 2h}
  onLeak: replace-first
  leakDeadline: 20m
---
apiVersion: revolve/v1
kind: Schedule
metadata:
  name: access-tokens
spec:
  credential: access-tokens
  timing: {every: 90d}
  windows:
    - {cron: '* 1-3 * * mon-fri', timeZone: Europe/Berlin}
    - {cron: '* 8-18 * * sat', timeZone: Europe/Berlin}
---
apiVersion: revolve/v1
kind: Credential
metadata:
  name: card-data
spec:
  identity: shop
  target: shared-keys
  keyRing: {encryptsData: true}
  adoptPassword: {file: card-data.key}
---
apiVersion: revolve/v1
kind: Consumer
metadata:
  name: token-verifier
spec:
  owner: team-shop
  required: false
  keyRole: verifier
  identity: reports
  subscription: {credentials: [access-tokens]}
