name: gitlab-ci-variable
kind: store
about: CI/CD variables of a GitLab project or group
path: The key of the variable, such as `DB_PASSWORD`.
pathPattern: "[A-Za-z0-9_]{1,255}"
formats: [value]
takesEffect: >-
  Jobs that start after the write get the new value. A running job keeps the old one, so choose an overlap that is longer than your
  longest job.
rights:
  - An access token with the scope `api`, of a Maintainer of the project or an Owner of the group.
notes:
  - An existing variable keeps its type, protection and masking. Revolve turns off the expansion of `$` in its value.
  - GitLab masks only values of at least 8 characters without spaces or line breaks. For others, such as key files, turn `masked` off.
  - Each write is read back, so hidden variables are not supported. A later change by someone else is not detected.
tested: {against: sdk, source: "the community's `python-gitlab`, and GitLab's API documentation"}

params:
  url: {help: The URL of GitLab., default: "https://gitlab.com"}
  owner: {help: "The id or full path of the project or group, such as `acme/shop`."}
  owner_type: {help: What `owner` names., choices: [project, group], default: project}
  environment_scope: {help: The environments that receive the variables., default: "*"}
  protected: {help: Whether only protected branches and tags receive a new variable., choices: ["true", "false"], default: "true"}
  masked: {help: Whether a new variable is masked in job logs., choices: ["true", "false"], default: "true"}
  variable_type: {help: The type of a new variable., choices: [env_var, file], default: env_var}
access:
  token: {help: "A personal, project or group access token."}
hosts: ["{{ params.url }}"]
auth: {headers: {PRIVATE-TOKEN: "{{ access.token }}"}}

read:
  requests:
    - &variable
      url: "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}/variables/{{ path }}"
      query: {"filter[environment_scope]": "{{ params.environment_scope }}"}
      errors:
        - when: body.message in ['404 Project Not Found', '404 Group Not Found']
          class: rejected
          message: "{{ params.owner_type }} `{{ params.owner }}` was not found; check `owner`, and that the token's user is a member"
    - {when: body.hidden, fail: "variable `{{ path }}` is hidden, so Revolve cannot confirm a write; name a variable that is only masked"}
  value: body.value or ''

check:
  requests:
    - url: &self "{{ params.url }}/api/v4/personal_access_tokens/self"
    - {when: "'api' not in body.scopes", fail: the token cannot write variables; use one with the scope `api`}
    - <<: *variable
      when: exists
    - when: value and (body.masked if exists else params.masked == 'true') and not value | capture('^\\S{8,}$')
      fail: GitLab cannot mask the value of `{{ path }}`; create that variable without masking, or turn `masked` off

ownExpiry:
  requests:
    - url: *self
  expires: body.expires_at

write:
  requests:
    - <<: *variable
      when: exists
      method: PUT
      json: {value: "{{ value }}", raw: true}
    - when: not exists
      url: "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}/variables"
      json:
        key: "{{ path }}"
        value: "{{ value }}"
        raw: true
        environment_scope: "{{ params.environment_scope }}"
        protected: "{{ params.protected == 'true' }}"
        masked: "{{ params.masked == 'true' }}"
        variable_type: "{{ params.variable_type }}"
      errors: [{when: status == 400 and 'already been taken' in text, class: retryable}]

delete:
  requests:
    - <<: *variable
      method: DELETE
