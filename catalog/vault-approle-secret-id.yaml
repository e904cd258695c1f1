name: vault-approle-secret-id
kind: target
about: Secret IDs of an AppRole at HashiCorp Vault or OpenBao
account: The name of the role. Its role ID does not change, and stays in the application's configuration.
rights:
  - The policy `default`, and one with `read` on `auth/MOUNT/role/ROLE`, and `list` and `update` on `auth/MOUNT/role/ROLE/secret-id*`.
  - Optionally `read` on `auth/MOUNT/role/ROLE/role-id`, to notice a role that was recreated with another role ID.
notes:
  - >-
    Revolve tests a secret ID by looking it up, and never logs in with it. A login would create a token and spend a use, and five failed
    logins lock the role.
  - Tokens outlive the secret ID that obtained them. After a leak, revoke them at the server.
  - >-
    Secret IDs whose metadata has `rotated_by` with the value of `label` count as the credential's, as does an adopted one. Others are left
    alone. The role can have up to 100 secret IDs.
  - Revolve rotates a secret ID before it expires, but not before it runs out of uses.
  - >-
    Revolve does not renew a `token`. With `role_id` it signs in often, so give its own role `token_type=batch` and no limit on uses.
tested: {against: server, source: OpenBao 2.7 and Vault 1.21}

