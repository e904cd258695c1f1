name: mongodb-atlas-database-user
kind: target
about: The password of a database user in MongoDB Atlas
account: An existing user. To rotate without an outage, name two that have the same roles and clusters, with the strategy `alternating-users`.
rights:
  - A service account or an API key with the role Project Database Access Admin. The check can confirm only that it may read users.
  - Revolve's address in the project's IP access list, because it tests passwords by logging in to the cluster.
notes:
  - A new password applies to all of the user's clusters, but Revolve tests it only at the one that `host` belongs to.
  - Atlas takes seconds to minutes to apply a password. With `single-user`, new connections fail until consumers have received it.
  - Open connections keep their access after a revocation.
  - Build the `mongodb+srv` connection string from `username` and `password`. The field `url` names one server, and does not enable TLS.
  - This recipe needs the full build.
tested: {against: description, source: "the OpenAPI document of the Atlas Administration API, with logins at a real MongoDB 8.3"}

params:
  project_id: {help: The id of the project., pattern: "[0-9a-f]{24}"}
  client_id: {help: "The client id of Revolve's own service account, or the public part of its API key."}
  host: {help: "A server from the cluster's standard connection string, such as `shop-shard-00-00.ab1cd.mongodb.net`. The `mongodb+srv` name does not work."}
  port: {help: That server's port., default: "27017", pattern: "[0-9]{1,5}"}
  endpoints: {help: "The other servers of that connection string, as comma-separated `host` or `host:port`. Routers of a sharded cluster are tested only if they are listed.", optional: true}
  url: {help: Atlas's URL., default: "https://cloud.mongodb.com"}
access:
  client_secret: {help: "The secret of Revolve's own service account, or the private part of its API key."}
hosts: ["{{ params.url }}"]
headers: {Accept: application/vnd.atlas.2023-01-01+json}
keys: {origin: generated, usableAfter: 3m, refusedAfter: 3m}
auth:
  - when: params.client_id is startingwith('mdb_sa_id_')
    oauth2:
      url: "{{ params.url }}/api/oauth/token"
      headers: {Accept: application/json}
      auth: {basic: {username: "{{ params.client_id }}", password: "{{ access.client_secret }}"}}
      form: {grant_type: client_credentials}
  - digest: {username: "{{ params.client_id }}", password: "{{ access.client_secret }}"}
errors:
  - {when: status == 403 and 'ACCESS_LIST' in text, class: rejected, message: add Revolve's address to the API access list of `client_id`}
  - {when: body.errorCode == 'USER_UNAUTHORIZED', class: rejected, message: give `client_id` the role Project Database Access Admin}
  - {when: status == 404, class: rejected, message: the project has no such user with a password; check `project_id` and `usernames`}

check:
  requests:
    - &user
      url: "{{ params.url }}/api/atlas/v2/groups/{{ params.project_id }}/databaseUsers/admin/{{ account }}"
    - when: body.deleteAfterDate
      fail: Atlas will delete this temporary user on {{ body.deleteAfterDate | date }}; make it permanent

install:
  requests:
    - *user
    # According to the API's description, `roles` is required, and omitting `scopes` grants access to every cluster.
    - &update
      <<: *user
      method: PATCH
      headers: {Content-Type: application/vnd.atlas.2023-01-01+json}
      json: &fields
        groupId: "{{ params.project_id }}"
        databaseName: admin
        username: "{{ account }}"
        roles: "{{ body.roles }}"
        scopes: "{{ body.scopes | default(none) }}"
        password: "{{ password }}"

describe:
  requests: [*user]
  rights: {roles: body.roles, scopes: body.scopes}

probe:
  via:
    kind: mongodb
    # The kind requires `admin_user`, but does not log in with it here.
    params: {host: "{{ params.host }}", port: "{{ params.port }}", endpoints: "{{ params.endpoints }}", admin_user: unused}

retire:
  requests:
    - *user
    - {<<: *update, json: {<<: *fields, password: "{{ random }}"}}
