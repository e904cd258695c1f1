name: mongodb-atlas-client-secret
kind: target
about: Client secrets of a MongoDB Atlas service account
account: The service account's client id, which starts with `mdb_sa_id_`.
accountPattern: mdb_sa_id_[0-9a-fA-F]{24}
rights:
  - A separate service account or an API key with the role Organization Owner.
notes:
  - These secrets are for the Atlas Administration API. Database users are not covered.
  - Secrets have no names, so Revolve manages all of the account's. Adopt the one in use, and delete any other.
  - Creating a secret makes the previous one expire within seven days, even if the rotation is aborted. Keep the overlap shorter than that.
  - Revolve keeps one or two secrets on the account, so a revocation first creates one that no consumer receives.
  - Consumers receive `CLIENT_ID/SECRET_ID` as the username, so configure their client id separately.
  - Revolve reads the expiry and the last use. It does not revoke access tokens that were issued for a secret.
tested: {against: description, source: "the OpenAPI document of the Atlas Administration API, which does not describe signing in"}

params:
  organization_id: {help: The id of the organization., pattern: "[0-9a-f]{24}"}
  client_id: {help: "The client id of Revolve's own service account, or the public part of its API key."}
  max_lifetime: {help: The longest lifetime that the organization allows for a secret., default: 365d, pattern: "[1-9][0-9]*[dh]"}
  url: {help: Atlas's URL., default: "https://cloud.mongodb.com"}
access:
  client_secret: {help: "The secret of Revolve's own service account, or the private part of its API key."}
hosts: ["{{ params.url }}"]
headers: {Accept: application/vnd.atlas.2024-08-05+json}
keys: {rights: account, pattern: 'mdb_sa_sk_[A-Za-z0-9_-]{40}', max: 2, keepsLast: true, defaultLifetime: 365d, minLifetime: 8h, usableAfter: 1m, refusedAfter: 1m}
auth:
  - when: params.client_id is startingwith('mdb_sa_id_')
    oauth2: &request_token
      url: "{{ params.url }}/api/oauth/token"
      headers: {Accept: application/json}
      auth: {basic: {username: "{{ params.client_id }}", password: "{{ access.client_secret }}"}}
      form: {grant_type: client_credentials}
  - digest: {username: "{{ params.client_id }}", password: "{{ access.client_secret }}"}
errors:
  - {when: status == 403 and 'ACCESS_LIST' in text, class: rejected, message: add Revolve's address to the API access list of `client_id`}
  - {when: body.errorCode == 'USER_UNAUTHORIZED', class: rejected, message: give `client_id` the role Organization Owner}

issue:
  requests:
    - &not_own_account
      when: account | lower == params.client_id | lower
      fail: Revolve signs in as this service account; use a separate one for its access
    - url: "{{ params.url }}/api/atlas/v2/orgs/{{ params.organization_id }}/serviceAccounts/{{ account }}/secrets"
      headers: {Content-Type: application/vnd.atlas.2024-08-05+json}
      json:
        secretExpiresAfterHours: "{{ [lifetime + 3599, params.max_lifetime | seconds] | min // 3600 }}"
  id: body.id
  secrets: {password: body.secret}
  expires: body.expiresAt

list:
  requests:
    - *not_own_account
    - url: "{{ params.url }}/api/atlas/v2/orgs/{{ params.organization_id }}/serviceAccounts/{{ account }}"
  items: body.secrets | default([])
  id: item.id
  expires: item.expiresAt
  lastUsed: item.lastUsedAt

probe:
  requests:
    - <<: *request_token
      auth: {basic: {username: "{{ account }}", password: "{{ password }}"}}
  refused: status == 401 or body.error == 'invalid_client'

retire:
  requests:
    - method: DELETE
      url: "{{ params.url }}/api/atlas/v2/orgs/{{ params.organization_id }}/serviceAccounts/{{ account }}/secrets/{{ id }}"
