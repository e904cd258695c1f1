{{/* deploy/kubernetes explains the resources. `cargo xtask deploy` checks that the chart makes the same ones. */}}

{{- define "revolve.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Conditions are "true" or empty. Parentheses guard the values that `helm upgrade --reuse-values` may leave out. */}}
{{- define "revolve.hasOperator" -}}
{{ if or .Values.trial (.Values.operator).enabled }}true{{ end }}
{{- end }}

{{- define "revolve.hasNodes" -}}
{{ if not (.Values.operator).externalAddresses }}true{{ end }}
{{- end }}

{{- define "revolve.hasServiceAccount" -}}
{{ if or .Values.serviceAccount.enabled .Values.wrappedRootKey.enabled (include "revolve.hasOperator" .) }}true{{ end }}
{{- end }}

{{- define "revolve.isSingleNode" -}}
{{ if or .Values.trial (eq (int .Values.replicas) 1) }}true{{ end }}
{{- end }}

{{- define "revolve.clientTls" -}}
{{ .Values.clientTls | default (.Values.trial | default false | ternary "server" "mutual") }}
{{- end }}

{{- define "revolve.addresses" -}}
{{ join "," .Values.operator.externalAddresses | default (printf "https://revolve-client.%s.svc:7800" .Release.Namespace) }}
{{- end }}

{{/* Writes the entries of a dict that are not empty. */}}
{{- define "revolve.fields" -}}
{{- range $name, $value := . }}
{{- if $value }}
{{ $name }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the root context, then any dicts of labels. Earlier ones take precedence. */}}
{{- define "revolve.labels" -}}
{{- $labels := dict }}
{{- range append (rest .) (first .).Values.commonLabels }}
{{- $labels = merge $labels (. | default dict) }}
{{- end }}
{{- with $labels }}labels: {{ toJson . }}{{ end }}
{{- end }}

{{/* The common fields of a pod. Takes the root context and the component's values. */}}
{{- define "revolve.pod" -}}
{{- $top := (first .).Values }}
{{- $own := last . -}}
enableServiceLinks: false
{{- include "revolve.fields" (dict "imagePullSecrets" $top.image.pullSecrets) }}
{{- include "revolve.fields" (pick $own "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName") }}
securityContext:
{{- with $own.podSecurityContext | default $top.podSecurityContext }} {{ toJson . }}
{{- else }}
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}
{{- end }}

{{/* The common fields of a container. Takes the root context and the component's values. */}}
{{- define "revolve.container" -}}
{{- $top := (first .).Values }}
{{- $own := last . -}}
image: {{ include "revolve.image" (first .) | quote }}
{{- include "revolve.fields" (dict "imagePullPolicy" $top.image.pullPolicy "resources" $own.resources) }}
securityContext:
{{- with $own.securityContext | default $top.securityContext }} {{ toJson . }}
{{- else }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}
{{- end }}

{{- define "revolve.config" -}}
data = "/var/lib/revolve/data"
root_key_file = "/run/secrets/revolve/root.key"
bootstrap_token_file = "/run/secrets/revolve/admin.token"
rejoin = "automatic"

[listen]
client = "0.0.0.0:7800"
peer = "0.0.0.0:7801"
client_tls = {{ include "revolve.clientTls" . | quote }}

[certificates]
names = ["revolve-client", "revolve-client.{{ .Release.Namespace }}.svc", "localhost"{{ range .Values.names }}, {{ quote . }}{{ end }}
{{- if (.Values.ingress).enabled }}{{ range .Values.ingress.hosts }}, {{ quote . }}{{ end }}{{ end }}]

[peers]
1 = "revolve-1.revolve:7801"
{{- if not (include "revolve.isSingleNode" .) }}
2 = "revolve-2.revolve:7801"
3 = "revolve-3.revolve:7801"

[join]
servers = ["revolve-1.revolve:7800", "revolve-2.revolve:7800", "revolve-3.revolve:7800"]
admit = "root-key"
{{- end }}
{{- with (.Values.archive).url }}

[history]
archive = {{ quote . }}
backup_days = {{ hasKey $.Values.archive "backupDays" | ternary $.Values.archive.backupDays 14 }}
{{- with $.Values.archive.endpoint }}
s3_endpoint = {{ quote . }}
{{- end }}
{{- with $.Values.archive.region }}
s3_region = {{ quote . }}
{{- end }}
{{- end }}

{{ .Values.extraConfig }}
{{- end }}
