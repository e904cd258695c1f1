name: datadog-api-key
kind: target
about: API keys of a Datadog organization
account: The key's name. Revolve manages the key with exactly this name, and names its replacements `NAME (revolve ID)`.
rights:
  - The permissions `api_keys_read`, `api_keys_write` and `api_keys_delete`.
notes:
  - The organization needs room for one more key during a rotation.
  - Revolve reads the last use. The keys do not expire.
tested: {against: description, source: Datadog's OpenAPI documents}

params:
  url: {help: The API's URL at your Datadog site., default: "https://api.datadoghq.com"}
  remote_config:
    help: Whether new keys can read Remote Configuration. By default that is inherited, and for a first key Datadog decides.
    choices: ["true", "false"]
    optional: true
    right: params.remote_config == 'true'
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
    message: check that both keys in `access` belong to the site in `url`, and may read, write and delete API keys

issue:
  requests:
    - url: "{{ params.url }}/api/v2/api_keys"
      json:
        data:
          type: api_keys
          attributes:
            # Names must be unique.
            name: "{{ account }} (revolve {{ uuid()[:8] }})"
            remote_config_read_enabled: "{{ rights.remote_config }}"
  id: body.data.id
  secrets: {password: body.data.attributes.key}

list:
  requests:
    - &search
      url: "{{ params.url }}/api/v2/api_keys"
      query: {filter: "{{ account }}", "page[size]": 100, "page[number]": "{{ page - 1 }}"}
      paging: {items: body.data, more: body.data | length == 100}
      set:
        original: items | selectattr('attributes.name', 'eq', account) | list
        managed: original + items | selectattr('attributes.name', 'startingwith', account ~ ' (revolve ') | list
  items: managed
  marked: item.attributes.name != account
  id: item.id
  lastUsed: item.attributes.date_last_used

describe:
  requests:
    - *search
    - set: {key: "managed | selectattr('id', 'eq', id) | first"}
  where: key
  rights:
    remote_config: key.attributes.remote_config_read_enabled

ownKey:
  requests: [*search]
  id: (original | selectattr('attributes.last4', 'eq', access.api_key[-4:]) | first).id

identify:
  requests:
    - *search
    - set: {matches: "managed | selectattr('attributes.last4', 'eq', password[-4:]) | list"}
    - when: not id and matches | length != 1
      fail: the value is not the key `{{ account }}`; put the key's name in `usernames`
  id: matches[0].id

probe:
  requests:
    # If Revolve's own key gets a 403 too, that status says nothing about the value.
    - {url: "{{ params.url }}/api/v1/validate", admin: true}
    - url: "{{ params.url }}/api/v1/validate"
      headers: {DD-API-KEY: "{{ password }}"}
  # A proxy's 403 does not have Datadog's list of errors.
  refused: status == 401 or (status == 403 and body.errors)

retire:
  requests:
    - {method: DELETE, url: "{{ params.url }}/api/v2/api_keys/{{ id }}"}
