name: grafana-token
kind: target
about: Tokens of a Grafana service account
account: The token's name. Revolve manages the service account's token with exactly this name, and names its replacements `NAME (revolve ID)`.
rights:
  - A separate service account with `serviceaccounts:read` and `serviceaccounts:write` for this one. The role Admin has both.
notes:
  - Grafana reveals which service account a value belongs to, but not which token. When you adopt a token, make sure of its name.
  - With a schedule, new tokens expire. Revolve reads the expiry and the last use.
  - The access policy tokens of Grafana Cloud are not covered.
tested: {against: sdk, source: the source code of Grafana's OpenAPI client for Go}

params:
  url: {help: Grafana's URL.}
  service_account_id: {help: The numeric id of the service account that owns the tokens., pattern: "[0-9]+"}
  max_lifetime: {help: "The longest lifetime of a token, such as `90d`, if Grafana limits it.", optional: true, pattern: "[1-9][0-9]*[dh]"}
access:
  token: {help: A token of Revolve's own service account.}
hosts: ["{{ params.url }}"]
keys: {rights: account, pattern: 'glsa_[A-Za-z0-9]{32}_[0-9a-f]{8}'}
auth: {bearer: "{{ access.token }}"}
errors:
  - {when: status == 403, class: rejected, message: grant Revolve's service account `serviceaccounts:read` and `serviceaccounts:write`}

issue:
  requests:
    - url: &tokens "{{ params.url }}/api/serviceaccounts/{{ params.service_account_id }}/tokens"
      json:
        # Names must be unique.
        name: "{{ account }} (revolve {{ uuid()[:8] }})"
        secondsToLive: "{{ [lifetime, params.max_lifetime and params.max_lifetime | seconds] | select | min | default(0) }}"
      name: created
    - url: *tokens
  id: created.body.id
  secrets: {password: created.body.key}
  expires: (body | selectattr('id', 'eq', created.body.id) | first).expiration

list:
  requests:
    - &owner
      name: owner
      url: "{{ params.url }}/api/serviceaccounts/{{ params.service_account_id }}"
    # This needs no role. Some versions authenticate a service account, and then deny it the profile.
    - &caller
      url: "{{ params.url }}/api/user"
      success: status == 200 or (status == 403 and body.message)
    - when: body.login == owner.body.login
      fail: Revolve signs in as this service account; use a separate one for its access
    - url: *tokens
  items: body
  where: not item.isRevoked and (item.name == account or item.name is startingwith(account ~ ' (revolve '))
  marked: item.name != account
  id: item.id
  expires: item.expiration
  lastUsed: item.lastUsedAt

identify:
  requests:
    - *owner
    - {<<: *caller, when: not id, auth: {bearer: "{{ password }}"}}
    - when: body.login and body.login != owner.body.login
      fail: the value belongs to `{{ body.login }}`; set `service_account_id` to that account's id
  # The credential's only token is then taken for it.
  id: none

probe:
  requests:
    - {<<: *caller, auth: {bearer: "{{ password }}"}}

retire:
  requests:
    # After a restore of Grafana, another token can have this id, even the replacement.
    - url: *tokens
      set: {found: "body | selectattr('id', 'eq', id | int) | first | default(none)"}
    - when: >-
        not (survivor and survivor.id == id)
        and (not found or found.name == account or found.name is startingwith(account ~ ' (revolve '))
      method: DELETE
      url: "{{ params.url }}/api/serviceaccounts/{{ params.service_account_id }}/tokens/{{ id }}"
