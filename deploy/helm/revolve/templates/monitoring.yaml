{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list . .Values.monitoring.labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/name: revolve
    matchExpressions:
      - {key: revolve.dev/scrape, operator: Exists}
  endpoints:
    - port: client
      scheme: https
      path: /metrics
      interval: 15s
      authorization:
        credentials: {name: revolve-prometheus, key: token}
      tlsConfig:
        serverName: revolve-client
        ca: {secret: {name: revolve-prometheus, key: ca.pem}}
        cert: {secret: {name: revolve-prometheus, key: prometheus.pem}}
        keySecret: {name: revolve-prometheus, key: prometheus.key}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list . .Values.monitoring.labels) | nindent 2 }}
spec:
  {{- .Files.Get "files/rules.yaml" | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: revolve-dashboards
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list . (dict "grafana_dashboard" "1")) | nindent 2 }}
data:
  revolve-overview.json: {{ .Files.Get "files/overview.json" | toJson }}
  revolve-node.json: {{ .Files.Get "files/node.json" | toJson }}
{{- end }}
