name: azure-storage-key
kind: target
about: The two access keys of an Azure storage account
account: "`key1` or `key2`. Name both with the strategy `alternating-users`, so that one works while the other is regenerated."
accountPattern: key[12]
rights:
  - The role Storage Account Key Operator Service Role on the storage account.
notes:
  - Regenerating a key ends its previous value, and every shared access signature that was signed with it.
  - Before the first rotation, move all applications to one key, name it first in `usernames`, and adopt its value.
  - Consumers receive `key1` or `key2` as the username. They must sign requests with the name of the storage account.
  - The probe lists containers, so the account's firewall must admit Revolve. For an account without blobs, set `storage_url` to its file endpoint.
  - The keys do not expire, and the API does not report their last use.
tested: {against: sdk, source: Microsoft's `azure-mgmt-storage` and `azure-storage-blob` for Python}

params:
  subscription_id: {help: The id of the subscription.}
  resource_group: {help: The resource group of the storage account.}
  storage_account: {help: The name of the storage account., pattern: "[a-z0-9]{3,24}"}
  storage_url: {help: The blob or file endpoint of the account., default: "https://{{ params.storage_account }}.blob.core.windows.net"}
  url: {help: The Resource Manager endpoint of the cloud., default: "https://management.azure.com"}
  tenant_id: {help: The id of the Entra tenant.}
  client_id: {help: The application (client) id with which Revolve signs in.}
  login_url: {help: The sign-in endpoint of the cloud., default: "https://login.microsoftonline.com"}
access:
  client_secret: {help: A client secret of Revolve's own application.}
hosts: ["{{ params.storage_url }}", "{{ params.url }}", "{{ params.login_url }}"]
keys: {rights: target, replacesInPlace: true, username: account, usableAfter: 2m, refusedAfter: 2m}
auth:
  oauth2:
    url: "{{ params.login_url }}/{{ params.tenant_id }}/oauth2/v2.0/token"
    form:
      grant_type: client_credentials
      client_id: "{{ params.client_id }}"
      client_secret: "{{ access.client_secret }}"
      scope: "{{ params.url }}/.default"
errors:
  - when: body.error.code == 'AuthorizationFailed'
    class: rejected
    message: assign Storage Account Key Operator Service Role on the storage account to Revolve's application
  - {when: body.error.code == 'ScopeLocked', class: rejected, message: remove the read-only lock from the storage account}
  - when: headers['x-ms-error-code'] == 'AuthorizationFailure'
    class: rejected
    message: the storage account's firewall blocks the probe; allow Revolve's address

check:
  requests:
    - &list_keys
      method: POST
      url: "{{ params.url }}/subscriptions/{{ params.subscription_id }}/resourceGroups/{{ params.resource_group }}\
        /providers/Microsoft.Storage/storageAccounts/{{ params.storage_account }}/listKeys"
      query: {api-version: "2023-05-01"}
      set:
        key: (body['keys'] | selectattr('keyName', 'eq', account) | first).value
    # Regenerating cannot be undone, so a firewall that blocks the probe must be found first.
    - &list_containers
      url: "{{ params.storage_url }}/"
      query: {comp: list, maxresults: 1}
      auth: {}
      headers:
        x-ms-date: "{{ now | http_date }}"
        x-ms-version: "2023-11-03"
        Authorization: >-
          SharedKey {{ params.storage_account }}:{{ ('GET' ~ '\n' * 12 ~ 'x-ms-date:' ~ now | http_date ~ '\nx-ms-version:2023-11-03\n/'
          ~ params.storage_account ~ '/\ncomp:list\nmaxresults:1') | hmac_sha256(key | b64decode) }}

issue:
  requests:
    - &regenerate
      url: "{{ params.url }}/subscriptions/{{ params.subscription_id }}/resourceGroups/{{ params.resource_group }}\
        /providers/Microsoft.Storage/storageAccounts/{{ params.storage_account }}/regenerateKey"
      query: {api-version: "2023-05-01"}
      json: {keyName: "{{ account }}"}
  secrets:
    password: (body['keys'] | selectattr('keyName', 'eq', account) | first).value

identify:
  requests:
    - *list_keys
    - when: password != key and password in body['keys'] | map(attribute='value')
      fail: the value is the storage account's other key, not `{{ account }}`; swap the `usernames`

probe:
  requests:
    - set: {key: password}
    - *list_containers
  # A wrong clock gives the same error code, with a different detail.
  refused: headers['x-ms-error-code'] == 'AuthenticationFailed' and 'MAC signature' in text

retire:
  requests:
    - *list_keys
    # A late repetition must not end a newer value.
    - <<: *regenerate
      when: password is none or password == key
