name: github-dependabot-secret
kind: store
about: Dependabot secrets of a GitHub repository or organization
path: The name of the secret in upper case, such as `REGISTRY_TOKEN`.
pathPattern: "[A-Z_][A-Z0-9_]*"
formats: [value]
takesEffect: The next Dependabot update, and the next workflow run that Dependabot triggers, get the new value. Running jobs keep the old one.
rights:
  - A fine-grained token or a GitHub App with write access to Dependabot secrets of the repository or organization.
notes:
  - >-
    GitHub never returns a secret's value. Revolve knows only that GitHub accepted the write. It cannot prove what Dependabot receives,
    or restore the value that the secret had before the first rotation. It detects a change by someone else only during an overlap or just after a revocation,
    from the time of the secret's last update.
  - Workflow runs that Dependabot does not trigger read Actions secrets. Add a `github-actions-secret` store for those.
  - An organization's secret must exist already. Revolve keeps its visibility and its list of repositories.
tested: {against: description, source: "GitHub's OpenAPI description, and libsodium for the encryption"}

params:
  owner: {help: The organization or user., pattern: "[A-Za-z0-9_-]+"}
  repository: {help: The name of the repository. Omit it for secrets of the organization., optional: true, pattern: '[\w.-]*\w[\w.-]*'}
  app_id: {help: The id or client id of the GitHub App., optional: true}
  installation_id: {help: The id of the GitHub App's installation., optional: true, pattern: "[0-9]+"}
  url: {help: "The API endpoint, which is `https://HOST/api/v3` for GitHub Enterprise Server.", default: "https://api.github.com"}
access:
  token: {help: An access token., optional: true}
  private_key: {help: "The PEM key of a GitHub App, instead of `token`.", optional: true}
hosts: ["{{ params.url }}"]
headers: {Accept: application/vnd.github+json, X-GitHub-Api-Version: "2022-11-28"}
auth:
  - {when: access.token, bearer: "{{ access.token }}"}
  - login:
      method: POST
      url: "{{ params.url }}/app/installations/{{ params.installation_id }}/access_tokens"
      auth: {bearer: "{{ jwt({'iss': params.app_id, 'iat': now - 60, 'exp': now + 300}, access.private_key) }}"}
    token: body.token
    expiresIn: body.expires_at | timestamp - now
errors:
  - {when: "status == 403 and (headers['retry-after'] or headers['x-ratelimit-remaining'] == '0')", class: rate-limited}
  - {when: status == 404, class: rejected, message: "not found; check the store's parameters, and that its access covers the repository"}

check:
  requests:
    - when: not access.token and not (access.private_key and params.app_id and params.installation_id)
      fail: give either `token`, or `private_key` with `app_id` and `installation_id`
    - {when: path is startingwith('GITHUB_'), fail: GitHub reserves names that start with `GITHUB_`; choose another}
    - &locate
      set:
        base: >-
          params.url ~ ('/repos/' ~ params.owner ~ '/' ~ params.repository if params.repository else '/orgs/' ~ params.owner)
          ~ '/dependabot'
    - &public_key {name: public_key, url: "{{ base }}/secrets/public-key"}
    - &visibility
      when: not params.repository
      url: "{{ base }}/secrets/{{ path }}"
      errors: [{when: status == 404, class: rejected, message: "create the organization's secret `{{ path }}` first, and choose its repositories"}]
      set: {visibility: body.visibility}
    # Deleting a secret that does not exist needs write access, and changes nothing.
    - method: DELETE
      url: "{{ base }}/secrets/REVOLVE_CHECK_{{ uuid() | replace('-', '') | upper }}"
      success: status in [204, 404]

read:
  requests:
    - *locate
    - url: "{{ base }}/secrets/{{ path }}"
  ageSeconds: ((headers.date or now) | timestamp) - (body.updated_at | timestamp)

write:
  requests:
    - *locate
    - *public_key
    - *visibility
    - when: visibility == 'selected'
      url: "{{ base }}/secrets/{{ path }}/repositories"
      query: {per_page: 100, page: "{{ page }}"}
      paging: {items: body.repositories, more: links.next}
      # Unlike the API for Actions, this one takes the ids as strings.
      set: {repositories: items | map(attribute='id') | map('string') | list}
    - method: PUT
      url: "{{ base }}/secrets/{{ path }}"
      json:
        encrypted_value: "{{ value | sealed_box(public_key.body.key) }}"
        key_id: "{{ public_key.body.key_id }}"
        visibility: "{{ visibility }}"
        selected_repository_ids: "{{ repositories }}"
