{{- if include "revolve.hasOperator" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: revolve-operator
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
---
{{ include "revolve.boundRole" (list . "revolve-operator" .Release.Namespace "revolve-operator") }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [revolve-operator], verbs: [get, patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [revolve-ca], verbs: [get, create, patch]}
{{- $watched := .Values.operator.watchNamespace }}
{{- range empty $watched | ternary (list "") (list $watched .Release.Namespace | uniq) }}
---
{{ include "revolve.boundRole" (list $ (print "revolve-operator-" $.Release.Namespace) . "revolve-operator") }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, watch, create, patch]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [list, watch, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [argoproj.io], resources: [rollouts], verbs: [list, watch, patch]}
  - {apiGroups: [apps], resources: [deployments, statefulsets, daemonsets], verbs: [list, watch, patch]}
  - {apiGroups: [batch], resources: [jobs, cronjobs], verbs: [list, watch]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [revolve.dev], resources: {{ include "revolve.customResources" $ }}, verbs: [get, list, watch, patch]}
  - {apiGroups: [revolve.dev], resources: ["*/status"], verbs: [patch]}
{{- end }}
{{- end }}
