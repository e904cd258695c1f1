name: openai-api-key
kind: target
about: API keys of service accounts in an OpenAI project
account: The name of the service account. Revolve manages every service account of the project that has exactly this name, and names its own `NAME (revolve)`.
rights:
  - An admin key that can read and write the project's service accounts, and read its API keys.
notes:
  - The API cannot delete a service account's key on its own. Each version is therefore a new service account, and retiring deletes the account.
  - The restrictions of a key are not compared, because the API does not show them. The successor of a restricted key has none.
  - A user's personal key cannot be adopted.
  - Revolve reads the last use. The API does not report an expiry.
tested: {against: description, source: "OpenAI's OpenAPI document, which does not describe authentication errors"}

params:
  project_id: {help: "The id of the project, such as `proj_abc`."}
  role:
    help: New service accounts always have the project role `member`. Set this to accept that for one that had another role.
    choices: [member]
    optional: true
    right: params.role
  url: {help: The API's URL., default: "https://api.openai.com/v1"}
access:
  token: {help: An admin key of the organization.}
hosts: ["{{ params.url }}"]
keys: {pattern: 'sk-[A-Za-z0-9_-]{20,}T3BlbkFJ[A-Za-z0-9_-]{20,}', usableAfter: 1m, refusedAfter: 5m}
auth: {bearer: "{{ access.token }}"}
errors:
  - when: status in [401, 403] and 'Missing scopes' in text
    class: rejected
    message: "`token` must be an admin key that can manage the project's service accounts and read its API keys"

check:
  requests:
    - url: "{{ params.url }}/organization/projects/{{ params.project_id }}/api_keys"
    - url: "{{ params.url }}/organization/projects/{{ params.project_id }}/service_accounts"
    - notice: "rights not compared: OpenAI does not show whether a key is restricted, and new keys are not"
    - when: rights.role and rights.role != 'member'
      fail: the next service account would have the role `member` instead of `{{ rights.role }}`; to accept that, set `role`

issue:
  requests:
    - url: "{{ params.url }}/organization/projects/{{ params.project_id }}/service_accounts"
      json: {name: "{{ account }} (revolve)"}
  id: body.id
  secrets: {password: body.api_key.value}

list:
  requests:
    - &api_keys
      url: "{{ params.url }}/organization/projects/{{ params.project_id }}/api_keys"
      query: &page {limit: 100, after: "{{ cursor }}"}
      paging: &paging {items: body.data, cursor: body.last_id if body.has_more}
      set:
        api_keys: >-
          items | selectattr('owner.type', 'eq', 'service_account')
          | selectattr('owner.service_account.name', 'in', [account, account ~ ' (revolve)']) | list
    - url: "{{ params.url }}/organization/projects/{{ params.project_id }}/service_accounts"
      query: *page
      paging: *paging
  items: items
  where: item.name in [account, account ~ ' (revolve)']
  marked: item.name != account
  id: item.id
  lastUsed: api_keys | selectattr('owner.service_account.id', 'eq', item.id) | map(attribute='last_used_at') | select | max

describe:
  requests:
    - url: "{{ params.url }}/organization/projects/{{ params.project_id }}/service_accounts/{{ id }}"
  rights: {role: body.role}

identify:
  requests:
    - *api_keys
    - when: not id and (api_keys | length != 1 or api_keys[0].redacted_value[-3:] != password[-3:])
      fail: the value must be the only key of the service account `{{ account }}`, because retiring it deletes that account
  id: api_keys[0].owner.service_account.id if not id

probe:
  requests:
    - url: "{{ params.url }}/models"
      auth: {bearer: "{{ password }}"}
      # A restricted key has authenticated when its scopes are checked.
      success: status == 200 or (status in [401, 403] and 'Missing scopes' in text)
  refused: body.error.code == 'invalid_api_key'

retire:
  requests:
    - method: DELETE
      url: "{{ params.url }}/organization/projects/{{ params.project_id }}/service_accounts/{{ id }}"
