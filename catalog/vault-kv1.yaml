name: vault-kv1
kind: store
about: HashiCorp Vault or OpenBao, with version 1 of the KV engine
path: The path of the secret below the mount, such as `prod/orders-db`.
pathPattern: "[^/]+(/[^/]+)*"
rights:
  - The policy `default`, and one with the capabilities `create`, `read`, `update` and `delete` on `MOUNT/PATH`.
notes:
  - >-
    Version 1 has no check-and-set, so a change that another client makes to the same secret at the same moment can be lost. It keeps no
    history either. For version 2, use `vault-kv`.
  - >-
    Readers such as Vault Agent cache a secret for its lease, by default 32 days. Add a key such as `ttl=5m` to the secret, well below the
    overlap, and restart them once. Rotations keep that key.
  - Revolve does not renew a `token`. With AppRole, it signs in again when its token expires.
tested: {against: server, source: OpenBao 2.7}

params:
  url: {help: "The URL of the server, such as `https://vault.example.com:8200`."}
  mount: {help: Where the engine is mounted., default: secret}
  namespace: {help: "The namespace of the mount, in Vault Enterprise and OpenBao.", optional: true}
  auth_mount: {help: Where the AppRole method is mounted., default: approle}
access:
  token: {help: A token. Give either this or `role_id`., optional: true}
  role_id: {help: The role ID for AppRole., optional: true}
  secret_id: {help: "The secret ID for AppRole, if the role requires one.", optional: true}
hosts: ["{{ params.url }}"]
headers: &namespace {X-Vault-Namespace: "{{ params.namespace }}"}
auth:
  - when: access.token
    bearer: "{{ access.token }}"
  - when: access.role_id
    login:
      url: "{{ params.url }}/v1/auth/{{ params.auth_mount | path }}/login"
      headers: *namespace
      json: {role_id: "{{ access.role_id }}", secret_id: "{{ access.secret_id }}"}
    token: body.auth.client_token
    expiresIn: body.auth.lease_duration
errors:
  # A denial by a policy has a longer message.
  - when: status == 403 and (body.errors == ['permission denied'] or 'invalid token' in text)
    class: wrong-credential
    message: the server does not accept Revolve's access; give a valid `token`, or `role_id` and `secret_id`
  - when: status == 403
    class: rejected
    message: &lacks_policy >-
      Revolve's policy needs `path "{{ params.mount }}/{{ path }}" { capabilities = ["create", "read", "update", "delete"] }`

check:
  requests:
    - url: "{{ params.url }}/v1/sys/capabilities-self"
      json: {paths: ["{{ params.mount }}/{{ path }}"]}
    - when: "'root' not in body.capabilities and ['create', 'read', 'update', 'delete'] | reject('in', body.capabilities) | list"
      fail: *lacks_policy
    - url: "{{ params.url }}/v1/sys/internal/ui/mounts/{{ params.mount | path }}"
      errors: [{when: status == 403, class: rejected, message: "there is no engine at `{{ params.mount }}`; check `mount`"}]
    - when: body.data.type not in ['kv', 'generic'] or body.data.options.version == '2'
      fail: "`{{ params.mount }}` is not a KV version 1 engine; for version 2, use the kind `vault-kv`"

read:
  requests:
    - url: &secret "{{ params.url }}/v1/{{ params.mount | path }}/{{ path | path }}"
  value: body.data
  cacheSeconds: body.lease_duration

write:
  requests:
    - {url: *secret, json: "{{ value | fromjson }}"}

delete:
  requests:
    - {method: DELETE, url: *secret}
