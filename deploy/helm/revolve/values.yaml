# For a first try on an empty cluster: one node, the operator, `clientTls: server`, and keys that a Job generates.
# It overrides `replicas`, `spread` and `operator.enabled`, so never set it on an existing release.
trial: false

image:
  repository: localhost/revolve
  # The version of the chart when empty.
  tag: ""
  pullPolicy: ""
  # As in a pod: [{name: my-registry}]
  pullSecrets: []

# Labels for every resource and pod.
commonLabels: {}

# The number of nodes: 1, or at least 3. A release cannot change between one node and several.
# To shrink, first `revolve cluster remove` the node with the highest number.
replicas: 3
# Keeps a majority of the pods off any one machine. Switch it off to try the chart on one.
spread: true
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
# For the StatefulSet.
annotations: {}
podAnnotations: {}
podLabels: {}
# As in a container.
extraEnv: []
extraEnvFrom: []
# As in a pod and a container, for example for a target's `ca_file`.
extraVolumes: []
extraVolumeMounts: []
# Each replaces the whole default, which meets the Pod Security Standard `restricted`. They apply to all pods of the chart.
podSecurityContext: {}
securityContext: {}
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 2Gi}
storage:
  size: 10Gi
  className: ""

# Secrets that you make before: with `root.key`, and with `admin.token`. The chart never sees their contents.
rootKeySecret: revolve-root-key
bootstrapSecret: revolve-bootstrap
# For a `root.key` that is wrapped by AWS KMS or Vault. The nodes and the backup check then run as the service account
# `revolve`, which this creates with `serviceAccount.annotations`.
wrappedRootKey:
  enabled: false
  # A Secret with environment variables for both, such as AWS_ACCESS_KEY_ID, if the service account does not log in.
  envSecret: ""

# `mutual`: clients need a certificate. `server`: a token is enough, as External Secrets Operator needs it.
# When empty it is `mutual`, or `server` in a trial.
clientTls: ""
# Further names by which clients call the nodes.
names: []
# Further tables of node.toml, such as [limits].
extraConfig: ""

# Lets in only pods with the label `revolve-client: "true"`.
networkPolicy: true
# Further sources that it lets in, such as an ingress controller: [{ipBlock: {cidr: 10.0.0.0/8}}]
networkPolicyFrom: []

# The Service `revolve-client`.
service:
  type: ClusterIP
  annotations: {}
  labels: {}
  # Kubernetes chooses one when this is 0.
  nodePort: 0
  loadBalancerClass: ""
  loadBalancerSourceRanges: []

# The nodes accept only TLS. Set your controller's annotations for TLS passthrough or, with `clientTls: server`, for an HTTPS backend.
ingress:
  enabled: false
  className: ""
  annotations: {}
  # Host names, which are also added to the nodes' certificates.
  hosts: []
  # As in an Ingress.
  tls: []

# The service account `revolve`, for stores of kind `kubernetes-secret`.
serviceAccount:
  enabled: false
  annotations: {}

# With a `url` such as `s3://BUCKET/PREFIX`, the nodes keep a continuous backup and their old history there.
archive:
  url: ""
  # For S3-compatible storage other than AWS.
  endpoint: ""
  region: ""
  # With `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Not needed if the service account has a role.
  secret: ""
  backupDays: 14

# A nightly backup to a volume, for a cluster without an archive.
backup:
  enabled: false
  # In UTC.
  schedule: "0 3 * * *"
  keep: 14
  # With `token`, `ca.pem`, `backup.pem` and `backup.key`.
  secret: revolve-backup
  storage:
    size: 10Gi
    className: ""

# ServiceMonitor, PrometheusRule and dashboards. Needs the Prometheus operator and the secret `revolve-prometheus`.
monitoring:
  enabled: false
  # By which your Prometheus selects the first two.
  labels: {}

# Delivers credentials to Secrets, rolls the workloads that use them, and declares resources from custom resources.
operator:
  enabled: false
  # One replica is the leader, and the others stand by.
  replicas: 1
  # The only namespace to watch in addition to the release's own; all namespaces when empty.
  watchNamespace: ""
  # The Identity that it signs in as. Each operator of one Revolve cluster needs its own.
  identity: kubernetes
  # The addresses of a Revolve cluster that runs elsewhere. The chart then installs no nodes.
  externalAddresses: []
  # The CRDs, and their permissions for the roles `view`, `edit` and `admin`. Only one release in a cluster can own them.
  installCRDs: true
  # The Job that declares the Identity, and creates the ConfigMap `revolve-ca` and the Secret `revolve-operator-tls`.
  setup:
    enabled: true
    # A Secret with `admin.token`, needed only the first time; `bootstrapSecret` when empty. With a wrapped root key or
    # `externalAddresses` it also needs `ca.pem` and, for mutual TLS, `admin.pem` and `admin.key`.
    secret: ""
    # How the nodes get the keys that sign service account tokens: `api-server` (when empty), `discovery` or `copy`.
    issuerKeys: ""
  # The Job uses the following values too, apart from the extra variables and volumes.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  # For the Deployment.
  annotations: {}
  podAnnotations: {}
  podLabels: {}
  # As in a container.
  extraEnv: []
  extraEnvFrom: []
  # As in a pod and a container.
  extraVolumes: []
  extraVolumeMounts: []
  # The top-level values when empty.
  podSecurityContext: {}
  securityContext: {}
