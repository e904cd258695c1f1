name: okta-client-secret
kind: target
about: Client secrets of an Okta application
account: The id of the application, which is usually also its client id.
accountPattern: "[0-9A-Za-z]+"
rights:
  - The role Application Administrator for the application.
  - A service application also needs the scope `okta.apps.manage`, and must not require DPoP.
notes:
  - An application has at most two secrets, and Revolve needs both. Adopt the one in use, and delete the other before the first rotation.
  - Okta does not deactivate the only secret, so a revocation first creates one that no consumer receives.
  - The application must authenticate with `client_secret_basic` or `client_secret_post`. It can have any grant types.
  - Consumers receive `APPLICATION/SECRET_ID` as the username, so configure their client id separately.
  - Tokens that were issued for a secret stay valid. Secrets do not expire, and the API does not report their last use.
tested: {against: description, source: Okta's OpenAPI documents for management and OAuth}

params:
  url: {help: "The organization's URL, such as `https://example.okta.com`."}
  client_id: {help: "With `private_key`, the client id of Revolve's service application.", optional: true}
  key_id: {help: "With `private_key`, its `kid`.", optional: true}
access:
  token: {help: An API token. Set this or `private_key`., optional: true}
  private_key: {help: "The RSA key of Revolve's service application, as PEM.", optional: true}
hosts: ["{{ params.url }}"]
headers: {Accept: application/json}
keys: {rights: account, max: 2, keepsLast: true}
auth:
  - when: access.private_key
    oauth2:
      url: "{{ params.url }}/oauth2/v1/token"
      form:
        grant_type: client_credentials
        scope: okta.apps.manage
        client_assertion_type: urn:ietf:params:oauth:client-assertion-type:jwt-bearer
        client_assertion: >-
          {{ jwt(dict(iss=params.client_id, sub=params.client_id, aud=params.url | trim('/') ~ '/oauth2/v1/token', exp=now + 300, jti=uuid()),
          access.private_key, dict(kid=params.key_id) if params.key_id else dict()) }}
  - headers: {Authorization: "SSWS {{ access.token }}"}
errors:
  - {when: body.errorCode == 'E0000006', class: rejected, message: make Revolve's access an Application Administrator of the application}

check:
  requests:
    - when: not access.token and not (access.private_key and params.client_id)
      fail: set `token` in `access`, or `private_key` and the parameter `client_id`
    - &application
      url: "{{ params.url }}/api/v1/apps/{{ account }}"
    - &uses_a_secret
      when: body.credentials.oauthClient.token_endpoint_auth_method not in ['client_secret_basic', 'client_secret_post']
      fail: the application must authenticate with `client_secret_basic` or `client_secret_post`

issue:
  requests:
    - url: "{{ params.url }}/api/v1/apps/{{ account }}/credentials/secrets"
      json: {}
  id: body.id
  secrets: {password: body.client_secret}

list:
  requests:
    - url: "{{ params.url }}/api/v1/apps/{{ account }}/credentials/secrets"
  # Inactive secrets count toward the limit too.
  items: body
  id: item.id

identify:
  requests:
    - url: "{{ params.url }}/api/v1/apps/{{ account }}/credentials/secrets"
      set:
        matches: >-
          body | selectattr('id', 'eq', id) | list if id
          else body if body | length == 1 else body | selectattr('client_secret', 'defined') | selectattr('client_secret', 'eq', password) | list
  id: matches[0].id if matches else none

probe:
  requests:
    - {<<: *application, admin: true}
    - *uses_a_secret
    - set: {client: body.credentials.oauthClient}
    # Introspection authenticates a client of any grant type, and issues no token.
    - when: client.token_endpoint_auth_method == 'client_secret_basic'
      url: "{{ params.url }}/oauth2/v1/introspect"
      auth: {basic: {username: "{{ client.client_id }}", password: "{{ password }}"}}
      form: {token: revolve-probe}
    - when: client.token_endpoint_auth_method == 'client_secret_post'
      url: "{{ params.url }}/oauth2/v1/introspect"
      form: {token: revolve-probe, client_id: "{{ client.client_id }}", client_secret: "{{ password }}"}
  refused: body.error == 'invalid_client'

retire:
  requests:
    - &secret
      url: "{{ params.url }}/api/v1/apps/{{ account }}/credentials/secrets/{{ id }}"
    - when: body.status == 'ACTIVE'
      method: POST
      url: "{{ params.url }}/api/v1/apps/{{ account }}/credentials/secrets/{{ id }}/lifecycle/deactivate"
    - {<<: *secret, method: DELETE}
