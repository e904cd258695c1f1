{{- if and (include "revolve.hasNodes" .) (include "revolve.hasServiceAccount" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}
