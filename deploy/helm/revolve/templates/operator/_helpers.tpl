{{/* The plural names of the CRDs. A wildcard would also match their status. */}}
{{- define "revolve.customResources" -}}
{{- $names := list }}
{{- range .Files.Get "files/crds.yaml" | splitList "\n---\n" | rest }}
{{- $names = append $names (fromYaml .).spec.names.plural }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/* A role and its binding, up to the rules. Takes the root context, a name, a namespace (empty for all) and a service account. */}}
{{- define "revolve.boundRole" -}}
{{- $root := first . }}
{{- $metadata := dict "name" (index . 1) "namespace" (index . 2) "labels" $root.Values.commonLabels }}
{{- $kind := empty $metadata.namespace | ternary "ClusterRole" "Role" -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- include "revolve.fields" $metadata | indent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $metadata.name }}}
subjects:
  - {kind: ServiceAccount, name: {{ last . }}, namespace: {{ $root.Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- include "revolve.fields" $metadata | indent 2 }}
{{- end }}

{{/* The metadata of a pod. Takes the root context and the pod's application name. */}}
{{- define "revolve.operatorPodMetadata" -}}
{{- $operator := (first .).Values.operator }}
{{- include "revolve.labels" (list (first .) (dict "app.kubernetes.io/name" (last .) "revolve-client" "true") $operator.podLabels) }}
{{- include "revolve.fields" (dict "annotations" $operator.podAnnotations) }}
{{- end }}
