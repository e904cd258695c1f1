name: entra-client-secret
kind: target
about: Client secrets of a Microsoft Entra application
account: The application (client) id of the app registration.
accountPattern: "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
rights:
  - The Microsoft Graph application permission `Application.ReadWrite.OwnedBy` and ownership of the application, or `Application.ReadWrite.All`.
  - With `last_use`, also `AuditLog.Read.All`.
notes:
  - Revolve manages the secrets whose description is `secret_name`, and an adopted one. It leaves the application's other secrets alone.
  - Certificates, and secrets that belong to the service principal, are not covered.
  - Consumers receive `CLIENT_ID/SECRET_ID` as the username. They must sign in with the client id alone.
  - Access tokens that were issued for a secret stay valid until they expire.
  - The probe requests a token in this tenant, so the application needs a service principal here. It needs no permissions.
  - Entra replicates changes gradually. A probe shows only what the server that it reached accepts.
  - The last use comes from a beta report of the global cloud, which can lag behind. It is read only for secrets with `secret_name`.
tested: {against: sdk, source: "Microsoft's Graph SDK for Python; the beta report follows its documentation"}

params:
  url: {help: The Microsoft Graph endpoint of the cloud., default: "https://graph.microsoft.com"}
  secret_name: {help: The description that marks Revolve's secrets., default: Managed by Revolve}
  max_lifetime: {help: The longest lifetime that the tenant's policy allows for a secret., default: 730d, pattern: "[1-9][0-9]*d"}
  last_use: {help: Whether to read when each secret was last used., choices: ["true", "false"], default: "false"}
  tenant_id: {help: The id of the Entra tenant.}
  client_id: {help: The application (client) id with which Revolve signs in.}
  login_url: {help: The sign-in endpoint of the cloud., default: "https://login.microsoftonline.com"}
access:
  client_secret: {help: A client secret of Revolve's own application.}
hosts: ["{{ params.login_url }}", "{{ params.url }}"]
keys: {rights: account, pattern: '[A-Za-z0-9_.~-]{3}[78]Q~[A-Za-z0-9_.~-]{31,34}', usableAfter: 10m, refusedAfter: 10m, defaultLifetime: 180d}
auth:
  oauth2:
    url: "{{ params.login_url }}/{{ params.tenant_id }}/oauth2/v2.0/token"
    form:
      grant_type: client_credentials
      client_id: "{{ params.client_id }}"
      client_secret: "{{ access.client_secret }}"
      scope: "{{ params.url }}/.default"
errors:
  - when: body.error.code == 'Authorization_RequestDenied'
    class: rejected
    message: grant Revolve's application `Application.ReadWrite.OwnedBy` with admin consent, and make it an owner of the application
  - {when: body.error.code == 'Directory_ConcurrencyViolation', class: retryable}

issue:
  requests:
    - &not_own_application
      when: account == params.client_id | lower
      fail: Revolve signs in as this application; use a separate application for its access
    - &application
      name: application
      url: "{{ params.url }}/v1.0/applications(appId='{{ account }}')"
      query: {$select: "id,passwordCredentials"}
    - url: "{{ params.url }}/v1.0/applications/{{ application.body.id }}/addPassword"
      json:
        passwordCredential:
          displayName: "{{ params.secret_name }}"
          endDateTime: "{{ [expires, now + params.max_lifetime | seconds] | min | rfc3339 }}"
  id: body.keyId
  secrets: {password: body.secretText}
  expires: body.endDateTime

list:
  requests:
    - *not_own_application
    - *application
    - when: params.last_use == 'true'
      url: "{{ params.url }}/beta/reports/appCredentialSignInActivities"
      query: {$filter: "appId eq '{{ account }}'"}
      paging: {items: body.value, next: "body['@odata.nextLink']"}
      errors: [{when: status == 403, class: rejected, message: "cannot read the sign-in report; grant `AuditLog.Read.All`, or turn `last_use` off"}]
      set: {usage: items}
  items: application.body.passwordCredentials
  where: item.displayName == params.secret_name
  marked: item.displayName == params.secret_name
  id: item.keyId
  expires: item.endDateTime
  lastUsed: ((usage or []) | selectattr('keyId', 'eq', item.keyId) | first).signInActivity.lastSignInDateTime

ownExpiry:
  requests:
    - url: "{{ params.url }}/v1.0/applications(appId='{{ params.client_id }}')"
      query: {$select: passwordCredentials}
      success: status in [200, 404]
  expires: (body.passwordCredentials or []) | selectattr('hint', 'eq', access.client_secret[:3]) | map(attribute='endDateTime') | max

identify:
  requests:
    - *not_own_application
    - <<: *application
      # Entra reveals only the first three characters of a secret.
      set:
        matches: body.passwordCredentials | selectattr('keyId' if id else 'hint', 'eq', id or password[:3]) | list
    - when: matches | length > 1
      fail: several secrets of the application start like the adopted one; remove the others, or rotate without adopting
  id: matches[0].keyId if matches else none
  expires: matches[0].endDateTime

probe:
  requests:
    - url: "{{ params.login_url }}/{{ params.tenant_id }}/oauth2/v2.0/token"
      form:
        grant_type: client_credentials
        client_id: "{{ account }}"
        client_secret: "{{ password }}"
        scope: "{{ params.url }}/.default"
  # A wrong or an expired secret. Other errors, such as a Conditional Access block, say nothing about the secret.
  refused: body.error_codes[0] in [7000215, 7000222]

retire:
  requests:
    - *application
    - url: "{{ params.url }}/v1.0/applications/{{ application.body.id }}/removePassword"
      json: {keyId: "{{ id }}"}
      success: status == 204 or (status == 400 and 'No password credential found' in text)
