name: datadog-application-key
kind: target
about: Application keys of a Datadog service account
account: The key's name. Revolve manages the service account's key with exactly this name, and names its replacements `NAME (revolve ID)`.
rights:
  - The permission `service_account_write`.
notes:
  - Revolve reads the last use. The keys do not expire.
tested: {against: description, source: "Datadog's OpenAPI documents, and its SDK for Python for the probe"}

params:
  service_account_id: {help: The id of the service account that owns the keys.}
  scopes:
    help: The scopes of new keys, separated by commas, or `all` for all of the service account's permissions. By default they are inherited.
    pattern: '\w+(, ?\w+)*'
    right: params.scopes | split(',') | map('trim') | list
  url: {help: The API's URL at your Datadog site., default: "https://api.datadoghq.com"}
access:
  api_key: {help: Revolve's own API key.}
  application_key: {help: Revolve's own application key.}
hosts: ["{{ params.url }}"]
keys: {usableAfter: 2m, refusedAfter: 5m}
auth:
  headers: {DD-API-KEY: "{{ access.api_key }}", DD-APPLICATION-KEY: "{{ access.application_key }}"}
errors:
  - when: status == 403
    class: wrong-credential
    message: check that both keys in `access` belong to the site in `url`, and have the permission `service_account_write`

issue:
  requests:
    - url: "{{ params.url }}/api/v2/service_accounts/{{ params.service_account_id }}/application_keys"
      json:
        data:
          type: application_keys
          attributes:
            name: "{{ account }} (revolve {{ uuid()[:8] }})"
            scopes: "{{ none if rights.scopes == ['all'] else rights.scopes }}"
  id: body.data.id
  secrets: {password: body.data.attributes.key}

list:
  requests:
    - &search
      url: "{{ params.url }}/api/v2/service_accounts/{{ params.service_account_id }}/application_keys"
      query: {filter: "{{ account }}", "page[size]": 100, "page[number]": "{{ page - 1 }}"}
      paging: {items: body.data, more: body.data | length == 100}
      set:
        original: items | selectattr('attributes.name', 'eq', account) | list
        managed: original + items | selectattr('attributes.name', 'startingwith', account ~ ' (revolve ') | list
  items: managed
  marked: item.attributes.name != account
  id: item.id
  lastUsed: item.attributes.last_used_at

describe:
  requests:
    - *search
    - set: {key: "managed | selectattr('id', 'eq', id) | first"}
  where: key
  rights:
    scopes: key.attributes.scopes or ['all']

ownKey:
  requests: [*search]
  id: (original | selectattr('attributes.last4', 'eq', access.application_key[-4:]) | first).id

identify:
  requests:
    - *search
    - set: {matches: "managed | selectattr('attributes.last4', 'eq', password[-4:]) | list"}
    - when: not id and matches | length != 1
      fail: the value is not the service account's key `{{ account }}`; put the key's name in `usernames`
  id: matches[0].id

probe:
  requests:
    # A wrong API key gives the same status as a wrong application key, so rule that out first.
    - {url: "{{ params.url }}/api/v2/validate_keys", admin: true}
    - url: "{{ params.url }}/api/v2/validate_keys"
      headers: {DD-API-KEY: "{{ access.api_key }}", DD-APPLICATION-KEY: "{{ password }}"}
  # A proxy's 403 does not have Datadog's list of errors.
  refused: status == 401 or (status == 403 and body.errors)

retire:
  requests:
    - method: DELETE
      url: "{{ params.url }}/api/v2/service_accounts/{{ params.service_account_id }}/application_keys/{{ id }}"
