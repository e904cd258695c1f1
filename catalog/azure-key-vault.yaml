name: azure-key-vault
kind: store
about: Secrets in Azure Key Vault
path: The name of the secret, such as `orders-db`.
pathPattern: "[A-Za-z0-9-]{1,127}"
formats: [bundle, value]
rights:
  - The role Key Vault Secrets Officer, or an access policy with the secret permissions Get and Set.
notes:
  - Each write adds a version with the tags, the content type and the lifetime of the previous one. Older versions stay readable.
  - The check before a rotation proves the permission to write only if the secret exists. It sends an update that changes nothing.
  - The service has no conditional write. A change that another client makes between Revolve's read and its write is lost.
  - Revolve never deletes a secret, because the name of a deleted secret stays reserved until it is purged.
tested: {against: sdk, source: Microsoft's `azure-keyvault-secrets` for Python}

params:
  url: {help: "The URL of the vault, such as `https://acme.vault.azure.net`."}
  audience: {help: The Key Vault resource of the cloud., default: "https://vault.azure.net"}
  lifetime:
    help: How long new versions are valid, such as `90d`. Set it if a policy demands an expiry date that the secret does not have yet.
    optional: true
    pattern: "[1-9][0-9]*[dh]"
  tenant_id: {help: The id of the Entra tenant.}
  client_id: {help: The application (client) id with which Revolve signs in.}
  login_url: {help: The sign-in endpoint of the cloud., default: "https://login.microsoftonline.com"}
access:
  client_secret: {help: A client secret of Revolve's own application.}
hosts: ["{{ params.url }}", "{{ params.login_url }}"]
auth:
  oauth2:
    url: "{{ params.login_url }}/{{ params.tenant_id }}/oauth2/v2.0/token"
    form:
      grant_type: client_credentials
      client_id: "{{ params.client_id }}"
      client_secret: "{{ access.client_secret }}"
      scope: "{{ params.audience }}/.default"
errors:
  - when: body.error.innererror.code == 'ForbiddenByGovernancePolicy'
    class: rejected
    message: "a policy of the vault refuses the secret; if it demands an expiry date, set `lifetime`: {{ body.error.message }}"
  - when: body.error.innererror.code == 'ObjectIsDeletedButRecoverable'
    class: rejected
    message: a deleted secret has this name; recover or purge it

read:
  requests:
    - &secret {url: "{{ params.url }}/secrets/{{ path }}/", query: {api-version: "7.4"}}
  value: body.value
  revision: body.id

check:
  requests:
    - when: exists
      method: PATCH
      url: "{{ params.url }}/secrets/{{ path }}/{{ revision | split('/') | last }}"
      query: {api-version: "7.4"}
      json: {}
      success: status not in [401, 403, 408, 429, 500, 502, 503, 504]

write:
  requests:
    - <<: *secret
      when: exists
      set:
        tags: body.tags | default(none)
        content_type: body.contentType | default(none)
        # Whole hours keep the lifetime from shrinking by the margin below.
        kept: (body.attributes.exp - body.attributes.created + 3599) // 3600 * 3600 if 'exp' in body.attributes else none
    - set: {lifetime: "params.lifetime | seconds if params.lifetime else kept if kept and kept > 0 else none"}
    - <<: *secret
      method: PUT
      url: "{{ params.url }}/secrets/{{ path }}"
      json:
        value: "{{ value }}"
        tags: "{{ tags }}"
        contentType: "{{ content_type }}"
        # A policy's limit must hold even if Revolve's clock is ahead.
        attributes: "{{ dict(exp=now + lifetime - 300) if lifetime else none }}"
