name: consul-acl-token
kind: target
about: Consul ACL tokens with one role or policy
account: The name of the role or policy that the tokens get.
rights:
  - A token whose policy has `acl = "write"`.
notes:
  - Tokens with exactly this `description` that list this role or policy last count as the credential's, as does an adopted one.
  - A token that has both roles and policies needs `(by role)` or `(by policy)` after its description to count. Revolve adds that.
  - New tokens get this role or policy, and inherit the others, the identities and the locality. Namespaces and partitions are not covered.
  - In a comparison of rights, `linked_as` is `none` for a token that has lost this role or policy.
  - New tokens do not expire. Consul does not report when a token was last used.
  - >-
    A refusal is proven at `url`. Other agents can accept a deleted token until their cache expires (`acl.token_ttl`, by default 30 seconds),
    and for longer while they cannot reach the servers.
tested: {against: server, source: Consul 1.7}

params:
  url: {help: "The URL of Consul's HTTP API, such as `https://consul.example.com:8501`."}
  account_type: {help: What the account names., choices: [role, policy], default: role}
  description: {help: The description of new tokens. Credentials that share a role or policy need different descriptions., default: Rotated by Revolve, pattern: ".+"}
access:
  token: {help: The secret ID of Revolve's token.}
hosts: ["{{ params.url }}"]
keys: {usableAfter: 30s, refusedAfter: 30s}
auth: {bearer: "{{ access.token }}"}
errors:
  - {when: &unknown_token status == 403 and 'ACL not found' in text, class: wrong-credential}
  - {when: status == 403, class: rejected, message: 'Revolve''s token needs a policy with `acl = "write"`'}
  - {when: "'ACL support disabled' in text", class: rejected, message: "Consul's ACLs are turned off; set `acl.enabled`"}

check:
  requests:
    - &find
      url: "{{ params.url }}/v1/acl/{{ 'roles' if params.account_type == 'role' else 'policies' }}"
      set: {link: "body | selectattr('Name', 'eq', account) | map(attribute='ID') | first | default(none)"}
    - when: not link
      fail: Consul has no {{ params.account_type }} `{{ account }}`; create it, or change `account_type`

issue:
  requests:
    - set: {is_mixed: "true if (rights.other_policies if params.account_type == 'role' else rights.other_roles) else false"}
    - method: PUT
      url: "{{ params.url }}/v1/acl/token"
      json:
        Description: "{{ params.description ~ (' (by ' ~ params.account_type ~ ')' if is_mixed else '') }}"
        Roles: "{{ (rights.other_roles or []) + ([dict(Name=account)] if params.account_type == 'role' else []) }}"
        Policies: "{{ (rights.other_policies or []) + ([dict(Name=account)] if params.account_type == 'policy' else []) }}"
        ServiceIdentities: "{{ rights.service_identities or none }}"
        NodeIdentities: "{{ rights.node_identities or none }}"
        TemplatedPolicies: "{{ rights.templated_policies or none }}"
        Local: "{{ rights.local }}"
  id: body.AccessorID
  secrets: {password: body.SecretID}

list:
  requests:
    - *find
    - when: link
      url: "{{ params.url }}/v1/acl/tokens"
      query:
        role: "{{ link if params.account_type == 'role' else none }}"
        policy: "{{ link if params.account_type == 'policy' else none }}"
  items: body if link and body else []
  # Another credential's token may have inherited this role or policy. `issue` puts the account last, and Consul keeps the order.
  # The order cannot tell a role's token from a policy's if it has both, so the description does.
  where: >-
    (item.Description == params.description ~ ' (by ' ~ params.account_type ~ ')'
    or (item.Description == params.description and not (item.Roles and item.Policies)))
    and (item['Roles' if params.account_type == 'role' else 'Policies'] | last).ID == link
  marked: item.Description is startingwith(params.description)
  active: item.AccessorID
  id: item.AccessorID

describe:
  requests:
    # Consul responds alike if the unknown token is Revolve's own, so that is ruled out first.
    - url: &self "{{ params.url }}/v1/acl/token/self"
    - when: id or password
      url: "{{ params.url }}/v1/acl/token/{{ id }}"
      success: status in [200, 404] or (status == 403 and 'ACL not found' in text)
    - {<<: *find, when: not id}
  where: status == 200
  rights:
    linked_as: >-
      params.account_type
      if account in ((body['Roles' if params.account_type == 'role' else 'Policies'] or []) | map(attribute='Name') | list)
      else 'none'
    other_roles: (body.Roles or []) | rejectattr('Name', 'eq', account if params.account_type == 'role' else '') | list
    other_policies: (body.Policies or []) | rejectattr('Name', 'eq', account if params.account_type == 'policy' else '') | list
    service_identities: body.ServiceIdentities or []
    node_identities: body.NodeIdentities or []
    templated_policies: body.TemplatedPolicies or []
    local: body.Local == true
    # A token keeps its role or policy when that is renamed. `issue` has put it last.
    stable_account_id: >-
      link
      or ((body['Roles' if params.account_type == 'role' else 'Policies'] or []) | selectattr('Name', 'eq', account) | map(attribute='ID') | first)
      or ((body['Roles' if params.account_type == 'role' else 'Policies'] or []) | map(attribute='ID') | last)

ownKey:
  requests:
    - url: *self
  id: body.AccessorID

ownExpiry:
  requests:
    - url: *self
  expires: body.ExpirationTime

identify:
  requests:
    - url: *self
      auth: {bearer: "{{ password }}"}
      success: status == 200 or (status == 403 and 'ACL not found' in text)
    - when: status == 200 and not id and account not in (body['Roles' if params.account_type == 'role' else 'Policies'] or []) | map(attribute='Name')
      fail: the token does not have the {{ params.account_type }} `{{ account }}`, which its successors would get
  id: body.AccessorID if status == 200 else none
  expires: body.ExpirationTime

probe:
  requests:
    - {url: *self, auth: {bearer: "{{ password }}"}}
  refused: *unknown_token

retire:
  requests:
    - {method: DELETE, url: "{{ params.url }}/v1/acl/token/{{ id }}"}
