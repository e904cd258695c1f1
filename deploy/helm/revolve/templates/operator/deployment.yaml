{{- if include "revolve.hasOperator" . }}
{{- $operator := .Values.operator }}
{{- $isMutual := eq (include "revolve.clientTls" .) "mutual" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: revolve-operator
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
  {{- include "revolve.fields" (pick $operator "annotations") | indent 2 }}
spec:
  replicas: {{ $operator.replicas }}
  selector:
    matchLabels:
      app.kubernetes.io/name: revolve-operator
  template:
    metadata:
      {{- include "revolve.operatorPodMetadata" (list . "revolve-operator") | nindent 6 }}
    spec:
      serviceAccountName: revolve-operator
      {{- include "revolve.pod" (list . $operator) | nindent 6 }}
      containers:
        - name: operator
          {{- include "revolve.container" (list . $operator) | nindent 10 }}
          args:
            - operator
            - --addr={{ include "revolve.addresses" . }}
            - --identity={{ $operator.identity }}
            - --proof=/run/secrets/revolve/proof
            - --cacert=/run/secrets/revolve/ca.pem
            - --ca-config-map=revolve-ca
            - --probe-port=8081
            {{- with $operator.watchNamespace }}
            - --watch-namespace={{ . }}
            {{- end }}
            {{- if $isMutual }}
            - --client-cert=/run/secrets/revolve/tls.crt
            - --client-key=/run/secrets/revolve/tls.key
            - --certificate-secret=revolve-operator-tls
            {{- end }}
          env:
            - {name: REVOLVE_STATE_DIR, value: /tmp/state}
            {{- range $operator.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- include "revolve.fields" (dict "envFrom" $operator.extraEnvFrom) | indent 10 }}
          ports:
            - {name: probes, containerPort: 8081}
          livenessProbe:
            httpGet: {path: /healthz, port: probes}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: probes}
            periodSeconds: 3
            timeoutSeconds: 3
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: access, mountPath: /run/secrets/revolve, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range $operator.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: access
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: {path: proof, audience: revolve, expirationSeconds: 3600}
              - configMap: {name: revolve-ca}
              {{- if $isMutual }}
              - secret: {name: revolve-operator-tls}
              {{- end }}
        - name: tmp
          emptyDir: {sizeLimit: 16Mi}
        {{- range $operator.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
