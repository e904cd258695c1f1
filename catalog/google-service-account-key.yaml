name: google-service-account-key
kind: target
about: JSON keys of a Google Cloud service account
account: The email address of the service account.
accountPattern: "[a-z0-9.-]+@[a-z0-9.-]+"
rights:
  - The role `roles/iam.serviceAccountKeyAdmin` on the service account.
  - With `last_use`, also `roles/policyanalyzer.activityAnalysisViewer` on the project, and the Policy Analyzer API.
notes:
  - The `password` is the whole JSON key file.
  - >-
    Keys have no names, so every downloaded key of the service account counts as the credential's. Give each credential a service account
    of its own. Uploaded keys, Google-managed keys and Revolve's own key are left alone.
  - Access tokens that were issued for a key stay valid until they expire.
  - A key expires only if an organization policy requires it.
  - Policy Analyzer reports only the day of the last use, and can omit recent use. It helps only with an overlap of several days.
tested: {against: description, source: "Google's Discovery documents for IAM v1 and Policy Analyzer v1, and `google-auth` for the sign-in"}

params:
  project: {help: The id of the service account's project.}
  last_use: {help: Whether to read when each key was last used., choices: ["true", "false"], default: "false"}
  url: {help: The endpoint of the IAM API., default: "https://iam.googleapis.com"}
  analyzer_url: {help: The endpoint of the Policy Analyzer API., default: "https://policyanalyzer.googleapis.com"}
  token_url: {help: Google's token endpoint., default: "https://oauth2.googleapis.com/token"}
access:
  key_file: {help: The contents of a JSON key file of Revolve's own service account.}
hosts: ["{{ params.token_url }}", "{{ params.url }}", "{{ params.analyzer_url }}"]
keys: {rights: account, max: 10, usableAfter: 5m, refusedAfter: 10m}
auth:
  oauth2:
    url: "{{ params.token_url }}"
    form:
      grant_type: urn:ietf:params:oauth:grant-type:jwt-bearer
      assertion: >-
        {% set key = access.key_file | fromjson %}{{ jwt(
        {'iss': key.client_email, 'aud': params.token_url, 'iat': now, 'exp': now + 300,
        'scope': 'https://www.googleapis.com/auth/cloud-platform'}, key.private_key, {'kid': key.private_key_id}) }}

issue:
  requests:
    - url: &keys "{{ params.url }}/v1/projects/{{ params.project }}/serviceAccounts/{{ account }}/keys"
      json: {privateKeyType: TYPE_GOOGLE_CREDENTIALS_FILE}
      errors:
        - when: body.error.status == 'FAILED_PRECONDITION'
          class: rejected
          message: >-
            check that the service account has fewer than 10 keys, and that the organization policy allows creating keys:
            {{ body.error.message }}
  id: body.name | split('/') | last
  secrets: {password: body.privateKeyData | b64decode}
  # The year 9999 stands for no expiry.
  expires: body.validBeforeTime if body.validBeforeTime < '9999'

list:
  requests:
    - {name: listed, url: *keys, query: {keyTypes: USER_MANAGED}}
    - when: params.last_use == 'true' and body['keys']
      url: "{{ params.analyzer_url }}/v1/projects/{{ params.project }}/locations/global\
        /activityTypes/serviceAccountKeyLastAuthentication/activities:query"
      query: {pageSize: 1000, pageToken: "{{ cursor }}"}
      paging: {items: "body.activities | default([])", cursor: body.nextPageToken}
      set: {usage: items}
  items: listed.body['keys'] | default([])
  where: item.keyOrigin == 'GOOGLE_PROVIDED'
  id: item.name | split('/') | last
  expires: item.validBeforeTime if item.validBeforeTime < '9999'
  lastUsed: ((usage or []) | selectattr('fullResourceName', 'endingwith', item.name | split('/') | last) | first).activity.lastAuthenticatedTime

ownKey:
  requests:
    - set: {key: access.key_file | fromjson}
  id: key.private_key_id

ownExpiry:
  requests:
    - set: {key: access.key_file | fromjson}
    - url: "{{ params.url }}/v1/projects/{{ key.project_id or params.project }}/serviceAccounts/{{ key.client_email }}/keys/{{ key.private_key_id }}"
      success: status in [200, 404]
  expires: body.validBeforeTime if status == 200 and body.validBeforeTime < '9999'

identify:
  requests:
    - set: {key_id: (password | fromjson).private_key_id}
    - url: "{{ params.url }}/v1/projects/{{ params.project }}/serviceAccounts/{{ account }}/keys/{{ key_id }}"
  id: body.name | split('/') | last
  expires: body.validBeforeTime if body.validBeforeTime < '9999'

probe:
  requests:
    - url: "{{ params.token_url }}"
      form:
        grant_type: urn:ietf:params:oauth:grant-type:jwt-bearer
        assertion: >-
          {% set key = password | fromjson %}{{ jwt(
          {'iss': account, 'aud': params.token_url, 'iat': now, 'exp': now + 300,
          'scope': 'https://www.googleapis.com/auth/userinfo.email'}, key.private_key, {'kid': key.private_key_id}) }}
  # A wrong clock also gives `invalid_grant`, and says nothing about the key.
  refused: body.error == 'invalid_grant' and ('signature' in text | lower or 'account not found' in text)

retire:
  requests:
    - {method: DELETE, url: "{{ params.url }}/v1/projects/{{ params.project }}/serviceAccounts/{{ account }}/keys/{{ id }}"}
