{{- if include "revolve.hasNodes" . }}
{{- $service := .Values.service | default dict }}
apiVersion: v1
kind: Service
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list . (dict "app.kubernetes.io/name" "revolve" "revolve.dev/scrape" "true")) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: revolve
  ports:
    - {name: client, port: 7800, targetPort: client}
    - {name: peer, port: 7801, targetPort: peer}
---
apiVersion: v1
kind: Service
metadata:
  name: revolve-client
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list . $service.labels) | nindent 2 }}
  {{- include "revolve.fields" (pick $service "annotations") | indent 2 }}
spec:
  {{- if ne ($service.type | default "ClusterIP") "ClusterIP" }}
  {{- include "revolve.fields" (pick $service "type" "loadBalancerClass" "loadBalancerSourceRanges") | indent 2 }}
  {{- end }}
  selector:
    app.kubernetes.io/name: revolve
  ports:
    - {name: client, port: 7800, targetPort: client{{ with $service.nodePort }}, nodePort: {{ . }}{{ end }}}
{{- end }}
