name: acme-key
kind: target
about: Keys of a service that only the tests run
account: The name of the project.
rights: [A token that may manage keys.]
notes: [Keys expire.]
tested: {against: mock, source: the tests}
params:
  url: {help: The URL of the service.}
access:
  key_file: {help: A key file in JSON.}
hosts: ["{{ params.url }}"]
auth: {bearer: "{{ (access.key_file | fromjson).token }}"}
issue:
  requests:
    - {method: POST, url: "{{ params.url }}/{{ account }}/keys"}
  id: body.id
  secrets: {password: body.key}
list:
  requests:
    - url: "{{ params.url }}/{{ account }}/keys"
  items: body
  id: item.id
  expires: item.expires
  lastUsed: item.used
probe:
  requests:
    - {url: "{{ params.url }}/me", auth: {bearer: "{{ password }}"}}
retire:
  requests:
    - {method: DELETE, url: "{{ params.url }}/{{ account }}/keys/{{ id }}"}
