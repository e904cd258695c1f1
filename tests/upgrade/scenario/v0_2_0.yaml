apiVersion: revolve/v1
kind: Identity
metadata:
  name: reports
  labels: {team: data, tier: "2"}
spec:
  owner: team-data
  purpose: builds the nightly report
  workload: "github:example/reports"
  environment: production
  reviewBy: $DATE_IN_10_YEARS
  autonomy: semi-autonomous
  authentication:
    issuer: https://$HOST:$CLOSED_PORT/workloads
    audience: revolve
    claims: {sub: "repo:example/reports:ref:refs/heads/main"}
    keys: '{"keys": []}'
---
apiVersion: revolve/v1
kind: Target
metadata:
  name: portal
spec:
  provider: manual
  params: {install: Change the password in the portal and confirm the rotation.}
---
apiVersion: revolve/v1
kind: LeaseTemplate
metadata:
  name: shop-lease
spec:
  target: pg
  role: shop
  maxTtl: 1h
  identities: [reports]
  atOnce: 4
  perMinute: 20
  window: {cron: '* * * * *', timeZone: Europe/Berlin}
---
apiVersion: revolve/v1
kind: Policy
metadata:
  name: no-leases-at-high-risk
spec:
  policy: |
    @remedy("contact the owner")
    forbid (principal is Identity, action in [Action::"issue", Action::"renew"], resource)
    when { principal.risk == "high" };
---
apiVersion: revolve/v1
kind: SignIn
metadata:
  name: company
spec:
  issuer: https://$HOST:$CLOSED_PORT/people
  clientId: revolve-cli
  roles: {developers: operator, on-call: admin}
  lasts: 3h
  keys: '{"keys": []}'
---
apiVersion: revolve/v1
kind: Notification
metadata:
  name: mail
spec:
  owner: team-platform
  kind: smtp
  params: {host: $HOST, port: $CLOSED_PORT, from: revolve@example.com, to: on-call@example.com}
  events: [grant-waiting, rotation-quarantined]
  selector: {environments: [staging]}
  repeatEvery: 1d
---
apiVersion: revolve/v1
kind: Consumer
metadata:
  name: storefront
spec:
  owner: team-shop
  subscription: {labels: {team: data}}
  instances: 2
  silence: {contact: security@example.com, revokedWithin: 10m, rotatedWithin: 1d, tellAfter: 2h, suspendAfter: 2d}
