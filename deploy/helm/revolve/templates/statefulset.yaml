{{- if include "revolve.hasNodes" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
  {{- include "revolve.fields" (pick .Values "annotations") | indent 2 }}
spec:
  serviceName: revolve
  replicas: {{ if .Values.trial }}1{{ else }}{{ .Values.replicas }}{{ end }}
  ordinals:
    start: 1
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: revolve
  template:
    metadata:
      {{- include "revolve.labels" (list . (dict "app.kubernetes.io/name" "revolve") .Values.podLabels) | nindent 6 }}
      annotations:
        checksum/config: {{ include "revolve.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- if include "revolve.hasServiceAccount" . }}
      automountServiceAccountToken: true
      serviceAccountName: revolve
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      terminationGracePeriodSeconds: 30
      {{- include "revolve.pod" (list . .Values) | nindent 6 }}
      {{- if and .Values.spread (not .Values.topologySpreadConstraints) (not (include "revolve.isSingleNode" .)) }}
      topologySpreadConstraints:
        - maxSkew: 1
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: revolve
      {{- end }}
      containers:
        - name: revolve
          {{- include "revolve.container" (list . .Values) | nindent 10 }}
          args: [server, --config, /etc/revolve/node.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: REVOLVE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: REVOLVE_ADVERTISE
              value: $(POD_NAME).revolve.$(POD_NAMESPACE).svc:7800
            - name: REVOLVE_ADVERTISE_PEER
              value: $(POD_NAME).revolve:7801
            - name: REVOLVE_DATA
              value: /var/lib/revolve/data
            {{- if include "revolve.hasOperator" . }}
            # The nodes fetch the keys that sign service account tokens from the API server.
            - {name: REVOLVE_WEBHOOKS_ALLOW, value: $(KUBERNETES_SERVICE_HOST)}
            {{- end }}
            {{- if .Values.trial }}
            # For `kubectl exec`. The probes ignore these settings, because they use an empty context.
            - {name: XDG_CONFIG_HOME, value: /etc}
            - {name: REVOLVE_ADDR, value: "https://localhost:7800"}
            - {name: REVOLVE_TOKEN_FILE, value: /run/secrets/revolve/admin.token}
            - {name: REVOLVE_CACERT, value: /run/secrets/revolve/current-ca.pem}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- if or .Values.wrappedRootKey.envSecret (.Values.archive).secret .Values.extraEnvFrom }}
          envFrom:
            {{- with (.Values.archive).secret }}
            - secretRef:
                name: {{ quote . }}
            {{- end }}
            {{- with .Values.wrappedRootKey.envSecret }}
            - secretRef:
                name: {{ quote . }}
            {{- end }}
            {{- range .Values.extraEnvFrom }}
            - {{ toJson . }}
            {{- end }}
          {{- end }}
          ports:
            - {name: client, containerPort: 7800}
            - {name: peer, containerPort: 7801}
          startupProbe:
            exec: &live
              command: [/usr/bin/revolve, health, --live, --config, /etc/revolve/node.toml{{ if .Values.trial }}, --context, probe{{ end }}]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            exec: *live
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [/usr/bin/revolve, health, --ready, --config, /etc/revolve/node.toml{{ if .Values.trial }}, --context, probe{{ end }}]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/revolve}
            - {name: config, mountPath: /etc/revolve, readOnly: true}
            - {name: keys, mountPath: /run/secrets/revolve, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: revolve
            {{- if .Values.trial }}
            items:
              - {key: node.toml, path: node.toml}
              - {key: probe.toml, path: contexts/probe.toml}
            {{- end }}
        - name: keys
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ quote .Values.rootKeySecret }}
              - secret:
                  name: {{ quote .Values.bootstrapSecret }}
                  optional: true
              {{- if .Values.trial }}
              - configMap:
                  name: revolve-ca
                  optional: true
                  items: [{key: ca.pem, path: current-ca.pem}]
              {{- end }}
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
        {{- with .Values.storage.className }}
        storageClassName: {{ toJson . }}
        {{- end }}
{{- end }}
