name: databricks-client-secret
kind: target
about: OAuth secrets of a Databricks service principal
account: The service principal's client id, which Databricks also calls its application id.
accountPattern: "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
rights:
  - A separate service principal that is a workspace admin or, with `account_id`, an account admin. Its secret needs the scope `all-apis`.
notes:
  - Secrets have no names, so Revolve manages all of the service principal's. Adopt the one in use, and delete any other.
  - Consumers receive `CLIENT_ID/SECRET_ID` as the username, so configure their client id separately.
  - Secrets expire after at most 730 days. Databricks does not report their last use.
  - Revolve does not revoke access tokens, which last an hour, or personal access tokens that were created with them.
  - For a secret that Microsoft Entra issued, use `entra-client-secret`.
tested: {against: sdk, source: "Databricks's SDK for Python; the errors of a sign-in follow public reports"}

params:
  url: {help: "The workspace's URL or, with `account_id`, that of the account console, such as `https://accounts.cloud.databricks.com`."}
  account_id: {help: The id of the Databricks account. Omit it for a workspace., optional: true, pattern: "[0-9a-f-]{36}"}
  client_id: {help: The client id of Revolve's own service principal., pattern: "[0-9a-f-]{36}"}
  scopes:
    help: The scopes of new secrets, separated by commas, such as `sql` or `all-apis`. By default they are inherited.
    right: params.scopes | split(',') | map('trim') | list
access:
  client_secret: {help: An OAuth secret of Revolve's own service principal.}
hosts: ["{{ params.url }}"]
keys: {pattern: 'dose[0-9a-f]{32}', max: 5, defaultLifetime: 730d, minLifetime: 1d, maxLifetime: 730d, usableAfter: 1m, refusedAfter: 1m}
auth:
  oauth2: &request_token
    url: "{{ params.url }}/{{ ('oidc/accounts/' ~ params.account_id if params.account_id else 'oidc') | path }}/v1/token"
    auth: {basic: {username: "{{ params.client_id }}", password: "{{ access.client_secret }}"}}
    form: {grant_type: client_credentials, scope: all-apis}
errors:
  - {when: status == 403 and 'IP ACL' in text, class: rejected, message: add Revolve's address to the IP access list}
  - when: body.error == 'access_denied' and 'not assigned to the client' in text
    class: rejected
    message: give Revolve a secret with the scope `all-apis`
  - {when: body.error_code == 'PERMISSION_DENIED', class: rejected, message: make `client_id` an admin of the workspace or account}

list:
  requests:
    - &not_own
      when: account == params.client_id
      fail: Revolve signs in as this service principal; use a separate one for its access
    - &find
      url: "{{ params.url }}/api/2.0/{{ ('accounts/' ~ params.account_id if params.account_id else 'preview') | path }}/scim/v2/ServicePrincipals"
      query: {filter: 'applicationId eq "{{ account }}"'}
      set:
        principal: body.Resources | default([]) | first | default(none)
        owner: "'accounts/' ~ params.account_id if params.account_id else 'accounts'"
    - &exists
      when: principal.applicationId != account
      fail: the workspace or account has no service principal with this client id
    # The list of one service principal has no pages.
    - &list
      url: &secrets "{{ params.url }}/api/2.0/{{ owner | path }}/servicePrincipals/{{ principal.id }}/credentials/secrets"
      set: {listed: "body.secrets | default([])"}
  items: listed
  id: item.id
  expires: item.expire_time

issue:
  requests:
    - *not_own
    - *find
    - *exists
    - url: *secrets
      json: {lifetime: "{{ lifetime }}s", scopes: "{{ none if rights.scopes == ['all-apis'] else rights.scopes }}"}
  id: body.id
  secrets: {password: body.secret}
  expires: body.expire_time

describe:
  requests:
    - *find
    - *exists
    - *list
    - set: {key: "listed | selectattr('id', 'eq', id) | first | default(none)"}
  where: key
  rights:
    scopes: key.scopes or ['all-apis']

ownExpiry:
  requests:
    - {<<: *find, query: {filter: 'applicationId eq "{{ params.client_id }}"'}}
    - *list
  # Databricks does not document `secret_hash`, so Revolve cannot tell which of several secrets is its own.
  expires: listed[0].expire_time if listed | length == 1

probe:
  requests:
    # Scopes belong to a secret, so an error about them shows that Databricks has recognized it.
    - <<: *request_token
      auth: {basic: {username: "{{ account }}", password: "{{ password }}"}}
      success: body.access_token or (body.error == 'access_denied' and 'not assigned to the client' in text)
  refused: body.error == 'invalid_client'

retire:
  requests:
    - *not_own
    - *find
    - *exists
    - method: DELETE
      url: "{{ params.url }}/api/2.0/{{ owner | path }}/servicePrincipals/{{ principal.id }}/credentials/secrets/{{ id }}"
