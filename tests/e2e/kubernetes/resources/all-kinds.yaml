# Each resource comes before those that it depends on.
apiVersion: revolve.dev/v1
kind: Schedule
metadata: {name: db, namespace: shop}
spec: {credential: db, timing: {every: 365d}, policy: {overlapQuiet: 2s}}
---
apiVersion: revolve.dev/v1
kind: Credential
metadata:
  name: db
  namespace: shop
  labels: {team: payments}
  annotations: {revolve.dev/rotate: first}
spec: {identity: cart, target: pg, strategy: alternating-users, usernames: [cart_a, cart_b]}
---
apiVersion: revolve.dev/v1
kind: Identity
metadata: {name: cart, namespace: shop}
spec: {owner: team-shop, purpose: keeps carts, workload: cart, environment: test, reviewBy: 2099-01-01}
---
apiVersion: revolve.dev/v1
kind: Schedule
metadata: {name: own-login, namespace: revolve}
spec: {credential: own-login, timing: {every: 365d}}
---
apiVersion: revolve.dev/v1
kind: Credential
metadata: {name: own-login, namespace: revolve}
spec:
  identity: rotator
  target: pg
  usernames: [revolve]
  accessFor: target/pg
  adoptPassword: {secretKeyRef: {name: adopted, key: password}}
---
apiVersion: revolve.dev/v1
kind: Identity
metadata: {name: rotator, namespace: revolve}
spec: {owner: platform, purpose: changes passwords, workload: revolve, environment: test, reviewBy: 2099-01-01}
---
apiVersion: revolve.dev/v1
kind: LeaseTemplate
metadata: {name: reports, namespace: revolve}
spec: {target: pg, role: cart, maxTtl: 10m, identities: [orders]}
---
apiVersion: revolve.dev/v1
kind: Consumer
metadata: {name: monitor, namespace: revolve}
spec: {owner: platform, listenOnly: true, required: false, subscription: {targets: [pg]}}
---
apiVersion: revolve.dev/v1
kind: Target
metadata: {name: pg, namespace: revolve}
spec:
  provider: postgres
  params: {host: late.database.svc.cluster.local, port: 5432, database: shop, admin_user: revolve, tls: disable}
  adminPassword: {secretKeyRef: {name: pg-admin, key: password}}
---
apiVersion: revolve.dev/v1
kind: Store
metadata: {name: secrets, namespace: revolve}
spec: {kind: kubernetes-secret, params: {force_conflicts: false}}
---
apiVersion: revolve.dev/v1
kind: Notification
metadata: {name: pager, namespace: revolve}
spec: {owner: platform, kind: webhook, events: [envelope-opened], params: {url: "https://late.database.svc.cluster.local/hook"}}
---
apiVersion: revolve.dev/v1
kind: Policy
metadata: {name: no-production, namespace: revolve}
spec:
  policy: |
    forbid (principal is Identity, action == Action::"issue", resource) when { principal.environment == "production" };
---
apiVersion: revolve.dev/v1
kind: SignIn
metadata: {name: staff, namespace: revolve}
spec: {issuer: "https://late.database.svc.cluster.local", clientId: revolve, roles: {platform: operator}}
---
apiVersion: revolve.dev/v1
kind: Freeze
metadata: {name: holidays, namespace: revolve}
spec: {owner: platform, reason: holidays, dates: [{from: "2098-12-24"}]}
---
apiVersion: revolve.dev/v1
kind: NamespaceAccess
metadata: {name: shop, namespace: revolve}
spec: {namespaces: [shop], targets: [{name: pg, usernames: ["cart_*"]}]}
---
apiVersion: v1
kind: Secret
metadata: {name: pg-admin, namespace: revolve}
stringData: {password: the-admin-of-the-shop}
---
apiVersion: v1
kind: Secret
metadata: {name: adopted, namespace: revolve}
stringData: {password: the-admin-of-the-shop}
