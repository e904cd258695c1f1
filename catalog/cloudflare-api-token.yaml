name: cloudflare-api-token
kind: target
about: API tokens of a Cloudflare account or user
account: The token's name. Revolve manages every token that has exactly this name, and names its own `NAME (revolve)`.
rights:
  - The permission Account API Tokens Write or, for a user's tokens, API Tokens Write.
notes:
  - With a schedule, new tokens expire. Revolve reads the expiry and the last use.
tested: {against: sdk, source: "Cloudflare's SDK for Python, which does not list error codes"}

params:
  account_id: {help: The id of the account that owns the tokens. Omit it for a user's tokens., optional: true, pattern: "[0-9a-f]{32}"}
  policies:
    help: The policies of new tokens, as a JSON list of objects with `effect`, `permission_groups` and `resources`. By default they are inherited.
    right: params.policies | fromjson | without(['*.id', '*.permission_groups.*.name', '*.permission_groups.*.meta'])
  condition:
    help: The address filter of new tokens, as a JSON object with `request_ip`, or `{}` for none. By default it is inherited.
    optional: true
    right: params.condition | fromjson
  url: {help: The API's URL., default: "https://api.cloudflare.com/client/v4"}
access:
  token: {help: Revolve's own API token.}
hosts: ["{{ params.url }}"]
keys: {pattern: 'cf[au]t_[A-Za-z0-9_-]{40,}', usableAfter: 1m, refusedAfter: 2m}
auth: {bearer: "{{ access.token }}"}
errors:
  # 6003 means that the value does not have the form of a token.
  - {when: "body.errors[0].code == 6003 or (status == 403 and 'Invalid access token' in text)", class: wrong-credential}
  - {when: status == 403, class: rejected, message: "check `account_id`, and allow Revolve's token to write API tokens"}

check:
  requests:
    - &owner
      set: {owner: "'accounts/' ~ params.account_id if params.account_id else 'user'"}
    - url: "{{ params.url }}/{{ owner | path }}/tokens"

issue:
  requests:
    - *owner
    - url: "{{ params.url }}/{{ owner | path }}/tokens"
      json:
        name: "{{ account }} (revolve)"
        policies: "{{ rights.policies }}"
        condition: "{{ rights.condition or none }}"
        expires_on: "{{ expires | rfc3339 }}"
  id: body.result.id
  secrets: {password: body.result.value}
  expires: body.result.expires_on

list:
  requests:
    - *owner
    - url: "{{ params.url }}/{{ owner | path }}/tokens"
      query: {per_page: 50, page: "{{ page }}"}
      # Some lists repeat their last page for ever.
      paging: {items: "body.result or []", more: "body.result and page < body.result_info.total_pages | default(page + 1)"}
  items: items
  where: item.name in [account, account ~ ' (revolve)']
  marked: item.name != account
  id: item.id
  expires: item.expires_on
  lastUsed: item.last_used_on

describe:
  requests:
    - *owner
    - url: "{{ params.url }}/{{ owner | path }}/tokens/{{ id }}"
  rights:
    policies: body.result.policies | without(['*.id', '*.permission_groups.*.name', '*.permission_groups.*.meta'])
    condition: body.result.condition or {}

ownKey:
  requests: &own_token
    - *owner
    # A user's token can manage an account's tokens, but cannot be verified as one of them.
    - url: "{{ params.url }}/{{ owner | path }}/tokens/verify"
      success: status in [200, 401]
  id: body.result.id

ownExpiry:
  requests: *own_token
  expires: body.result.expires_on

identify:
  requests:
    - *owner
    - when: not id
      url: "{{ params.url }}/{{ owner | path }}/tokens/verify"
      auth: {bearer: "{{ password }}"}
      set: {verified: body.result.id}
    - url: "{{ params.url }}/{{ owner | path }}/tokens/{{ id or verified }}"
    - when: not id and body.result.name not in [account, account ~ ' (revolve)']
      fail: the value is the token `{{ body.result.name }}`; put that name in `usernames`
  id: body.result.id
  expires: body.result.expires_on

probe:
  requests:
    - *owner
    - url: "{{ params.url }}/{{ owner | path }}/tokens/verify"
      auth: {bearer: "{{ password }}"}
  refused: status == 401 or body.errors[0].code == 6003 or body.result.status in ['disabled', 'expired']

retire:
  requests:
    - *owner
    - {method: DELETE, url: "{{ params.url }}/{{ owner | path }}/tokens/{{ id }}"}
