name: influxdb-user
kind: target
about: Passwords of InfluxDB 1.x users
account: The name of an existing user, without a colon.
accountPattern: '[^:\r\n]+'
rights:
  - A separate user with `ALL PRIVILEGES`.
notes:
  - The tokens of InfluxDB 2 and 3 are not covered, and the roles of InfluxDB Enterprise are not compared.
tested: {against: server, source: InfluxDB 1.6}

params:
  url: {help: "The URL of the HTTP API, such as `https://influxdb.example.com:8086`."}
  admin_user: {help: The name of Revolve's user., pattern: "[^:]+"}
access:
  password: {help: The password of Revolve's user.}
hosts: ["{{ params.url }}"]
keys: {origin: generated}
auth: {basic: {username: "{{ params.admin_user }}", password: "{{ access.password }}"}}
errors:
  - {when: status == 403 and 'requires admin privilege' in text, class: rejected, message: "Revolve's user needs `ALL PRIVILEGES`"}
  # A statement that fails still has the status 200.
  - {when: "body.results[0].error == 'user not found'", class: rejected, message: "InfluxDB has no user `{{ account }}`; create it"}
  - {when: "body.results[0].error", class: rejected, message: "{{ body.results[0].error }}"}

check:
  requests:
    - &protect_own_user
      when: account == params.admin_user
      fail: "`{{ account }}` is Revolve's own user; give the target another `admin_user`"
    - &grants
      url: &query "{{ params.url }}/query"
      form:
        q: SHOW GRANTS FOR {{ account | quote('"') }}
      name: grants
    - url: *query
      form: {q: SHOW DATABASES}
      auth: {}
      success: status == 401
      errors: [{when: status == 200, class: rejected, message: "InfluxDB's authentication is turned off; set `auth-enabled`"}]

describe:
  requests:
    - *grants
    - {url: *query, form: {q: SHOW USERS}}
  rights:
    admin: "[account, true] in body.results[0].series[0]['values']"
    # A revoked grant stays in the list.
    grants: >-
      (grants.body.results[0].series[0]['values'] or []) | rejectattr('1', 'eq', 'NO PRIVILEGES') | map('reverse') | map('join', ' ON ') | list

install:
  requests:
    - *protect_own_user
    - url: *query
      form:
        q: SET PASSWORD FOR {{ account | quote('"') }} = {{ password | quote("'") }}

probe:
  requests:
    # This statement needs no privilege.
    - url: *query
      form: {q: SHOW DATABASES}
      auth: {basic: {username: "{{ account }}", password: "{{ password }}"}}
      success: body.results
  refused: status == 401 and body.error == 'authorization failed'

retire:
  requests:
    - *protect_own_user
    - url: *query
      form:
        q: SET PASSWORD FOR {{ account | quote('"') }} = {{ random | quote("'") }}
      success: body.results and (body.results[0].error or 'user not found') == 'user not found'
