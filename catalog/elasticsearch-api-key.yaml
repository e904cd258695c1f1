name: elasticsearch-api-key
kind: target
about: API keys of an Elasticsearch cluster
account: The key's name. Revolve manages the keys of `admin_user` and `adopt_from` that have exactly this name.
accountPattern: "[^_/*][^/*]*"
rights:
  - The cluster privilege `manage_own_api_key`, or `manage_api_key` with `adopt_from`.
  - Every privilege that the keys have, because a key cannot exceed the user who creates it. The check tests this.
notes:
  - "The password is the encoded key, for `Authorization: ApiKey`. For Beats and Logstash, join the username and the field `api_key` with `:`."
  - Revolve must sign in as a user, because a key that another API key creates has no privileges.
  - With a schedule, new keys expire. Revolve reads the expiry. The API does not report the last use.
  - Limits that a key has from the roles of its owner, such as a document filter, are not compared.
  - Cross-cluster keys are not covered. For OpenSearch, use `opensearch-user`.
tested: {against: server, source: Elasticsearch 8.15}

params:
  url: {help: The cluster's URL.}
  admin_user: {help: The user that Revolve signs in as. It owns the new keys.}
  role_descriptors:
    help: The privileges of new keys, as a JSON object of roles by name. By default they are inherited.
    right: params.role_descriptors | fromjson
  adopt_from: {help: "The user that owns an adopted key, if that is not `admin_user`.", optional: true}
access:
  password: {help: The password of `admin_user`.}
hosts: ["{{ params.url }}"]
keys: {username: id}
auth: {basic: {username: "{{ params.admin_user }}", password: "{{ access.password }}"}}
errors:
  - {when: status == 403, class: rejected, message: "grant `admin_user` the privilege `manage_own_api_key`, or `manage_api_key` with `adopt_from`"}

check:
  requests:
    - &has_roles
      when: not rights.role_descriptors
      fail: name a role in `role_descriptors`; without one, a key gets all privileges of `admin_user`
    - each: rights.role_descriptors | items | map('last') | list
      url: "{{ params.url }}/_security/user/_has_privileges"
      json:
        cluster: "{{ item.cluster | default(none) }}"
        index: "{{ item.indices | default(item.index) | default([]) | without(['*.field_security', '*.query']) }}"
        application: "{{ item.applications | default(none) }}"
      success: status == 200 or 'at least one privilege' in text
      errors:
        - when: status == 200 and not body.has_all_requested
          class: rejected
          message: >-
            a key cannot exceed its creator, so grant `{{ params.admin_user }}` the privileges that are `false` here:
            {{ dict(cluster=body.cluster, index=body.index, application=body.application) | tojson }}
    - &search
      url: "{{ params.url }}/_security/api_key"
      query: {name: "{{ account }}", owner: "{{ 'false' if params.adopt_from else 'true' }}"}
      set:
        managed: >-
          body.api_keys | rejectattr('invalidated') | selectattr('name', 'eq', account)
          | selectattr('username', 'in', [params.admin_user, params.adopt_from]) | list

issue:
  requests:
    - *has_roles
    - url: "{{ params.url }}/_security/api_key"
      # The key must be listed at once if this response is lost.
      query: {refresh: "true"}
      json:
        name: "{{ account }}"
        metadata: {rotated_by: revolve}
        role_descriptors: "{{ rights.role_descriptors }}"
        expiration: "{{ lifetime ~ 's' if lifetime else none }}"
  id: body.id
  secrets: {password: body.encoded, api_key: body.api_key}
  expires: body.expiration

list:
  requests: [*search]
  items: managed
  where: not item.expiration or item.expiration > now * 1000
  marked: item.metadata.rotated_by == 'revolve'
  id: item.id
  expires: item.expiration

identify:
  requests:
    - *search
    - set: {matches: "managed | selectattr('id', 'eq', password | b64decode | split(':') | first) | list"}
    - when: not id and not matches
      fail: the value is not the key `{{ account }}`; put the key's name in `usernames`, and its owner in `adopt_from`
  id: matches[0].id
  expires: matches[0].expiration

describe:
  requests:
    - url: "{{ params.url }}/_security/api_key"
      query: {id: "{{ id }}", owner: "{{ 'false' if params.adopt_from else 'true' }}"}
  where: body.api_keys
  rights:
    role_descriptors: body.api_keys[0].role_descriptors | default(none) | without(['*.transient_metadata'])

probe:
  requests:
    - url: "{{ params.url }}/_security/_authenticate"
      headers: {Authorization: "ApiKey {{ password }}"}
  # With anonymous access, a request can succeed without the key.
  refused: status == 401 or body.authentication_type == 'anonymous'

retire:
  requests:
    - method: DELETE
      url: "{{ params.url }}/_security/api_key"
      json: {ids: ["{{ id }}"], owner: "{{ not params.adopt_from }}"}
      errors:
        - {when: body.error_count, class: retryable, message: "the key was not invalidated: {{ body.error_details[0].reason }}"}
