{{- if include "revolve.hasNodes" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
data:
  {{- if .Values.trial }}
  probe.toml: ""
  {{- end }}
  node.toml: |
    {{- include "revolve.config" . | nindent 4 }}
{{- end }}
