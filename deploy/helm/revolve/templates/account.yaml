{{- if or .Values.serviceAccount.enabled .Values.wrappedRootKey.enabled }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}
