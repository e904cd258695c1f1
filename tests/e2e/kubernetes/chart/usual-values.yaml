# Each value that starts with `given-` must appear in the manifests.
image: {pullPolicy: Never, pullSecrets: [{name: given-pull-secret}]}
commonLabels: {team: given-common-label}
annotations: {note: given-annotation}
podAnnotations: {note: given-pod-annotation}
podLabels: {tier: given-pod-label}
extraEnv: [{name: EXTRA, value: given-variable}]
extraEnvFrom: [{secretRef: {name: given-environment}}]
extraVolumes: [{name: ca, configMap: {name: given-volume}}]
extraVolumeMounts: [{name: ca, mountPath: /given-mount}]
affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: given-affinity, labelSelector: {}}]}}
topologySpreadConstraints: [{maxSkew: 1, topologyKey: given-topology, whenUnsatisfiable: ScheduleAnyway, labelSelector: {}}]
tolerations: [{key: given-toleration, operator: Exists}]
priorityClassName: given-priority
podSecurityContext: {runAsNonRoot: true, seccompProfile: {type: Localhost, localhostProfile: given-profile}}
securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL, given-capability]}}
networkPolicyFrom: [{podSelector: {matchLabels: {app: given-source}}}]
service:
  type: LoadBalancer
  nodePort: 30800
  loadBalancerClass: example.com/given-balancer
  annotations: {note: given-service-annotation}
  labels: {tier: given-service-label}
ingress:
  enabled: true
  className: given-class
  hosts: [given-host.example]
  annotations: {note: given-ingress-annotation}
  tls: [{secretName: given-certificate}]
backup: {enabled: true}
operator:
  enabled: true
  annotations: {note: given-operator-annotation}
  podAnnotations: {note: given-operator-pod-annotation}
  podLabels: {tier: given-operator-label}
  extraEnv: [{name: EXTRA, value: given-operator-variable}]
  extraEnvFrom: [{secretRef: {name: given-operator-environment}}]
  extraVolumes: [{name: ca, configMap: {name: given-operator-volume}}]
  extraVolumeMounts: [{name: ca, mountPath: /given-operator-mount}]
  nodeSelector: {pool: given-operator-pool}
  affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: given-operator-affinity, labelSelector: {}}]}}
  securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL, given-operator-capability]}}
