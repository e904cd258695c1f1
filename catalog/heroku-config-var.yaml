name: heroku-config-var
kind: store
about: Config vars of a Heroku app
path: The name of the config var, such as `DB_PASSWORD`.
pathPattern: "[A-Za-z_][A-Za-z0-9_]*"
formats: [value, bundle]
takesEffect: >-
  Each write creates a release, and Heroku restarts the dynos once the app's release command, if any, has succeeded. Running one-off
  dynos keep the old value, and with Preboot the old web dynos run for a few more minutes.
rights:
  - An API token with the scope `write-protected` or `global`, of a user with the permission Deploy or Operate for the app.
notes:
  - >-
    If the user name or key id changes too, put it in one variable with the password, as a URL or a bundle. Separate variables are
    separate releases, so the app and its release command would first run with a pair that does not match.
  - >-
    Revolve waits until the current release has the value. It cannot prove that the dynos have restarted, detect a later change by
    someone else, or restore the value that the variable had before the first rotation.
  - "`heroku rollback` brings back the config vars of the earlier release, including a value that no longer works."
  - Revolve refuses a variable that belongs to an add-on, such as the `DATABASE_URL` of Heroku Postgres.
tested: {against: description, source: Heroku's JSON schema of the Platform API}

params:
  app: {help: The name of the app., pattern: "[a-z][a-z0-9-]{2,29}"}
  url: {help: The API endpoint., default: "https://api.heroku.com"}
access:
  token: {help: "An API token, such as one from `heroku authorizations:create`."}
hosts: ["{{ params.url }}"]
headers: {Accept: application/vnd.heroku+json; version=3}
auth: {bearer: "{{ access.token }}"}

check:
  requests:
    - when: value == username
      fail: >-
        `{{ path }}` would hold only the user name, and the app would restart with the password of another; put both into one variable,
        or set `{{ path }}` yourself if it never changes
    # A trial write could restart the app. A user who may read config vars may also write them, if the token's scope allows it.
    - url: &config "{{ params.url }}/apps/{{ params.app }}/config-vars"
    - when: headers['oauth-scope'] and not headers['oauth-scope'] | capture('global|write-protected')
      fail: the token cannot write config vars; use one with the scope `write-protected`
    - url: "{{ params.url }}/apps/{{ params.app }}/addons"
      set:
        owned: body | selectattr('app.name', 'eq', params.app) | map(attribute='config_vars') | map('join', ' ') | join(' ') | split | list
    - url: "{{ params.url }}/apps/{{ params.app }}/addon-attachments"
    - when: path in owned or path | capture('^(.+)_URL$') in body | map(attribute='name') | list
      fail: the config var `{{ path }}` belongs to an add-on; name another

# There is no `read`, because it would not show a pending or failed release, and a rollback would then leave its value in place.
write:
  requests:
    - &releases
      url: "{{ params.url }}/apps/{{ params.app }}/releases"
      headers: {Range: "version ..; order=desc, max=100"}
      set:
        latest: body[0]
        deployed: body | selectattr('current') | first
    - &wait
      when: latest.status == 'pending'
      class: retryable
      fail: release v{{ latest.version }} is pending; waiting for its release command
    # A retry must not run a failed release command again.
    - url: "{{ params.url }}/apps/{{ params.app }}/releases/{{ latest.version }}/config-vars"
    - when: body[path] != value
      method: PATCH
      url: *config
      json: {"{{ path }}": "{{ value }}"}
    - *releases
    - *wait
    - url: "{{ params.url }}/apps/{{ params.app }}/releases/{{ deployed.version }}/config-vars"
    - when: body[path] != value
      class: retryable
      fail: >-
        release v{{ latest.version }} has {{ latest.status }}, and the app does not have the value of `{{ path }}`;
        see `heroku releases:output`, and release again
