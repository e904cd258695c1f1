{{- if .Values.backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: revolve-backup
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          {{- include "revolve.labels" (list . (dict "app.kubernetes.io/name" "revolve-backup" "revolve-client" "true")) | nindent 10 }}
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: {{ .Values.wrappedRootKey.enabled }}
          {{- if .Values.wrappedRootKey.enabled }}
          serviceAccountName: revolve
          {{- end }}
          {{- include "revolve.pod" (list . (pick .Values "nodeSelector" "tolerations")) | nindent 10 }}
          initContainers:
            - name: save
              {{- include "revolve.container" (list . dict) | nindent 14 }}
              args: [cluster, snapshot, save, /backups, --keep, {{ quote .Values.backup.keep }}, --reason, daily backup]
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
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: access, mountPath: /run/secrets/backup, readOnly: true}
          containers:
            - name: check
              {{- include "revolve.container" (list . dict) | nindent 14 }}
              args: [cluster, snapshot, inspect, /backups, --root-key-file, /run/secrets/revolve/root.key, --max-age, 26h]
              {{- with .Values.wrappedRootKey.envSecret }}
              envFrom:
                - secretRef:
                    name: {{ quote . }}
              {{- end }}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 2Gi}
              volumeMounts:
                - {name: backups, mountPath: /backups, readOnly: true}
                - {name: keys, mountPath: /run/secrets/revolve, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: revolve-backups
            - name: access
              secret:
                secretName: {{ quote .Values.backup.secret }}
                defaultMode: 0440
            - name: keys
              secret:
                secretName: {{ quote .Values.rootKeySecret }}
                defaultMode: 0440
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: revolve-backups
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: {{ quote .Values.backup.storage.size }}
  {{- with .Values.backup.storage.className }}
  storageClassName: {{ toJson . }}
  {{- end }}
{{- end }}
