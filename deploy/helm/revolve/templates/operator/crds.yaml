{{- if and (include "revolve.hasOperator" .) .Values.operator.installCRDs }}
{{- /* Helm never upgrades the files in crds/, so these are templates. Deleting a CRD would delete all of its objects. */}}
{{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- range .Files.Get "files/crds.yaml" | splitList "\n---\n" | rest }}
---
{{ merge (fromYaml .) (dict "metadata" (dict "annotations" $keep "labels" $.Values.commonLabels)) | toYaml }}
{{- end }}
{{- range $role, $verbs := dict "view" "get, list, watch" "edit" "create, update, patch, delete, deletecollection" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: revolve-{{ $role }}
  {{- include "revolve.labels" (list $ (dict (print "rbac.authorization.k8s.io/aggregate-to-" $role) "true")) | nindent 2 }}
rules:
  - {apiGroups: [revolve.dev], resources: {{ include "revolve.customResources" $ }}, verbs: [{{ $verbs }}]}
{{- end }}
{{- end }}
