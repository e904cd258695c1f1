name: vercel-environment-variable
kind: store
about: Environment variables of a Vercel project
path: The name of the variable, such as `DB_PASSWORD`.
pathPattern: "[A-Za-z_][A-Za-z0-9_]{0,255}"
formats: [value, bundle]
takesEffect: >-
  Only deployments that are built after the write get the new value, so you must redeploy. Earlier deployments keep the old one, also
  when you roll back to them.
needsDeployment: true
rights:
  - An access token for the project's team, of an Owner, a Member or a Project Administrator.
notes:
  - >-
    A sensitive variable cannot be read. Revolve cannot prove what deployments receive, detect a change by someone else, or restore the
    value that the variable had before the first rotation.
  - An existing variable keeps its type. A new one is sensitive, unless it applies to `development`.
  - Revolve refuses a variable that also applies to environments outside `environments`, or that belongs to an integration.
  - Overrides for a Git branch, variables of custom environments and the team's shared variables are not written.
  - The check before a rotation tests that the token can see the variables, but not that it may change them.
tested: {against: sdk, source: Vercel's `@vercel/sdk` for TypeScript}

params:
  project: {help: The name or id of the project.}
  team_id: {help: The id of the team that owns the project (`team_…`)., pattern: "[A-Za-z0-9_]+"}
  environments:
    help: Which of `production`, `preview` and `development` receive the value, separated by commas.
    default: production
    pattern: "(production|preview|development)(,(production|preview|development))*"
  url: {help: The API endpoint., default: "https://api.vercel.com"}
access:
  token: {help: An access token.}
hosts: ["{{ params.url }}"]
auth: {bearer: "{{ access.token }}"}
errors:
  - {when: body.error.invalidToken, class: wrong-credential, message: the token is invalid or has expired}
  - {when: "body.error.code in ['envs_ongoing_update', 'ENV_CONFLICT', 'ENV_ALREADY_EXISTS']", class: retryable}
  # A variable that was not created can be reported with status 201.
  - {when: body.failed, class: retryable, message: "the variable was not created: {{ body.failed[0].error.message }}"}
  - when: status in [403, 404]
    class: rejected
    message: "check `project`, `team_id` and the token's scope: {{ body.error.message }}"

check:
  requests:
    # One name can have several variables, each for its own list of environments.
    - &find
      url: &variables "{{ params.url }}/v10/projects/{{ params.project }}/env"
      query: &team {teamId: "{{ params.team_id }}"}
      set:
        wanted: params.environments | split(',') | unique | list
        named: body.envs | selectattr('key', 'eq', path) | rejectattr('gitBranch') | selectattr('target') | list
        matches: named | selectattr('target.0', 'in', wanted) | list
        covered: matches | map(attribute='target') | map('join', ' ') | join(' ') | split | list
        taken: named | map(attribute='target') | map('join', ' ') | join(' ') | split | select('in', wanted) | list
        missing: wanted | reject('in', taken) | list
    - &refuse_hidden
      when: body.hiddenProductionEnvCount and 'production' in wanted
      fail: the token's user cannot see production variables; use the token of an Owner, a Member or a Project Administrator
    - &refuse_shared
      when: covered != taken or matches | selectattr('customEnvironmentIds') | list
      fail: the variable `{{ path }}` also applies to other environments; split it at Vercel, or list them all in `environments`
    - &refuse_integration
      when: matches | selectattr('configurationId') | list
      fail: the variable `{{ path }}` belongs to an integration, which can overwrite it; name another

ownExpiry:
  requests:
    - {url: "{{ params.url }}/v5/user/tokens/current", success: "status in [200, 404]"}
  expires: body.token.expiresAt

write:
  requests:
    - *find
    - *refuse_hidden
    - *refuse_shared
    - *refuse_integration
    - each: matches
      method: PATCH
      url: "{{ params.url }}/v9/projects/{{ params.project }}/env/{{ item.id }}"
      query: *team
      json: {value: "{{ value }}"}
    - when: missing
      url: *variables
      query: *team
      json:
        key: "{{ path }}"
        value: "{{ value }}"
        target: "{{ missing }}"
        type: "{{ 'encrypted' if 'development' in missing else 'sensitive' }}"
