# Saves a backup and then opens it. Only the second container has the root key, and only the first has a token.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: revolve-backup
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: revolve-backup
            revolve-client: "true"
        spec:
          # Repeats the container that failed: a failed check must not push older backups out.
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          initContainers:
            - name: save
              image: localhost/revolve:0.6.0
              args: [cluster, snapshot, save, /backups, --keep, "14", --reason, daily backup]
              env:
                - {name: REVOLVE_ADDR, value: "https://revolve-client:7800"}
                - {name: REVOLVE_TOKEN_FILE, value: /run/secrets/backup/token}
                - {name: REVOLVE_CACERT, value: /run/secrets/backup/ca.pem}
                - {name: REVOLVE_CLIENT_CERT, value: /run/secrets/backup/backup.pem}
                - {name: REVOLVE_CLIENT_KEY, value: /run/secrets/backup/backup.key}
                - {name: REVOLVE_STATE_DIR, value: /backups/.renewed}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 2Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: access, mountPath: /run/secrets/backup, readOnly: true}
          containers:
            - name: check
              image: localhost/revolve:0.6.0
              args: [cluster, snapshot, inspect, /backups, --root-key-file, /run/secrets/revolve/root.key, --max-age, 26h]
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 2Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - {name: backups, mountPath: /backups, readOnly: true}
                - {name: keys, mountPath: /run/secrets/revolve, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: revolve-backups
            - name: access
              secret:
                secretName: revolve-backup
                defaultMode: 0440
            - name: keys
              secret:
                secretName: revolve-root-key
                defaultMode: 0440
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: revolve-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
