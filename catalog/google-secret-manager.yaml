name: google-secret-manager
kind: store
about: Secrets in Google Cloud Secret Manager
path: The id of the secret, such as `orders-db`.
pathPattern: "[A-Za-z0-9_-]{1,255}"
formats: [bundle, value]
rights:
  - The roles `roles/secretmanager.secretAccessor` and `roles/secretmanager.secretVersionAdder` on the secret.
  - For a secret that does not exist yet, those roles and the permission `secretmanager.secrets.create` on the project.
notes:
  - Each write adds a version, and consumers read `latest`. Older versions stay enabled, and Google bills them, until you destroy them.
  - A missing secret is created with automatic replication. Create it yourself to choose locations or a key. Regional secrets are not supported.
  - The check before a rotation proves the permission to write only if the secret already has a version.
  - The service has no conditional write. A change that another client makes between Revolve's read and its write is lost.
tested: {against: description, source: "Google's Discovery document for Secret Manager v1, and `google-auth` for the sign-in"}

params:
  project: {help: The id or number of the project.}
  url: {help: The endpoint of the Secret Manager API., default: "https://secretmanager.googleapis.com"}
  token_url: {help: Google's token endpoint., default: "https://oauth2.googleapis.com/token"}
access:
  key_file: {help: The contents of a JSON key file of Revolve's own service account.}
hosts: ["{{ params.url }}", "{{ params.token_url }}"]
auth:
  oauth2:
    url: "{{ params.token_url }}"
    form:
      grant_type: urn:ietf:params:oauth:grant-type:jwt-bearer
      assertion: >-
        {% set key = access.key_file | fromjson %}{{ jwt(
        {'iss': key.client_email, 'aud': params.token_url, 'iat': now, 'exp': now + 300,
        'scope': 'https://www.googleapis.com/auth/cloud-platform'}, key.private_key, {'kid': key.private_key_id}) }}

check:
  requests:
    - when: exists
      url: "{{ params.url }}/v1/projects/{{ params.project }}/secrets/{{ path }}:testIamPermissions"
      json: {permissions: [secretmanager.versions.add]}
    - when: exists and not body.permissions
      fail: grant `roles/secretmanager.secretVersionAdder` on secret `{{ path }}` to Revolve's service account

read:
  requests:
    - url: &latest "{{ params.url }}/v1/projects/{{ params.project }}/secrets/{{ path }}/versions/latest:access"
      errors:
        - when: body.error.status == 'FAILED_PRECONDITION'
          class: rejected
          message: "the latest version cannot be read; enable it, or add a version: {{ body.error.message }}"
  value: body.payload.data | b64decode
  revision: body.name

# A secret can exist without a version, so only a failed write shows that it must be created.
write:
  requests:
    - &add_version
      url: "{{ params.url }}/v1/projects/{{ params.project }}/secrets/{{ path }}:addVersion"
      json: {payload: {data: "{{ value | b64encode }}"}}
      success: status in [200, 404]
    - when: status == 404
      name: created
      url: "{{ params.url }}/v1/projects/{{ params.project }}/secrets"
      query: {secretId: "{{ path }}"}
      json: {replication: {automatic: {}}}
      success: status in [200, 409]
    - <<: *add_version
      when: created
      success: status == 200
    # `latest` can lag behind. Reading the previous version back would cause a second write.
    - set: {added: body.name | split('/') | last | int}
    - url: *latest
      success: status in [200, 404]
      until: status == 200 and body.name | split('/') | last | int >= added
