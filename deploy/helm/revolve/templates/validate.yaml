{{- if and (include "revolve.hasOperator" .) (not (.Values.operator).identity) }}
{{- fail "the operator's default values are missing: use --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- if and .Values.trial (or .Values.wrappedRootKey.enabled .Values.operator.setup.secret (not .Values.operator.setup.enabled)) }}
{{- fail "a trial generates its own keys: remove wrappedRootKey and operator.setup, or set replicas=1 instead of trial" }}
{{- end }}
{{- if not (include "revolve.hasNodes" .) }}
{{- if or (not .Values.operator.enabled) .Values.trial .Values.backup.enabled .Values.monitoring.enabled .Values.ingress.enabled }}
{{- fail "operator.externalAddresses installs only the operator: set operator.enabled, and remove trial, backup, monitoring and ingress" }}
{{- end }}
{{- if and .Values.operator.setup.enabled (not .Values.operator.setup.issuerKeys) }}
{{- fail "with operator.externalAddresses, set operator.setup.issuerKeys: `discovery` for a public issuer (EKS, GKE, AKS), or else `copy`" }}
{{- end }}
{{- end }}
{{- if and (.Values.ingress).enabled (not .Values.ingress.hosts) }}
{{- fail "ingress.enabled needs at least one name in ingress.hosts" }}
{{- end }}
{{- if and .Values.trial (eq .Values.clientTls "mutual") }}
{{- fail "a trial has no client certificates: for clientTls=mutual, create your own keys, and set replicas=1 and operator.enabled instead of trial" }}
{{- end }}
{{- if and (.Values.archive).url (contains "[history]" .Values.extraConfig) }}
{{- fail "archive.url writes the section [history]: remove it from extraConfig, or add archive and backup_days there instead" }}
{{- end }}
