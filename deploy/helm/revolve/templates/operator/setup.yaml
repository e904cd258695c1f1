{{- define "revolve.setupPod" -}}
metadata:
  {{- include "revolve.operatorPodMetadata" (list . "revolve-setup") | nindent 2 }}
spec:
  restartPolicy: Never
  serviceAccountName: revolve-setup
  {{- /* An anti-affinity between the operator's replicas must not keep the Job from running. */}}
  {{- $affinity := pick .Values.operator.affinity "nodeAffinity" }}
  {{- include "revolve.pod" (list . (set (omit .Values.operator "topologySpreadConstraints") "affinity" $affinity)) | nindent 2 }}
  containers:
    - name: setup
      {{- include "revolve.container" (list . .Values.operator) | nindent 6 }}
      args:
        - operator
        - setup
        - --addr={{ include "revolve.addresses" . }}
        - --identity={{ .Values.operator.identity }}
        - --admin-secret={{ .Values.operator.setup.secret | default .Values.bootstrapSecret }}
        - --issuer-keys={{ .Values.operator.setup.issuerKeys | default "api-server" }}
        {{- if include "revolve.hasNodes" . }}
        - --root-key-secret={{ .Values.rootKeySecret }}
        {{- end }}
        {{- if .Values.trial }}
        - --generate-keys
        {{- end }}
        {{- if eq (include "revolve.clientTls" .) "mutual" }}
        - --certificate-secret=revolve-operator-tls
        {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
  volumes:
    - name: tmp
      emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- end }}

{{- if and (include "revolve.hasOperator" .) (.Values.operator.setup).enabled }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: revolve-setup
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list .) | nindent 2 }}
---
{{ include "revolve.boundRole" (list . "revolve-setup" .Release.Namespace "revolve-setup") }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ list .Values.rootKeySecret (.Values.operator.setup.secret | default .Values.bootstrapSecret) "revolve-operator-tls" | toJson }}
    verbs: [get]
  - {apiGroups: [""], resources: [configmaps], resourceNames: [revolve-ca], verbs: [get, create, patch]}
---
# Not a hook: the Job needs the nodes, and `helm install --wait` needs the operator before it runs post-install hooks.
# A Job's pod template is immutable, so the name changes with it.
apiVersion: batch/v1
kind: Job
metadata:
  name: revolve-setup-{{ include "revolve.setupPod" . | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace }}
  {{- include "revolve.labels" (list . (dict "app.kubernetes.io/name" "revolve-setup")) | nindent 2 }}
spec:
  backoffLimit: 10
  template:
    {{- include "revolve.setupPod" . | nindent 4 }}
{{- end }}
