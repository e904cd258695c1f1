name: Revolve
description: Signs in to Revolve with the job's OIDC token, and takes a lease or runs plan, apply or leak check
inputs:
  addr:
    description: Addresses of the nodes, separated by commas. Defaults to REVOLVE_ADDR.
  cacert:
    description: File with the cluster's CA certificate. Defaults to REVOLVE_CACERT.
  client-cert:
    description: File with a client certificate. Defaults to REVOLVE_CLIENT_CERT.
  client-key:
    description: File with the key of the client certificate. Defaults to REVOLVE_CLIENT_KEY.
  audience:
    description: Audience of the OIDC token.
    default: revolve
  identity:
    description: The identity to sign in as, if the OIDC token matches several.
  lease:
    description: The lease to take, as TARGET/ROLE. Set either this or `command`.
  ttl:
    description: Lifetime of the lease, such as 30m. Defaults to the template's maximum.
  task:
    description: Task of the lease. Defaults to a unique name that contains the run's id.
  step:
    description: Step of the task.
  env:
    description: Variables for later steps, one VARIABLE=FIELD or VARIABLE=TEMPLATE on each line.
  command:
    description: The command to run, which is plan, apply or leak check. Needs `revolve` on PATH.
  files:
    description: The paths that the command reads, one on each line.
  compare-only:
    description: If true, plan reads no secret and contacts no target.
  prune:
    description: A label selector. With it, plan and apply remove matching resources that are not in the files.
  allow-empty:
    description: If true, leak check accepts an empty pipe. Earlier releases also need it for empty files.
  allow-limited-token:
    description: If true, leak check accepts that a limited token finds only the secrets in its scope.
  token:
    description: A Revolve token that the command uses instead of the OIDC token.
outputs:
  id:
    description: Id of the lease.
  expires:
    description: When the lease expires, in RFC 3339 format.
  username:
    description: User name of the lease.
  password:
    description: Password of the lease.
  engine:
    description: Engine of the target, such as postgres.
  host:
    description: Host of the target.
  port:
    description: Port of the target.
  dbname:
    description: Database of the target.
  url:
    description: Connection URL, including the login.
  jdbc_url:
    description: JDBC URL, including the login.
  changes:
    description: Whether plan found changes, as true or false.
  complete:
    description: Whether leak check could search everything, as true or false.
  stdout:
    description: Standard output of the command.
runs:
  using: node24
  main: src/main.mjs
  post: src/post.mjs
  post-if: always()
