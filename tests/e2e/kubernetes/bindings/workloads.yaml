apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      containers:
        - name: app
          image: localhost/app:1
          env: [{name: DATABASE_URL, valueFrom: {secretKeyRef: {name: orders, key: DATABASE_URL}}}]
          # It logs in, so a revocation makes every pod unready.
          readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 1}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: collector, namespace: shop}
spec:
  selector: {matchLabels: {app: collector}}
  template:
    metadata: {labels: {app: collector}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: "localhost/busybox:1", envFrom: [{secretRef: {name: orders}}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: reloading
  namespace: shop
  annotations: {revolve.dev/restart: "false"}
spec:
  selector: {matchLabels: {app: reloading}}
  template:
    metadata: {labels: {app: reloading}}
    spec:
      volumes: [{name: login, secret: {secretName: orders}}]
      containers: [{name: app, image: "localhost/busybox:1", volumeMounts: [{name: login, mountPath: /login}]}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: import, namespace: shop}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          terminationGracePeriodSeconds: 1
          containers:
            - name: app
              image: postgres:17
              envFrom: [{secretRef: {name: orders}}]
              command: [sh, -c, 'until [ -e /dev/shm/finish ]; do sleep 1; done; psql "$DATABASE_URL" -c "SELECT 1"']
