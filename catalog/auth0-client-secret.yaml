name: auth0-client-secret
kind: target
about: The client secret of an Auth0 application
account: The application's client id. To rotate without an outage, name two equivalent applications with the strategy `alternating-users`.
rights:
  - A machine-to-machine application with the Management API scopes `read:client_keys` and `update:client_keys`.
notes:
  - An application has one secret. Rotating ends the previous one at once, and an abort cannot bring it back.
  - The probe revokes a refresh token that does not exist. That works for any grant type, and requests no token for the application.
  - Tokens that were issued for a secret stay valid. Secrets do not expire, and the API does not report their last use.
tested: {against: sdk, source: Auth0's SDK for Python; the probe's responses follow its documentation}

params:
  url: {help: "The tenant's URL, such as `https://example.eu.auth0.com`."}
  client_id: {help: The client id with which Revolve signs in.}
  audience: {help: The identifier of the Management API. Set it if `url` is a custom domain., default: "{{ params.url | trim('/') }}/api/v2/"}
access:
  client_secret: {help: The client secret of Revolve's own application.}
hosts: ["{{ params.url }}"]
keys: {rights: account, replacesInPlace: true, username: account, usableAfter: 1m, refusedAfter: 1m}
auth:
  oauth2:
    url: "{{ params.url }}/oauth/token"
    json:
      grant_type: client_credentials
      client_id: "{{ params.client_id }}"
      client_secret: "{{ access.client_secret }}"
      audience: "{{ params.audience }}"
errors:
  - when: body.errorCode == 'insufficient_scope'
    class: rejected
    message: grant Revolve's application the scopes `read:client_keys` and `update:client_keys`

check:
  requests:
    - &not_own_application
      when: account == params.client_id
      fail: Revolve signs in as this application; use a separate application for its access
    - &application
      name: application
      url: "{{ params.url }}/api/v2/clients/{{ account }}"
      query: {fields: "client_secret,token_endpoint_auth_method"}
    - when: body.token_endpoint_auth_method in ['none', none]
      fail: the application does not authenticate with a client secret; change its authentication method
    - &can_read_secret
      when: not body.client_secret
      fail: cannot read the application's secret; grant Revolve's application the scope `read:client_keys`

issue:
  requests:
    - *not_own_application
    - &rotate
      method: POST
      url: "{{ params.url }}/api/v2/clients/{{ account }}/rotate-secret"
  secrets: {password: body.client_secret}

probe:
  requests:
    - {<<: *application, admin: true, query: {fields: token_endpoint_auth_method}}
    - when: application.body.token_endpoint_auth_method == 'client_secret_basic'
      url: "{{ params.url }}/oauth/revoke"
      auth: {basic: {username: "{{ account }}", password: "{{ password }}"}}
      json: {token: revolve-probe, client_id: "{{ account }}"}
    - when: application.body.token_endpoint_auth_method != 'client_secret_basic'
      url: "{{ params.url }}/oauth/revoke"
      json: {token: revolve-probe, client_id: "{{ account }}", client_secret: "{{ password }}"}

retire:
  requests:
    - *not_own_application
    - *application
    - *can_read_secret
    # A late repetition must not end a newer value.
    - {<<: *rotate, when: password is none or password == body.client_secret}
