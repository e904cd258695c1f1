name: gitlab-self-rotating-token
kind: target
about: A GitLab access token that rotates itself, without an administrator
account: The name of the token.
rights:
  - Revolve needs no access of its own. The token needs the scope `self_rotate` or `api`.
notes:
  - Adopt the first token with `adoptPassword`. Its successors keep its name and scopes.
  - With `accessFor`, it can rotate the token that Revolve uses at a `gitlab-access-token` target.
  - GitLab revokes the previous token at once, so there is no overlap and no rollback.
  - >-
    If the response to a rotation is lost, the new token cannot be recovered. Create another token in GitLab and adopt it. The same applies
    when the token expires, or when another client rotates it.
  - The last use is not read, because the request that reads it is itself a use.
tested: {against: sdk, source: "the community's `python-gitlab`, and the source of GitLab's API"}

params:
  url: {help: The URL of GitLab., default: "https://gitlab.com"}
  owner: {help: The id or full path of the token's project or group. Omit it for a personal access token., optional: true}
  owner_type: {help: What `owner` names., choices: [project, group], default: project}
  max_lifetime: {help: The longest lifetime that the instance allows for a token., default: 365d, pattern: "[1-9][0-9]*d"}
hosts: ["{{ params.url }}"]
keys: {rights: target, rotatesItself: true, replacesInPlace: true, defaultLifetime: 365d}

issue:
  requests:
    - &rotate
      when: not params.owner
      url: "{{ params.url }}/api/v4/personal_access_tokens/self/rotate"
      headers: {PRIVATE-TOKEN: "{{ current.password }}"}
      # A token expires when this day begins, so the time is rounded up.
      json: {expires_at: "{{ [expires + 86400, now + params.max_lifetime | seconds] | min | date }}"}
      errors:
        - {when: status == 401, class: wrong-credential, message: GitLab refuses the current token; create a new one and adopt it}
    - <<: *rotate
      when: params.owner
      url: "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}/access_tokens/self/rotate"
  id: body.id
  secrets: {password: body.token}
  expires: body.expires_at

identify:
  requests:
    - &self
      url: "{{ params.url }}/api/v4/personal_access_tokens/self"
      headers: {PRIVATE-TOKEN: "{{ password }}"}
    - when: "'self_rotate' not in body.scopes and 'api' not in body.scopes"
      fail: the token cannot rotate itself; adopt one with the scope `self_rotate` or `api`
  id: body.id
  expires: body.expires_at

probe:
  requests: [*self]

retire:
  requests:
    - <<: *self
      method: DELETE
      success: status in [204, 401]
