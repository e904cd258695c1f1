name: gitlab-access-token
kind: target
about: Access tokens of a GitLab project or group
account: The name of the tokens.
rights:
  - A personal access token with the scope `api`, of a Maintainer of the project or an Owner of the group. Its role must be at least that of the tokens.
notes:
  - Every active token with exactly this name counts as the credential's. Tokens with other names are left alone.
  - GitLab creates a bot user for each token, so permissions that were given to the previous bot user do not carry over.
  - GitLab updates the last use of a token at most every ten minutes.
  - For a personal access token, use `gitlab-self-rotating-token`. Deploy tokens and those of service accounts are not covered.
tested: {against: sdk, source: "the community's `python-gitlab`, and the source of GitLab's API"}

params:
  url: {help: The URL of GitLab., default: "https://gitlab.com"}
  owner: {help: "The id or full path of the project or group, such as `acme/shop`."}
  owner_type: {help: What `owner` names., choices: [project, group], default: project}
  scopes:
    help: The scopes of new tokens, separated by commas, such as `read_repository,read_registry`. By default they are inherited.
    pattern: "[a-z0-9_]+(, ?[a-z0-9_]+)*"
    right: params.scopes | split(',') | map('trim') | list
  role:
    help: The role of new tokens. By default it is inherited, and a first token is a reporter.
    choices: [guest, planner, reporter, developer, maintainer, owner]
    optional: true
    right: params.role
  max_lifetime: {help: The longest lifetime that the instance allows for a token., default: 365d, pattern: "[1-9][0-9]*d"}
access:
  token: {help: A personal access token.}
hosts: ["{{ params.url }}"]
keys: {defaultLifetime: 365d, lastUseDelay: 10m}
auth: {headers: {PRIVATE-TOKEN: "{{ access.token }}"}}
errors:
  - when: status == 401
    class: wrong-credential
    message: GitLab refused the token; check that it is active, and that its user may manage the {{ params.owner_type }}'s access tokens

issue:
  requests:
    - url: &tokens "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}/access_tokens"
      json:
        name: "{{ account }}"
        description: Rotated by Revolve
        scopes: "{{ rights.scopes }}"
        access_level: "{{ dict(guest=10, planner=15, reporter=20, developer=30, maintainer=40, owner=50)[rights.role or 'reporter'] or rights.role }}"
        # A token expires when this day begins, so the time is rounded up.
        expires_at: "{{ [expires + 86400, now + params.max_lifetime | seconds] | min | date }}"
  id: body.id
  secrets: {password: body.token}
  expires: body.expires_at

list:
  requests:
    # The `Link` header has GitLab's external URL, which can differ from `url`.
    - url: *tokens
      query: {state: active, per_page: 100, page: "{{ page }}"}
      paging: {items: body, more: "headers['x-next-page']"}
  items: items
  where: item.name == account and item.active
  # Older releases of GitLab store no description.
  marked: item.description == 'Rotated by Revolve' if 'description' in item else none
  active: item.active
  id: item.id
  expires: item.expires_at
  lastUsed: item.last_used_at

describe:
  requests:
    - {url: "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}", name: owner}
    - when: id
      url: &token "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}/access_tokens/{{ id }}"
  rights:
    stable_account_id: owner.body.id
    scopes: body.scopes
    role: >-
      {10: 'guest', 15: 'planner', 20: 'reporter', 30: 'developer', 40: 'maintainer', 50: 'owner'}[body.access_level] or body.access_level
      if id

ownKey:
  requests:
    - url: &self "{{ params.url }}/api/v4/personal_access_tokens/self"
  id: body.id

ownExpiry:
  requests:
    - url: *self
  expires: body.expires_at

identify:
  requests:
    # This request counts as a use of the token, so it is sent only while the id is unknown.
    - when: id is none
      url: *self
      auth: {headers: {PRIVATE-TOKEN: "{{ password }}"}}
      errors: [{when: status == 401, class: rejected, message: GitLab refuses the adopted token; adopt an active one}]
    - url: "{{ params.url }}/api/v4/{{ params.owner_type }}s/{{ params.owner }}/access_tokens/{{ id or body.id }}"
      errors: [{when: status == 404 and id is none, class: rejected, message: "the token does not belong to `{{ params.owner }}`; check `owner`"}]
  id: body.id
  expires: body.expires_at

probe:
  requests:
    # A token of any scope may read itself.
    - {url: *self, headers: {PRIVATE-TOKEN: "{{ password }}"}}

retire:
  requests:
    - {url: *token, name: found}
    # After a restore of GitLab, another token can have this id, even the replacement. One with another name is an adopted
    # token only if the value works.
    - when: password and not body.revoked and body.name != account
      url: *self
      auth: {headers: {PRIVATE-TOKEN: "{{ password }}"}}
      success: status in [200, 401, 403]
    - when: not found.body.revoked and status != 401 and not (survivor and survivor.id == id)
      method: DELETE
      url: *token
