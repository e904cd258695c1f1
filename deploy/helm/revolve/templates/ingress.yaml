{{- if (.Values.ingress).enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
  {{- include "revolve.fields" (pick .Values.ingress "annotations") | indent 2 }}
spec:
  {{- include "revolve.fields" (dict "ingressClassName" .Values.ingress.className "tls" .Values.ingress.tls) | indent 2 }}
  rules:
    {{- range .Values.ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: revolve-client, port: {name: client}}
    {{- end }}
{{- end }}
