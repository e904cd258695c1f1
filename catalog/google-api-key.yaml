name: google-api-key
kind: target
about: API keys of a Google Cloud project, such as for Maps or Gemini
account: The display name of the keys.
accountPattern: "[^/]{1,63}"
rights:
  - The role `roles/serviceusage.apiKeysAdmin` on the project. The API Keys API must be enabled.
notes:
  - Revolve marks its keys with the annotation `revolve-account`, and leaves other keys alone, even if they have the same display name.
  - To adopt a key, use its display name as the username. No other key may have that name.
  - The Gemini API accepts only keys that are bound to a service account. Creating one needs the permission `iam.serviceAccountApiKeyBindings.create`.
  - >-
    The probe calls the Translation API, which need not be enabled. A key that Google recognizes but blocks there counts as working, so
    the probe does not show that `restrictions` suit your application.
  - An administrator of the project can restore a deleted key for 30 days.
  - The keys do not expire, and the API does not report their last use.
tested: {against: description, source: "Google's Discovery documents for API Keys v2 and Translation v2, and `google-auth` for the sign-in"}

params:
  project: {help: The id or number of the project.}
  restrictions:
    help: 'The restrictions of new keys as JSON, such as `{"apiTargets": [{"service": "places.googleapis.com"}]}`. `{}` allows every API. By default they are inherited.'
    pattern: '(?s)\s*\{.*\}\s*'
    right: params.restrictions | fromjson
  service_account:
    help: The email address of the service account that new keys are bound to. By default it is inherited.
    optional: true
    right: params.service_account
  url: {help: The endpoint of the API Keys API., default: "https://apikeys.googleapis.com"}
  probe_url: {help: The endpoint of the Translation API., default: "https://translation.googleapis.com"}
  token_url: {help: Google's token endpoint., default: "https://oauth2.googleapis.com/token"}
access:
  key_file: {help: The contents of a JSON key file of Revolve's own service account.}
hosts: ["{{ params.url }}", "{{ params.token_url }}", "{{ params.probe_url }}"]
keys: {pattern: 'AIza[A-Za-z0-9_-]{35}|AQ\.Ab8[A-Za-z0-9_-]{30,60}', usableAfter: 5m, refusedAfter: 30m}
auth:
  oauth2:
    url: "{{ params.token_url }}"
    form:
      grant_type: urn:ietf:params:oauth:grant-type:jwt-bearer
      assertion: >-
        {% set key = access.key_file | fromjson %}{{ jwt(
        {'iss': key.client_email, 'aud': params.token_url, 'iat': now, 'exp': now + 300,
        'scope': 'https://www.googleapis.com/auth/cloud-platform'}, key.private_key, {'kid': key.private_key_id}) }}
errors:
  - {when: body.done and body.error, class: rejected, message: "the operation failed: {{ body.error.message }}"}

issue:
  requests:
    - name: operation
      url: &keys "{{ params.url }}/v2/projects/{{ params.project }}/locations/global/keys"
      json:
        displayName: "{{ account }}"
        annotations: {revolve-account: "{{ account }}"}
        restrictions: "{{ rights.restrictions }}"
        serviceAccountEmail: "{{ rights.service_account or none }}"
    - &wait {when: not operation.body.done, url: "{{ params.url }}/v2/{{ operation.body.name | path }}", until: body.done}
  id: body.response.name | split('/') | last
  secrets: {password: body.response.keyString}

list:
  requests:
    - &list_keys
      url: *keys
      query: {pageToken: "{{ cursor }}"}
      paging: {items: "body['keys'] | default([])", cursor: body.nextPageToken}
  items: items
  where: item.annotations['revolve-account'] == account
  marked: item.annotations['revolve-account'] == account
  id: item.name | split('/') | last

# `keys:lookupKey` would put the key into a URL.
identify:
  requests:
    - <<: *list_keys
      set:
        matches: >-
          (items | selectattr('name', 'endingwith', '/' ~ id) if id
          else items | selectattr('displayName', 'defined') | selectattr('displayName', 'eq', account)) | list
    - when: matches | length > 1
      fail: several keys have the display name `{{ account }}`; rename those that you are not adopting
    - {when: matches, url: "{{ params.url }}/v2/{{ matches[0].name | path }}/keyString"}
    - when: id is none and not (matches and body.keyString == password)
      fail: no key with the display name `{{ account }}` has this value; check the username and `project`
  id: matches[0].name | split('/') | last if matches else none

describe:
  requests:
    - url: &key "{{ params.url }}/v2/projects/{{ params.project }}/locations/global/keys/{{ id }}"
  rights:
    restrictions: body.restrictions or {}
    service_account: body.serviceAccountEmail or ''

probe:
  requests:
    - url: "{{ params.probe_url }}/language/translate/v2/languages"
      headers: {x-goog-api-key: "{{ password }}"}
      # Google gives these reasons only for a key that it has recognized.
      success: status == 200 or (status == 403 and text | capture('"(API_KEY_[A-Z_]+_BLOCKED|SERVICE_DISABLED|BILLING_DISABLED)"'))
  refused: status == 400 and 'API_KEY_INVALID' in text

retire:
  requests:
    - url: *key
    - {when: not body.deleteTime, name: operation, method: DELETE, url: *key}
    - <<: *wait
      when: operation and not operation.body.done
