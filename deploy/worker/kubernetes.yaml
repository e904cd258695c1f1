# Remote workers that enroll with a reusable invitation; see docs/guides/private-networks.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: revolve-worker
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: revolve-worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: revolve-worker
        revolve-client: "true"
    spec:
      automountServiceAccountToken: false
      # A Service named `revolve` would otherwise set REVOLVE_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          # Use the version of your nodes.
          image: localhost/revolve
          args: [worker, --invitation, /run/secrets/revolve/invitation, --dir, /var/lib/revolve-worker]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: invitation, mountPath: /run/secrets/revolve, readOnly: true}
            - {name: state, mountPath: /var/lib/revolve-worker}
      volumes:
        - name: invitation
          secret:
            secretName: revolve-worker
            defaultMode: 0440
        - name: state
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
