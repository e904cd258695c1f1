{{- if include "revolve.hasNodes" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: revolve
{{- end }}
