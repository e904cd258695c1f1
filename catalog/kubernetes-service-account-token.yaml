name: kubernetes-service-account-token
kind: target
about: Tokens of a Kubernetes service account, for clients outside the cluster
account: The name of the service account.
rights:
  - A Role in the namespace with `get` on `serviceaccounts`, `create` on `serviceaccounts/token`, and `create`, `list` and `delete` on `secrets`.
  - That Role can read every Secret of the namespace and act as each of its service accounts, so give the accounts a namespace of their own.
notes:
  - Each token is bound to an empty Secret named `revolve-token-…`. Deleting the Secret revokes the token within about ten seconds.
  - If the API server shortens the lifetime of a token, the credential rotates earlier.
  - >-
    A token from a Secret of the type `kubernetes.io/service-account-token` can be adopted, and retiring it deletes that Secret. A token that
    is not bound to a Secret cannot be revoked, so it cannot be adopted.
  - Watches and `exec` sessions stay open after a revocation. A service that checks only the signature accepts the token until it expires.
  - It needs Kubernetes 1.28 or newer. Kubernetes does not report when a bound token was last used.
tested: {against: server, source: Kubernetes 1.34}

params:
  url: {help: "The URL of the API server. Give its CA in `ca_cert` or `ca_file`."}
  namespace: {help: The namespace of the service accounts.}
access:
  token: {help: A bearer token for the API server.}
hosts: ["{{ params.url }}"]
# The API server caches a successful authentication for ten seconds.
keys: {rights: account, refusedAfter: 20s, defaultLifetime: 365d, minLifetime: 10m}
auth: {bearer: "{{ access.token }}"}
errors:
  - {when: "status in [403, 404, 422] and body.message", class: rejected, message: "{{ body.message }}"}

check:
  requests:
    - url: "{{ params.url }}/api/v1/namespaces/{{ params.namespace }}/serviceaccounts/{{ account }}"
    - each: >-
        [dict(verb='create', resource='serviceaccounts', subresource='token', name=account),
         dict(verb='create', resource='secrets'), dict(verb='list', resource='secrets'), dict(verb='delete', resource='secrets')]
      url: "{{ params.url }}/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
      json: {spec: {resourceAttributes: "{{ dict(item, namespace=params.namespace) }}"}}
      errors:
        - when: status == 201 and not body.status.allowed
          class: rejected
          message: >-
            Revolve's Role in `{{ params.namespace }}` needs `{{ item.verb }}` on
            `{{ item.resource }}{{ '/token' if 'subresource' in item else '' }}`

issue:
  requests:
    # The name is the same for each repetition, so a request that arrives late cannot leave a second Secret.
    - name: anchor
      url: &secrets "{{ params.url }}/api/v1/namespaces/{{ params.namespace }}/secrets"
      json:
        metadata:
          name: "revolve-token-{{ ([account, idempotency_key, current.id if current else ''] | join('/') | sha256)[:16] }}"
          # The name of a service account can be too long for a label.
          labels: {revolve-token-of: "{{ (account | sha256)[:32] }}"}
          annotations: {kubernetes.io/description: "Deleting this Secret revokes a token of the service account {{ account }}."}
        immutable: true
    - url: "{{ params.url }}/api/v1/namespaces/{{ params.namespace }}/serviceaccounts/{{ account }}/token"
      json:
        spec:
          expirationSeconds: "{{ lifetime }}"
          boundObjectRef: {apiVersion: v1, kind: Secret, name: "{{ anchor.body.metadata.name }}", uid: "{{ anchor.body.metadata.uid }}"}
  id: anchor.body.metadata.name
  secrets: {password: body.status.token}
  expires: body.status.expirationTimestamp

list:
  requests:
    - url: *secrets
      query: {labelSelector: "revolve-token-of={{ (account | sha256)[:32] }}"}
  items: body['items']
  marked: item.metadata.name is startingwith('revolve-token-')
  id: item.metadata.name

ownExpiry:
  requests: []
  expires: (access.token | capture('^eyJ[^.]*\\.([^.]+)\\.') | default('e30', true) | b64decode | fromjson).exp

identify:
  requests:
    - set: {claims: "(password | split('.') | list)[1] | default('') | b64decode | fromjson"}
    - when: claims.sub != ['system:serviceaccount', params.namespace, account] | join(':')
      fail: the token is not one of the service account `{{ account }}` in `{{ params.namespace }}`
    - when: not claims['kubernetes.io'].secret and not claims['kubernetes.io/serviceaccount/secret.name']
      fail: the token is not bound to a Secret, so it cannot be revoked; let it expire, and declare the credential without adopting it
  id: claims['kubernetes.io'].secret.name if 'kubernetes.io' in claims else claims['kubernetes.io/serviceaccount/secret.name']
  expires: claims.exp

probe:
  requests:
    - url: "{{ params.url }}/apis/authentication.k8s.io/v1/selfsubjectreviews"
      auth: {bearer: "{{ password }}"}
      json: {kind: SelfSubjectReview}

retire:
  requests:
    - {method: DELETE, url: "{{ params.url }}/api/v1/namespaces/{{ params.namespace }}/secrets/{{ id }}"}
