{{- if and (include "revolve.hasNodes" .) .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: revolve
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: revolve
      ports:
        - {port: peer, protocol: TCP}
        - {port: client, protocol: TCP}
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              revolve-client: "true"
        {{- range .Values.networkPolicyFrom }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {port: client, protocol: TCP}
{{- if .Values.monitoring.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: revolve-monitoring
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: revolve
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - {port: client, protocol: TCP}
{{- end }}
{{- end }}
