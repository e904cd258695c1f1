name: keycloak-client-secret
kind: target
about: The secret of an OpenID Connect client in Keycloak
account: The client ID, such as `orders`.
rights:
  - A client for Revolve with service account roles turned on, and the role `manage-clients` of `realm-management`.
notes:
  - >-
    A client has two secrets only if Keycloak runs with `--features=client-secret-rotation`, and a client policy applies the executor
    `secret-rotation` to it. Otherwise an overlapping rotation fails and leaves the secret as it is; use `alternating-users` with two clients.
  - >-
    Raise the executor's "Secret expiration" above the schedule's interval plus `overlapMax` plus 30 days, or the rotation fails. Revolve
    does not track that expiry, so do not pause rotations for longer. It sets the expiry of the previous secret itself.
  - Adopt a secret that is in use. Otherwise the first rotation replaces it at once.
  - Keycloak has no conditional update, so a change that an administrator saves to the client at the same moment can be lost.
  - Access tokens that were issued before a revocation stay valid until they expire. Keycloak does not report when a secret was last used.
tested: {against: server, source: Keycloak 26.7}

params:
  url: {help: "The URL of Keycloak, without `/realms`."}
  realm: {help: The realm of the clients whose secrets are rotated.}
  client_id: {help: The client that Revolve signs in as.}
  login_realm: {help: The realm of that client., default: "{{ params.realm }}"}
access:
  client_secret: {help: The secret of Revolve's client.}
hosts: ["{{ params.url }}"]
# Keycloak can generate secrets too, but repeating that request after a lost response would discard the secret in use.
keys: {rights: account, origin: generated, max: 2}
auth:
  oauth2:
    url: "{{ params.url }}/realms/{{ params.login_realm }}/protocol/openid-connect/token"
    form: {grant_type: client_credentials, client_id: "{{ params.client_id }}", client_secret: "{{ access.client_secret }}"}
errors:
  - when: status == 403 and '403 Forbidden' in text
    class: rejected
    message: &lacks_role the service account of `{{ params.client_id }}` needs the role `manage-clients` in the realm `{{ params.realm }}`

check:
  requests:
    - &not_own
      when: account == params.client_id and params.realm == params.login_realm
      fail: "`{{ account }}` is the client that Revolve signs in as; rotate it through a target with another client"
    - &find
      url: "{{ params.url }}/admin/realms/{{ params.realm }}/clients"
      query: {clientId: "{{ account }}"}
      set: {client: "body[0] if body else none"}
    - &exists
      when: not client
      fail: the realm `{{ params.realm }}` has no client `{{ account }}`; give its client ID, not its UUID
    - &may_manage {when: client and not client.access.configure, fail: *lacks_role}
    - when: client.publicClient or client.protocol == 'saml' or client.clientAuthenticatorType != 'client-secret'
      fail: the client `{{ account }}` has no secret; turn on client authentication with "Client Id and Secret"

# An update sends the whole client, because Keycloak turns off some settings that are left out. An empty attribute is removed.
install:
  requests:
    - *not_own
    - *find
    - *exists
    - set:
        overlaps: current and current.password != password and current.password in [client.secret, client.attributes['client.secret.rotated'] | default('')]
    # Without the policy, Keycloak silently drops a second secret. This update keeps the secrets, and shows whether the policy applies:
    # if it does, it sets a new expiry.
    - method: PUT
      url: &client "{{ params.url }}/admin/realms/{{ params.realm }}/clients/{{ client.id }}"
      json: "{{ dict(client, secret=none, attributes=dict(client.attributes, **{'client.secret.expiration.time': ''})) }}"
    - url: *client
      set: {client: body, expiry: "body.attributes['client.secret.expiration.time'] | default(0) | int"}
    - when: overlaps and not expiry
      fail: >-
        the client `{{ account }}` cannot have two secrets; start Keycloak with `--features=client-secret-rotation`, and add a client policy
        with the executor `secret-rotation`
    - when: expiry and expires and expiry < expires
      fail: >-
        the secret would expire on {{ expiry | date }}, but must be valid until {{ expires | date }} in case the next rotation is late;
        raise "Secret expiration" in the client policy
    - when: client.secret != password
      method: PUT
      url: *client
      json: >-
        {{ dict(client, secret=password, attributes=dict(client.attributes, **{
          'client.secret.creation.time': now | string,
          'client.secret.rotated': current.password if overlaps else '',
          'client.secret.rotated.creation.time': now | string if overlaps else '',
          'client.secret.rotated.expiration.time': expiry | string if overlaps else ''})) }}

probe:
  requests:
    # A client can be limited to one way of sending its secret. One without a service account gets no token, but Keycloak checks its
    # secret first.
    - url: &token "{{ params.url }}/realms/{{ params.realm }}/protocol/openid-connect/token"
      form: {grant_type: client_credentials, client_id: "{{ account }}", client_secret: "{{ password }}"}
      success: status == 200 or 'not enabled to retrieve service account' in text or 'client_secret_basic' in text
    - when: status != 200 and 'client_secret_basic' in text
      url: *token
      auth: {basic: {username: "{{ account | urlencode }}", password: "{{ password | urlencode }}"}}
      form: {grant_type: client_credentials}
      success: status == 200 or 'not enabled to retrieve service account' in text
  # Keycloak 19 and older use the second text.
  refused: status in [400, 401] and ('Invalid client credentials' in text or 'Invalid client secret' in text)

retire:
  requests:
    - *not_own
    - *find
    - *may_manage
    - when: client
      set: {second: "client.attributes['client.secret.rotated'] | default('')"}
    # A client always has a main secret. The surviving one takes its place, or else one that is discarded.
    - when: client and client.secret == password
      method: PUT
      url: *client
      json: >-
        {{ dict(client, secret=second if survivor and survivor.password == second else random, attributes=dict(client.attributes, **{
          'client.secret.rotated': '', 'client.secret.rotated.creation.time': '', 'client.secret.rotated.expiration.time': ''})) }}
    - when: second and second == password
      method: DELETE
      url: "{{ params.url }}/admin/realms/{{ params.realm }}/clients/{{ client.id }}/client-secret/rotated"
