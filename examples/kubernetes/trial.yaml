# For docs/tutorials/on-kubernetes.md: a PostgreSQL server, an application, and the declarations that rotate its login.
# Use it only for a trial: the admin passwords are in this file, there is no TLS, and the data is lost with the pod.
apiVersion: v1
kind: Namespace
metadata:
  name: revolve-trial
  labels: {pod-security.kubernetes.io/enforce: restricted}

# 1. The database, with an administrative role for Revolve and two roles that the application uses in turn.
---
apiVersion: v1
kind: ConfigMap
metadata: {name: postgres, namespace: revolve-trial}
data:
  roles.sql: |
    CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'only-for-this-trial';
    GRANT pg_signal_backend, pg_read_all_stats TO revolve;
    CREATE ROLE orders ADMIN revolve;
    CREATE ROLE orders_a IN ROLE orders ADMIN revolve;
    CREATE ROLE orders_b IN ROLE orders ADMIN revolve;
    ALTER ROLE orders_a SET role = orders;
    ALTER ROLE orders_b SET role = orders;
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres, namespace: revolve-trial}
spec:
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: POSTGRES_DB, value: shop}
            - {name: POSTGRES_PASSWORD, value: also-only-for-this-trial}
            - {name: PGDATA, value: /data/postgres}
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: scripts, mountPath: /docker-entrypoint-initdb.d}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: scripts, configMap: {name: postgres}}
---
apiVersion: v1
kind: Service
metadata: {name: postgres, namespace: revolve-trial}
spec:
  selector: {app: postgres}
  ports: [{port: 5432}]

# 2. What an admin declares in Revolve's namespace: the server, and which namespace may manage which of its logins.
---
apiVersion: v1
kind: Secret
metadata: {name: trial-postgres, namespace: revolve}
stringData: {password: only-for-this-trial}
---
apiVersion: revolve.dev/v1
kind: Target
metadata: {name: trial-postgres, namespace: revolve}
spec:
  provider: postgres
  params: {host: postgres.revolve-trial.svc, database: shop, admin_user: revolve, tls: disable}
  adminPassword:
    secretKeyRef: {name: trial-postgres, key: password}
---
apiVersion: revolve.dev/v1
kind: NamespaceAccess
metadata: {name: trial, namespace: revolve}
spec:
  namespaces: [revolve-trial]
  targets:
    - {name: trial-postgres, usernames: ["orders_*"]}

# 3. What the application's team declares in its own namespace.
---
apiVersion: revolve.dev/v1
kind: Identity
metadata: {name: orders, namespace: revolve-trial}
spec:
  owner: team-orders
  purpose: takes orders
  workload: orders
  environment: trial
---
apiVersion: revolve.dev/v1
kind: Credential
metadata:
  name: orders-db
  namespace: revolve-trial
  # Each new value starts one rotation. This one creates the first version.
  annotations: {revolve.dev/rotate: first}
spec:
  identity: orders
  target: trial-postgres
  strategy: alternating-users
  usernames: [orders_a, orders_b]
---
apiVersion: revolve.dev/v1
kind: Schedule
metadata: {name: orders-db, namespace: revolve-trial}
spec:
  credential: orders-db
  timing: {every: 30d}
  policy: {overlapQuiet: 10s}  # how long the old login must be unused; 5m by default
---
apiVersion: revolve.dev/v1
kind: CredentialBinding
metadata: {name: orders-db, namespace: revolve-trial}
spec:
  credential: orders-db
  keys: {PGHOST: host, PGDATABASE: dbname, PGUSER: username, PGPASSWORD: password}

# 4. The application. It reads its login from the environment once, and knows nothing about Revolve.
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders, namespace: revolve-trial}
spec:
  replicas: 2
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: orders
          image: postgres:17
          command:
            - sh
            - -c
            - |
              trap exit INT TERM
              while psql -Atc "SELECT 'logged in as ' || session_user"; do sleep 2; done
          envFrom:
            - secretRef: {name: orders-db}
          readinessProbe:
            exec: {command: [psql, -c, SELECT 1]}
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
