image:
  repository: localhost/revolve
  # The version of the chart when empty.
  tag: ""
  # As in a pod: [{name: my-registry}]
  pullSecrets: []

# To shrink, first `revolve cluster remove` the node with the highest number.
replicas: 3
# Keeps a majority of the pods off any one machine. Switch it off to try the chart on one.
spread: true
nodeSelector: {}
tolerations: []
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
clientTls: mutual
# Further names by which clients call the nodes.
names: []
# Further tables of node.toml, such as [limits].
extraConfig: ""

# Lets in only pods with the label `revolve-client: "true"`.
networkPolicy: true

# The service account `revolve`, for stores of kind `kubernetes-secret`.
serviceAccount:
  enabled: false
  annotations: {}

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
