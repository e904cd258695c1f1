name: etcd-user
kind: target
about: Passwords of etcd users
account: The name of an existing user that has a password.
rights:
  - A separate user with the role `root`.
notes:
  - Revolve uses the JSON gateway (`--enable-grpc-gateway`), and cannot present a client certificate.
  - >-
    When any password changes, etcd can reject the requests in flight of all users, and rejects all earlier tokens with `--auth-token jwt`.
    Clients must sign in again and retry on "revision of auth store is old", as the Go client does in 3.4.23, but not in 3.4.16.
  - While the member at `url` is down, nothing is rotated or revoked. Give the address of a load balancer if you have one.
  - A new password invalidates the user's tokens, but watches that are already open continue.
tested: {against: server, source: etcd 3.4 and 3.5}

params:
  url: {help: "The client URL of a member, such as `https://etcd.example.com:2379`."}
  admin_user: {help: The name of Revolve's user.}
access:
  password: {help: The password of Revolve's user.}
hosts: ["{{ params.url }}"]
keys: {origin: generated}
auth:
  login:
    url: &authenticate "{{ params.url }}/v3/auth/authenticate"
    json: {name: "{{ params.admin_user }}", password: "{{ access.password }}"}
  token: body.token
  headers: {Authorization: "{{ token }}"}
errors:
  # This class makes Revolve sign in again.
  - {when: "text | capture('revision (of auth store|in header) is old')", class: wrong-credential}
  - {when: "'authentication is not enabled' in text", class: rejected, message: "etcd's authentication is turned off; run `etcdctl auth enable`"}
  - {when: "'etcdserver: permission denied' in text", class: rejected, message: "Revolve's user needs the role `root`"}
  - {when: "'user name not found' in text", class: rejected, message: "etcd has no user `{{ account }}`; create it"}
  - {when: "'no password user' in text", class: rejected, message: "the user was created with `--no-password`; recreate it with a password"}
  - {when: status == 404, class: rejected, message: "there is no JSON gateway at `url`; set `enable-grpc-gateway`"}

check:
  requests:
    - &protect_own_user
      when: account == params.admin_user
      fail: "`{{ account }}` is Revolve's own user; give the target another `admin_user`"
    - &user {url: "{{ params.url }}/v3/auth/user/get", json: {name: "{{ account }}"}}

describe:
  requests: [*user]
  rights: {roles: "body.roles or []"}

install:
  requests:
    - *protect_own_user
    - url: &change "{{ params.url }}/v3/auth/user/changepw"
      json: {name: "{{ account }}", password: "{{ password }}"}

probe:
  requests:
    - url: *authenticate
      json: {name: "{{ account }}", password: "{{ password }}"}
      success: body.token
  refused: "'invalid user ID or password' in text"

retire:
  requests:
    - *protect_own_user
    - url: *change
      json: {name: "{{ account }}", password: "{{ random }}"}
      success: status == 200 or 'user name not found' in text
