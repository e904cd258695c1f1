name: opensearch-user
kind: target
about: The password of an internal user of OpenSearch's security plugin
account: The name of an existing internal user.
accountPattern: "[^:/]+"
rights:
  - A role that is listed in `plugins.security.restapi.roles_enabled`, such as `security_rest_api_access`.
notes:
  - >-
    A user has one password, so use `alternating-users` with two users that have the same roles and attributes. They do not share a private
    tenant, or the index that the role `own_index` grants.
  - Reserved and hidden users cannot be rotated. In the demo configuration, `admin` and `kibanaserver` are reserved.
  - Uploading `internal_users.yml` with `securityadmin.sh` brings back the passwords in that file.
  - >-
    Revolve's tests of old passwords count as failed logins for `auth_failure_listeners`, so add its addresses to `ignore_hosts`. A user who
    is blocked by name gets the same response as a wrong password.
  - OpenSearch 3.7 is reported to refuse valid logins for a moment after any change to a user, so applications should retry.
tested: {against: server, source: OpenSearch 2.19}

params:
  url: {help: The cluster's URL.}
  admin_user: {help: The user that Revolve signs in as.}
access:
  password: {help: The password of `admin_user`.}
hosts: ["{{ params.url }}"]
keys: {origin: generated}
auth: {basic: {username: "{{ params.admin_user }}", password: "{{ access.password }}"}}
errors:
  - when: status == 403 and 'any role privileged' in text
    class: rejected
    message: give `{{ params.admin_user }}` a role that is listed in `plugins.security.restapi.roles_enabled`
  - when: status == 400 and 'no handler found' in text
    class: rejected
    message: the security plugin is not installed, or is disabled

check:
  requests:
    - &not_own
      when: account == params.admin_user
      fail: "`{{ account }}` is the user that Revolve signs in as; rotate it through a target with another `admin_user`"
    - &read_user
      url: &user "{{ params.url }}/_plugins/_security/api/internalusers/{{ account }}"
      set: {user: "body[account]"}
    - when: user.reserved or user.static
      fail: the user is reserved, so only `securityadmin.sh` can change its password
    - url: "{{ params.url }}/_plugins/_security/api/permissionsinfo"
    - when: "'PATCH' in body.disabled_endpoints.INTERNALUSERS | default([])"
      fail: "`plugins.security.restapi.endpoints_disabled` must allow `PATCH` on `INTERNALUSERS`"
    # OpenSearch validates the user's own list of roles with every change, even of the password alone.
    - each: user.opendistro_security_roles
      url: "{{ params.url }}/_plugins/_security/api/roles/{{ item }}"
      errors:
        - &missing_role
          when: status == 404 and body.message | default('') is startingwith('role ')
          class: rejected
          message: "the password cannot change until the missing role is removed from the user: {{ body.message }}"
    - each: user.opendistro_security_roles
      url: "{{ params.url }}/_plugins/_security/api/rolesmapping/{{ item }}"
      success: status in [200, 404]
      errors:
        - when: body[item].reserved
          class: rejected
          message: the password cannot change while the user lists the role `{{ item }}`, whose mapping is reserved

# PUT would drop the roles and attributes that the request leaves out.
install:
  requests:
    - *not_own
    - &set_password
      method: PATCH
      url: *user
      json: [{op: add, path: /password, value: "{{ password }}"}]
      errors:
        - *missing_role
        - when: status == 400 and body.reason
          class: rejected
          message: "{{ body.reason }}; set the target's `secrets.alphabet` and `secrets.length` to meet the cluster's password rules"

# Only a login shows all of a user's roles, because a mapping can be hidden, or match names by a pattern.
describe:
  requests:
    - *read_user
    - {url: "{{ params.url }}/_plugins/_security/api/roles", name: definitions}
    - when: password
      <<: &log_in
        url: &authinfo "{{ params.url }}/_plugins/_security/authinfo"
        auth: {basic: {username: "{{ account }}", password: "{{ password }}"}}
        success: status in [200, 401]
  where: password and status == 200
  rights:
    roles: body.roles
    backend_roles: body.backend_roles
    attributes: user.attributes
    # A role can insert the user's name into an index pattern or a document filter. By default, every user has `own_index`.
    user_name_in_roles: >-
      account if definitions.body | without(['own_index']) | items | selectattr('0', 'in', body.roles) | map('last') | list | tojson
      | capture('[$][{]user[._]name[}]') else ''

probe:
  requests:
    # A blocked address gets 401 for every password, including Revolve's own.
    - {url: *authinfo, admin: true}
    - *log_in
    - when: body.user_name != account
      fail: OpenSearch ignored the password, and treated the request as one from `{{ body.user_name }}`

retire:
  requests:
    - *not_own
    - <<: *set_password
      json: [{op: add, path: /password, value: "{{ random }}"}]
