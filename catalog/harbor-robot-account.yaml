name: harbor-robot-account
kind: target
about: The secret of a robot account in Harbor
account: >-
  The robot's full name, such as `robot$shop+ci`. To rotate without an outage, name two robots that have the same permissions, with the
  strategy `alternating-users`.
accountPattern: '[^:\s]+'
rights:
  - A user who is a Project Admin of `project` or, for system robots, a system administrator. A robot cannot change another robot's secret.
notes:
  - If Harbor signs its users in with OIDC, only `admin` has a password. A CLI secret does not work for this API.
  - A new secret does not extend the robot's expiry. The check reports the date; extend it in Harbor, for both robots of a pair.
  - Registry tokens stay valid until they expire, by default for 30 minutes. Robots that a leaked robot has created are not removed.
tested: {against: description, source: "the Swagger document of Harbor 2.16; logins and permissions follow its source code"}

params:
  url: {help: "Harbor's URL, without `/api`."}
  username: {help: The user that Revolve signs in as.}
  project: {help: The name of the project that the robots belong to. Omit it for system robots., optional: true}
access:
  password: {help: The password of Revolve's user.}
hosts: ["{{ params.url }}"]
# Harbor can generate secrets too, but a lost response would leave the robot with an unknown one.
keys: {origin: generated}
auth: {basic: {username: "{{ params.username }}", password: "{{ access.password }}"}}
errors:
  - when: body.errors[0].code == 'FORBIDDEN'
    class: rejected
    message: &lacks_role "`{{ params.username }}` must be a Project Admin of `project` or, for system robots, a system administrator"

check:
  requests:
    - name: user
      url: "{{ params.url }}/api/v2.0/users/current"
      errors:
        - {when: status == 412, class: rejected, message: a robot cannot change the secrets of robots; set `username` to a user}
    - &project
      when: params.project
      name: project
      url: "{{ params.url }}/api/v2.0/projects/{{ params.project }}"
      # Otherwise a name that consists of digits is taken for an id.
      headers: {X-Is-Resource-Name: "true"}
    # Lower roles can list the robots too.
    - when: not (user.body.sysadmin_flag or user.body.admin_role_in_auth or project.body.current_user_role_id == 1)
      fail: *lacks_role
    # Harbor's filter for names does not know the prefix, which is configurable.
    - &find
      url: "{{ params.url }}/api/v2.0/robots"
      query:
        q: "{{ 'Level=project,ProjectID=' ~ project.body.project_id if project else 'Level=system' }}"
        page: "{{ page }}"
        page_size: 100
      paging: {items: "body or []", more: links.next}
      set: {robot: "items | selectattr('name', 'eq', account) | first | default(none)"}
    - &exists
      when: not robot
      fail: the robot does not exist; give its full name with the prefix, and set `project` unless it is a system robot
    - {when: not robot.editable, fail: the token of a legacy robot cannot be replaced; create a new robot}
    - {when: robot.disable, fail: the robot is deactivated; activate it}
    - when: robot.expires_at != -1 and robot.expires_at <= now
      fail: the robot expired on {{ robot.expires_at | date }}; extend it in Harbor
    # A failure would also block the replacement of a leaked secret.
    - when: robot.expires_at != -1
      notice: "`{{ account }}` expires on {{ robot.expires_at | date }}, and a rotation does not extend that"

install:
  requests:
    - *project
    - *find
    - *exists
    - &set_secret
      method: PATCH
      url: "{{ params.url }}/api/v2.0/robots/{{ robot.id }}"
      json: {secret: "{{ password }}"}

describe:
  requests: [*project, *find]
  where: robot
  rights:
    # Some clients omit the effect, which means `allow`.
    permissions: robot.permissions if '"deny"' in robot.permissions | tojson else robot.permissions | without(['*.access.*.effect'])

probe:
  requests:
    # Much of the API treats a wrong secret as an anonymous request. This endpoint needs a login, but no permission.
    - url: "{{ params.url }}/v2/"
      auth: {basic: {username: "{{ account }}", password: "{{ password }}"}}
  refused: status == 401 and body.errors[0].code == 'UNAUTHORIZED'

retire:
  requests:
    - *project
    - *find
    - {<<: *set_secret, when: robot, json: {secret: "{{ random }}"}}
