apiVersion: v1
kind: ServiceAccount
metadata:
  name: orders
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  # Rotations wait for every running pod. Declare the smallest number of replicas as the consumer's `instances`.
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: orders
  template:
    metadata:
      labels:
        app.kubernetes.io/name: orders
        revolve-client: "true"
    spec:
      serviceAccountName: orders
      automountServiceAccountToken: false
      # The agent signals the application.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # It goes on beside the application, which starts when the first value is there.
      initContainers:
        - name: agent
          image: revolve
          restartPolicy: Always
          args: [agent, --config, /etc/revolve/agent.yaml]
          startupProbe:
            exec:
              command: [/usr/bin/revolve, agent, status, --config, /etc/revolve/agent.yaml]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext: &closed
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/revolve, readOnly: true}
            - {name: proof, mountPath: /run/revolve, readOnly: true}
            - {name: access, mountPath: /run/secrets/revolve, readOnly: true}
            - {name: credentials, mountPath: /run/credentials}
      containers:
        - name: orders
          image: orders
          securityContext: *closed
          volumeMounts:
            - {name: credentials, mountPath: /run/credentials, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: orders-agent
        - name: proof
          projected:
            sources:
              - serviceAccountToken: {path: proof, audience: revolve, expirationSeconds: 3600}
        - name: access
          secret:
            secretName: orders-revolve
            defaultMode: 0440
        - name: credentials
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
