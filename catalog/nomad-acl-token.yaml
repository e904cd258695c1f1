name: nomad-acl-token
kind: target
about: Nomad ACL tokens
account: A name of your choice. New tokens are called `NAME (rotated by Revolve)`.
rights:
  - A management token. To rotate global tokens, it must be global too.
notes:
  - Tokens that are called `NAME (rotated by Revolve)` count as the credential's, as does an adopted one. Others are left alone.
  - Revolve cannot present a client certificate, which `tls.verify_https_client` would require.
  - For global tokens, `url` must be in the authoritative region. Other regions learn of a change a little later.
  - >-
    A refusal is proven at `url`. Client agents can accept a deleted token until their cache expires (`acl.token_ttl`, by default 30 seconds),
    and for longer while they cannot reach the servers.
tested: {against: server, source: Nomad 1.11}

params:
  url: {help: "The URL of a Nomad server, such as `https://nomad.example.com:4646`."}
  policies:
    help: The policies of new tokens, separated by commas. By default they are inherited.
    optional: true
    right: params.policies | split(',') | map('trim') | select | list
  roles:
    help: The roles of new tokens, separated by commas. By default they are inherited.
    optional: true
    right: params.roles | split(',') | map('trim') | select | list
  ttl:
    help: The lifetime of new tokens, up to the servers' `acl.token_max_expiration_ttl`. By default it is inherited, or else unlimited.
    optional: true
    right: params.ttl | seconds
access:
  token: {help: The secret ID of Revolve's token.}
hosts: ["{{ params.url }}"]
auth: {bearer: "{{ access.token }}"}
errors:
  # Nomad responds alike to an unknown token and to one that lacks permission.
  - when: (status == 403 and 'Permission denied' in text) or 'ACL token expired' in text or 'failed to parse signed token' in text
    class: wrong-credential
    message: Revolve's `token` must be a valid management token
  - when: "'ACL support disabled' in text or body.AccessorID == 'acls-disabled'"
    class: rejected
    message: Nomad's ACLs are turned off; set `acl.enabled`

check:
  requests:
    - {url: "{{ params.url }}/v1/acl/tokens", query: {per_page: 1}}
    - when: rights.type != 'management' and not rights.policies and not rights.roles
      fail: there is no token whose rights a new one could inherit; adopt one, or set the target's `policies` or `roles`
    # Nomad would create a token with a policy that does not exist.
    - when: params.policies
      each: rights.policies
      url: "{{ params.url }}/v1/acl/policy/{{ item }}"
      errors: [{when: status == 404, class: rejected, message: "Nomad has no policy `{{ item }}`; check `policies`"}]
    - when: params.roles
      each: rights.roles
      url: "{{ params.url }}/v1/acl/role/name/{{ item }}"
      errors: [{when: status == 404, class: rejected, message: "Nomad has no role `{{ item }}`; check `roles`"}]

issue:
  requests:
    - when: rights.roles
      url: "{{ params.url }}/v1/acl/roles"
      # A role may have been renamed since the rights of a revoked token were recorded.
      set:
        roles: >-
          (body | selectattr('ID', 'in', [] if params.roles else (rights.role_ids or [])) | list)
          or (body | selectattr('Name', 'in', rights.roles) | list)
    - url: "{{ params.url }}/v1/acl/token"
      json:
        Name: "{{ account }} (rotated by Revolve)"
        Type: "{{ rights.type or 'client' }}"
        Policies: "{{ rights.policies or none }}"
        Roles: "{{ roles }}"
        Global: "{{ rights.global }}"
        ExpirationTTL: "{{ rights.ttl ~ 's' if rights.ttl else none }}"
  id: body.AccessorID
  secrets: {password: body.SecretID}
  expires: body.ExpirationTime

list:
  requests:
    - url: "{{ params.url }}/v1/acl/tokens"
      query: {per_page: 1000, next_token: "{{ cursor }}"}
      paging: {items: body, cursor: "headers['x-nomad-nexttoken']"}
  items: items
  where: item.Name == account ~ ' (rotated by Revolve)'
  marked: item.Name == account ~ ' (rotated by Revolve)'
  active: item.AccessorID
  id: item.AccessorID
  expires: item.ExpirationTime

describe:
  requests:
    - url: &token "{{ params.url }}/v1/acl/token/{{ id }}"
  rights:
    type: body.Type
    policies: body.Policies or []
    roles: (body.Roles or []) | map(attribute='Name') | list
    role_ids: none if params.roles else ((body.Roles or []) | map(attribute='ID') | list)
    global: body.Global
    ttl: body.ExpirationTime | timestamp - body.CreateTime | timestamp if body.ExpirationTime else 0

ownKey:
  requests:
    - url: &self "{{ params.url }}/v1/acl/token/self"
  id: body.AccessorID

ownExpiry:
  requests:
    - url: *self
  expires: body.ExpirationTime

identify:
  requests:
    - url: *self
      auth: {bearer: "{{ password }}"}
      success: body.SecretID or text | capture('Permission denied|ACL token not found|ACL token expired|failed to parse signed token')
  id: body.AccessorID
  expires: body.ExpirationTime

probe:
  requests:
    - url: *self
      auth: {bearer: "{{ password }}"}
      success: body.SecretID or 'ACL token expired' in text or 'failed to parse signed token' in text
    # That endpoint can respond with 500 to an expired or malformed token, which this one refuses.
    - when: status != 200
      url: "{{ params.url }}/v1/acl/tokens"
      auth: {bearer: "{{ password }}"}
  refused: status in [403, 404] and text | capture('Permission denied|ACL token not found|ACL token expired')

retire:
  requests:
    - {method: DELETE, url: *token, success: status == 200 or 'Cannot delete nonexistent tokens' in text}
