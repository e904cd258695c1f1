name: confluent-api-key
kind: target
about: API keys for a Kafka cluster in Confluent Cloud, or for its management API
account: The key's display name. Revolve manages the keys that have exactly this name, owner and cluster.
rights:
  - A Cloud API key whose owner can manage the keys of `owner_id` for the cluster, such as an OrganizationAdmin.
notes:
  - Consumers receive the key as the username, and its secret as the password. Permissions belong to the owner, so they stay the same.
  - The probe uses the cluster's REST endpoint. For a private cluster, run a worker in its network.
  - Keys for Schema Registry are not covered.
  - Revolve cannot close open Kafka connections. The keys do not expire, and the API does not report their last use.
tested: {against: description, source: Confluent's OpenAPI documents; the meanings of a 403 follow its Terraform provider}

params:
  owner_id: {help: "The service account or user that owns the keys, such as `sa-abc123`."}
  cluster_id: {help: "The Kafka cluster, such as `lkc-abc123`. Omit it for Cloud API keys.", optional: true, pattern: lkc-\w+}
  environment_id: {help: "The cluster's environment, such as `env-abc123`.", optional: true}
  url: {help: The management API's URL., default: "https://api.confluent.cloud"}
  cluster_url: {help: The cluster's REST endpoint. Required with `cluster_id`., default: "{{ params.url }}"}
  api_key: {help: The id of Revolve's own Cloud API key.}
access:
  api_secret: {help: The secret of Revolve's own Cloud API key., idParam: api_key}
hosts: ["{{ params.cluster_url }}", "{{ params.url }}"]
keys: {rights: account, pattern: 'cflt[A-Za-z0-9+/]{60}', username: id, usableAfter: 20m, refusedAfter: 10m}
auth: {basic: {username: "{{ params.api_key }}", password: "{{ access.api_secret }}"}}
errors:
  - {when: status == 403 and 'invalid API key' in text, class: wrong-credential}
  - {when: status == 403, class: rejected, message: "check `owner_id` and `cluster_id`, and allow Revolve's key to manage their API keys"}
  - {when: status == 402, class: rejected, message: the quota of API keys is used up; delete one or raise the quota}

check:
  requests:
    # The management API would refuse a working cluster key.
    - &has_cluster_settings
      when: params.cluster_id and (params.cluster_url == params.url or not params.environment_id)
      fail: with `cluster_id`, also set `cluster_url` and `environment_id`
    - &search
      url: "{{ params.url }}/iam/v2/api-keys"
      query: {spec.owner: "{{ params.owner_id }}", spec.resource: "{{ params.cluster_id }}", page_size: 100}
      paging: {items: body.data, next: body.metadata.next}
    # A new key can be tested only if the cluster responds.
    - when: params.cluster_id
      url: "{{ params.cluster_url }}/kafka/v3/clusters/{{ params.cluster_id }}/topics"
      auth: {}
      success: status in [200, 401]

issue:
  requests:
    - url: "{{ params.url }}/iam/v2/api-keys"
      json:
        spec:
          display_name: "{{ account }}"
          description: Managed by Revolve
          owner: {id: "{{ params.owner_id }}"}
          resource: "{{ params.cluster_id and dict(id=params.cluster_id, environment=params.environment_id) }}"
  id: body.id
  secrets: {password: body.spec.secret}

list:
  requests:
    - *has_cluster_settings
    - *search
  items: items
  where: item.spec.display_name == account and (item.spec.resource.id or 'cloud') | lower == (params.cluster_id or 'cloud')
  marked: item.spec.description == 'Managed by Revolve' if 'description' in item.spec else none
  id: item.id

ownKey:
  requests: []
  id: params.api_key

probe:
  requests:
    - *has_cluster_settings
    # Both lists show only what the key may see, so they need no role.
    - when: params.cluster_id
      url: "{{ params.cluster_url }}/kafka/v3/clusters/{{ params.cluster_id }}/topics"
      auth: &key {basic: {username: "{{ id }}", password: "{{ password }}"}}
    - when: not params.cluster_id
      url: "{{ params.url }}/org/v2/environments"
      query: {page_size: 1}
      auth: *key
  refused: status == 401 or (status == 403 and 'invalid API key' in text)

retire:
  requests:
    # Confluent also responds with 403 for a key that does not exist.
    - url: "{{ params.url }}/iam/v2/api-keys/{{ id }}"
      success: status in [200, 404] or (status == 403 and 'invalid API key' not in text)
    - {when: status == 200, method: DELETE, url: "{{ params.url }}/iam/v2/api-keys/{{ id }}"}
    - <<: *search
      when: status == 403
      set: {remaining: "items | selectattr('id', 'eq', id) | list"}
    - when: remaining
      class: retryable
      fail: the key is still listed, but reading it got HTTP 403; allow Revolve's key to manage it