params:
  url: {help: "The URL of the server, such as `https://vault.example.com:8200`."}
  mount: {help: Where the AppRole method is mounted., default: approle}
  namespace: {help: "The namespace of the mount, in Vault Enterprise and OpenBao.", optional: true}
  auth_mount: {help: Where the AppRole method of Revolve's own role is mounted., default: "{{ params.mount }}"}
  label: {help: Marks new secret IDs. Credentials that share a role need different labels., default: revolve, pattern: ".+"}
  ttl:
    help: The lifetime of new secret IDs, such as `30d`. By default it is inherited, or else the role's.
    optional: true
    right: params.ttl | seconds
  num_uses:
    help: The number of logins that a new secret ID allows, or 0 for no limit. By default it is the role's.
    optional: true
    pattern: "[0-9]+"
    right: "'limited' if params.num_uses | int else 'unlimited'"
access:
  token: {help: A token. Give either this or `role_id`., optional: true}
  role_id: {help: The role ID of Revolve's own role., optional: true}
  secret_id: {help: "Its secret ID, if the role requires one.", optional: true}
hosts: ["{{ params.url }}"]
keys: {testedByLookup: true, accountIgnoresCase: true}
headers: &namespace {X-Vault-Namespace: "{{ params.namespace }}"}
auth: &own_access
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
      Revolve's policy needs `read` on `auth/{{ params.mount }}/role/{{ account }}`, and `list` and `update` on `secret-id*` below it
  - when: status == 404 or (status >= 400 and 'does not exist' in text)
    class: rejected
    message: there is no role `{{ account }}` at `auth/{{ params.mount }}`; create it, or change `mount`

check:
  requests:
    - &role
      url: "{{ params.url }}/v1/auth/{{ params.mount | path }}/role/{{ account }}"
      errors:
        - when: body.data.bind_secret_id == false
          class: rejected
          message: the role accepts logins without a secret ID; set its `bind_secret_id`
    - when: body.data.secret_id_ttl and rights.ttl is number and (rights.ttl == 0 or rights.ttl > body.data.secret_id_ttl)
      fail: the role limits new secret IDs to {{ body.data.secret_id_ttl }} seconds; set the target's `ttl` to that or less
    - when: body.data.secret_id_num_uses and (rights.num_uses == 'unlimited' or (params.num_uses or 0) | int > body.data.secret_id_num_uses)
      fail: the role limits new secret IDs to {{ body.data.secret_id_num_uses }} uses; set the target's `num_uses` to that or less
    - when: rights.num_uses == 'limited' and not params.num_uses and not body.data.secret_id_num_uses
      fail: the secret ID has a limit on uses, and the server shows only how many are left; set the target's `num_uses`
    - when: rights.num_uses == 'limited' or body.data.secret_id_num_uses
      notice: secret IDs have a limit on uses; choose a schedule that replaces them before they run out
    - each: "['secret-id', 'secret-id/lookup', 'secret-id-accessor/lookup', 'secret-id-accessor/destroy']"
      url: "{{ params.url }}/v1/sys/capabilities-self"
      json: {paths: ["auth/{{ params.mount }}/role/{{ account }}/{{ item }}"]}
      errors:
        - when: status == 200 and 'root' not in body.capabilities and 'update' not in body.capabilities
          class: rejected
          message: *lacks_policy
    - &accessors
      url: &secret_ids "{{ params.url }}/v1/auth/{{ params.mount | path }}/role/{{ account }}/secret-id"
      query: {list: "true"}
      success: status == 200 or (status == 404 and body.errors == [])
      set: {accessors: "body.data['keys'] if status == 200 else []"}
    - when: accessors | length >= 100
      fail: &too_many the role has {{ accessors | length }} secret IDs, and Revolve can inspect only 100; destroy the unused ones
    - when: account != account | lower
      notice: >-
        the server ignores the case of a role's name; write it as `{{ account | lower }}`, as the server lists it

issue:
  requests:
    - url: *secret_ids
      json:
        metadata: "{{ dict(rights.metadata or {}, rotated_by=params.label) | tojson }}"
        cidr_list: "{{ rights.cidr_list }}"
        token_bound_cidrs: "{{ rights.token_bound_cidrs }}"
        ttl: "{{ rights.ttl or none }}"
        num_uses: "{{ (params.num_uses or 0) | int or none }}"
  id: body.data.secret_id_accessor
  secrets: {password: body.data.secret_id}
  expires: now + body.data.secret_id_ttl if body.data.secret_id_ttl

list:
  requests:
    - *accessors
    - {when: accessors | length > 100, fail: *too_many}
    # The list has no metadata, so each secret ID is fetched as a page. One can expire in between.
    - when: accessors
      url: &by_accessor "{{ params.url }}/v1/auth/{{ params.mount | path }}/role/{{ account }}/secret-id-accessor/lookup"
      json: {secret_id_accessor: "{{ accessors[page - 1] }}"}
      success: &done_or_gone status in [200, 204] or 'failed to find accessor entry' in text
      paging: {items: "[body.data] if status == 200 else []", more: page < accessors | length}
  items: items if accessors else []
  where: item.metadata.rotated_by == params.label
  marked: item.metadata.rotated_by == params.label
  active: item.secret_id_accessor
  id: item.secret_id_accessor
  expires: item.expiration_time

identify:
  requests:
    - &lookup
      url: "{{ params.url }}/v1/auth/{{ params.mount | path }}/role/{{ account }}/secret-id/lookup"
      json: {secret_id: "{{ password }}"}
  id: body.data.secret_id_accessor
  expires: body.data.expiration_time

describe:
  requests:
    # Secret IDs move with their mount, which keeps its accessor. Any access below the mount allows this request.
    - url: "{{ params.url }}/v1/sys/internal/ui/mounts/auth/{{ params.mount | path }}"
      success: status in [200, 404] or 'preflight capability check' in text
      name: mount
    - when: id
      url: "{{ params.url }}/v1/auth/{{ params.mount | path }}/role/{{ account }}/role-id"
      success: status == 200 or (status == 403 and 'permission denied' in text)
      name: role
    - {when: id, url: *by_accessor, json: {secret_id_accessor: "{{ id }}"}, success: *done_or_gone}
  where: status == 200
  rights:
    stable_account_id: mount.body.data.accessor
    role_id_hash: (role.body.data.role_id | sha256)[:12] if role.body.data.role_id
    cidr_list: body.data.cidr_list or []
    token_bound_cidrs: body.data.token_bound_cidrs or []
    metadata: (body.data.metadata or {}) | without(['rotated_by'])
    ttl: body.data.secret_id_ttl
    num_uses: "'limited' if body.data.secret_id_num_uses else 'unlimited'"

ownKey:
  requests:
    - {<<: *lookup, when: access.secret_id, json: {secret_id: "{{ access.secret_id }}"}}
  id: body.data.secret_id_accessor if access.secret_id

ownExpiry:
  requests:
    - {when: access.token, url: "{{ params.url }}/v1/auth/token/lookup-self"}
  expires: body.data.expire_time if access.token

probe:
  requests:
    - {<<: *role, admin: true}
    # The response to an `admin` request could not count as a refusal.
    - {<<: *lookup, auth: *own_access}
  refused: status == 204

retire:
  requests:
    - url: "{{ params.url }}/v1/auth/{{ params.mount | path }}/role/{{ account }}/secret-id-accessor/destroy"
      json: {secret_id_accessor: "{{ id }}"}
      success: *done_or_gone
