name: cloudflare-r2-key
kind: target
about: S3 access keys of Cloudflare R2
account: The name of the API token that the key is derived from. Revolve manages every token that has exactly this name, and names its own `NAME (revolve)`.
rights:
  - The permission Account API Tokens Write or, for a user's tokens, API Tokens Write.
notes:
  - Consumers receive the access key id as the username, and the secret access key as the password. Adopt the secret access key.
  - Revolve does not keep the token's own value. If an application uses that too, give it a separate `cloudflare-api-token`.
  - The probe lists one object of `bucket`, so a token's address filter must admit Revolve.
  - Presigned URLs and temporary credentials stop working with the key that they were made from. Keep the overlap longer than their lifetime.
  - With a schedule, new keys expire. Revolve does not read their last use.
tested: {against: sdk, source: "Cloudflare's SDK for Python for the tokens, and botocore for the signatures; R2's errors follow its documentation"}

params:
  account_id: {help: The id of the account that has the bucket., pattern: "[0-9a-f]{32}"}
  bucket: {help: A bucket that the keys can read., pattern: "[a-z0-9][a-z0-9-]{1,61}[a-z0-9]"}
  jurisdiction: {help: "The bucket's jurisdiction, such as `eu`.", default: default, pattern: "[a-z-]+"}
  token_owner: {help: "Whether the tokens belong to the account, or to the user of Revolve's own token.", default: account, choices: [account, user]}
  policies:
    help: The policies of new tokens, as a JSON list of objects with `effect`, `permission_groups` and `resources`. By default they are inherited.
    right: params.policies | fromjson | without(['*.id', '*.permission_groups.*.name', '*.permission_groups.*.meta'])
  condition:
    help: The address filter of new tokens, as a JSON object with `request_ip`, or `{}` for none. By default it is inherited.
    optional: true
    right: params.condition | fromjson
  s3_url:
    help: The S3 endpoint, without the bucket.
    default: "https://{{ params.account_id }}{{ '' if params.jurisdiction == 'default' else '.' ~ params.jurisdiction }}.r2.cloudflarestorage.com"
  url: {help: The API's URL., default: "https://api.cloudflare.com/client/v4"}
access:
  token: {help: Revolve's own API token.}
hosts: ["{{ params.s3_url }}", "{{ params.url }}"]
keys: {username: id, usableAfter: 1m, refusedAfter: 2m}
auth: {bearer: "{{ access.token }}"}
errors:
  - when: status >= 400 and text | capture('<Code>(.*?)</Code>') in ['AccessDenied', 'NoSuchBucket']
    class: rejected
    message: the key cannot list `{{ params.bucket }}`; check `bucket`, `jurisdiction`, and the token's policies and address filter
  # 6003 means that the value does not have the form of a token.
  - {when: "body.errors[0].code == 6003 or (status == 403 and 'Invalid access token' in text)", class: wrong-credential}
  - {when: status == 403 and body, class: rejected, message: "check `account_id` and `token_owner`, and allow Revolve's token to write API tokens"}

list:
  requests:
    - &owner
      set: {owner: "'accounts/' ~ params.account_id if params.token_owner == 'account' else 'user'"}
    - url: "{{ params.url }}/{{ owner | path }}/tokens"
      query: {per_page: 50, page: "{{ page }}"}
      # Some lists repeat their last page for ever.
      paging: {items: "body.result or []", more: "body.result and page < body.result_info.total_pages | default(page + 1)"}
  items: items
  where: item.name in [account, account ~ ' (revolve)']
  marked: item.name != account
  id: item.id
  expires: item.expires_on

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
  secrets: {password: body.result.value | sha256}
  expires: body.result.expires_on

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

probe:
  requests:
    # A key that is limited to some buckets cannot list the buckets.
    - url: "{{ params.s3_url }}/{{ params.bucket }}"
      query: {list-type: 2, max-keys: 1}
      auth: {sigv4: {region: auto, service: s3, accessKeyId: "{{ id }}", secretAccessKey: "{{ password }}"}}
  refused: status in [401, 403] and text | capture('<Code>(.*?)</Code>') in ['Unauthorized', 'SignatureDoesNotMatch']

retire:
  requests:
    - *owner
    - {method: DELETE, url: "{{ params.url }}/{{ owner | path }}/tokens/{{ id }}"}
