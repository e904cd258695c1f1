name: twilio-api-key
kind: target
about: Standard and restricted API keys of a Twilio account
account: The key's friendly name. Revolve manages every key that has exactly this name, and names its own `NAME (revolve)`.
accountPattern: ".{1,64}"
rights:
  - A Main API key, or the account's auth token.
notes:
  - Consumers receive the key's SID as the username, and its secret as the password.
  - Do not adopt a Main key. The API shows it as a standard key, and cannot create another.
  - Deleting a key also ends the access tokens that it signed, so let the overlap outlast them.
  - The keys do not expire, and the API does not report their last use.
tested: {against: description, source: "Twilio's OpenAPI documents, which do not describe errors"}

params:
  account_sid: {help: The SID of the account., pattern: "AC[0-9a-fA-F]{32}"}
  permissions:
    help: "`standard`, or the permissions of a restricted key separated by commas, such as `/twilio/messaging/messages/create`. By default they are inherited."
    pattern: 'standard|/[^\s,]+(, ?/[^\s,]+)*'
    right: params.permissions | split(',') | map('trim') | list
  key_sid: {help: The SID of Revolve's own key. Omit it to use the auth token., default: "{{ params.account_sid }}"}
  url: {help: The API's URL., default: "https://api.twilio.com"}
  iam_url: {help: The IAM API's URL., default: "https://iam.twilio.com"}
access:
  secret: {help: "The secret of Revolve's own key, or the auth token.", idParam: key_sid}
hosts: ["{{ params.url }}", "{{ params.iam_url }}"]
keys: {username: id, usableAfter: 1m, refusedAfter: 5m}
auth: {basic: {username: "{{ params.key_sid }}", password: "{{ access.secret }}"}}
errors:
  - {when: status == 401, class: wrong-credential, message: "`secret` must belong to the Main key `key_sid`, or be the account's auth token"}

issue:
  requests:
    - when: rights.permissions != ['standard']
      set: {policy: "dict(allow=rights.permissions) | tojson"}
    - url: "{{ params.iam_url }}/v1/Keys"
      form:
        AccountSid: "{{ params.account_sid }}"
        # A name has at most 64 characters.
        FriendlyName: "{{ account ~ ' (revolve)' if account | length <= 54 else account }}"
        KeyType: "{{ 'restricted' if policy else none }}"
        Policy: "{{ policy }}"
  id: body.sid
  secrets: {password: body.secret}

list:
  requests:
    - url: "{{ params.iam_url }}/v1/Keys"
      query: {AccountSid: "{{ params.account_sid }}", PageSize: 100}
      paging: {items: "body['keys']", next: body.meta.next_page_url}
  items: items
  where: item.friendly_name in [account, account ~ ' (revolve)']
  marked: item.friendly_name != account
  id: item.sid

describe:
  requests:
    - url: "{{ params.iam_url }}/v1/Keys/{{ id }}"
  rights:
    permissions: (body.policy.allow or []) if body.policy else ['standard']

ownKey:
  requests: []
  id: params.key_sid

probe:
  requests:
    # A standard key may not read the account itself, and a subaccount has no balance.
    - url: "{{ params.url }}/2010-04-01/Accounts/{{ params.account_sid }}/Applications.json"
      query: {PageSize: 1}
      auth: {basic: {username: "{{ id }}", password: "{{ password }}"}}
      # 70051 means that a restricted key has authenticated, but lacks the permission.
      success: status == 200 or body.code == 70051
  refused: body.code == 20003

retire:
  requests:
    - {method: DELETE, url: "{{ params.iam_url }}/v1/Keys/{{ id }}"}
