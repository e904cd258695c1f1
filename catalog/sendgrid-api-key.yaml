name: sendgrid-api-key
kind: target
about: API keys of a SendGrid account
account: The key's name. Revolve manages every key that has exactly this name, and names its own `NAME (revolve)`.
rights:
  - The scopes `api_keys.create`, `api_keys.read` and `api_keys.delete`, and every scope that new keys get.
notes:
  - For SMTP, applications must use the username `apikey`.
  - An account has at most 100 keys. They do not expire, and the API does not report their last use.
tested: {against: description, source: SendGrid's OpenAPI documents}

params:
  scopes:
    help: The scopes of new keys, separated by commas. By default they are inherited, and a first key has `mail.send`.
    pattern: '[\w.]+(, ?[\w.]+)*'
    optional: true
    right: params.scopes | split(',') | map('trim') | list
  url: {help: The API's URL., default: "https://api.sendgrid.com"}
access:
  token: {help: Revolve's own API key.}
hosts: ["{{ params.url }}"]
keys: {pattern: 'SG\.[A-Za-z0-9_-]{22}\.[A-Za-z0-9_-]{43}', usableAfter: 1m, refusedAfter: 5m}
auth: {bearer: "{{ access.token }}"}

check:
  requests:
    - url: "{{ params.url }}/v3/scopes"
      set:
        needed: (rights.scopes or ['mail.send']) + ['api_keys.create', 'api_keys.read', 'api_keys.delete']
        missing: needed | reject('in', body.scopes) | join(', ')
    - {when: missing, fail: "add these scopes to Revolve's key: {{ missing }}"}

issue:
  requests:
    - url: "{{ params.url }}/v3/api_keys"
      json: {name: "{{ account }} (revolve)", scopes: "{{ rights.scopes or ['mail.send'] }}"}
  id: body.api_key_id
  secrets: {password: body.api_key}

list:
  requests:
    - &search
      url: "{{ params.url }}/v3/api_keys"
      set: {managed: "body.result | selectattr('name', 'in', [account, account ~ ' (revolve)']) | map(attribute='api_key_id') | list"}
  items: managed
  marked: item not in (body.result | selectattr('name', 'eq', account) | map(attribute='api_key_id') | list)
  id: item

# A key has the form `SG.ID.SECRET`.
ownKey:
  requests: []
  id: (access.token | split('.'))[1]

identify:
  requests:
    - *search
    - set: {matches: "managed | select('in', password | split('.')) | list"}
    - when: not id and not matches
      fail: the value is not the key `{{ account }}`; put the key's name in `usernames`
  id: matches[0]

describe:
  requests:
    - url: "{{ params.url }}/v3/api_keys/{{ id }}"
  rights:
    # SendGrid adds and removes these scopes by itself.
    scopes: >-
      (body.scopes or body.result[0].scopes or [])
      | reject('startingwith', '2fa_') | reject('startingwith', 'sender_verification_') | list

probe:
  requests:
    - url: "{{ params.url }}/v3/scopes"
      auth: {bearer: "{{ password }}"}
      # Only a key that SendGrid has recognized can be denied this request.
      success: status == 200 or (status == 403 and body.errors)

retire:
  requests:
    - {method: DELETE, url: "{{ params.url }}/v3/api_keys/{{ id }}"}
