name: circleci-context-variable
kind: store
about: Environment variables of a CircleCI context
path: The name of the variable, such as `DB_PASSWORD`.
pathPattern: "[A-Za-z_][A-Za-z0-9_]*"
formats: [value]
takesEffect: >-
  Jobs that start after the write get the new value. A running job keeps the old one, so choose an overlap that is longer than your
  longest job.
rights:
  - A personal API token of a user who may edit the context's variables. Project tokens do not work.
notes:
  - >-
    CircleCI never returns a variable's value. Revolve cannot prove what jobs receive, detect a change by someone else, or restore the
    value that the variable had before the first rotation.
  - CircleCI does not report permissions, so the check before a rotation can miss that the user may only view the context.
tested: {against: sdk, source: CircleCI's `circleci-sdk-go`}

params:
  context_id: {help: "The id of the context, which is in the URL of its settings page.", pattern: "[0-9a-f-]{36}"}
  url: {help: The URL of CircleCI., default: "https://circleci.com"}
access:
  token: {help: A personal API token.}
hosts: ["{{ params.url }}"]
auth: {headers: {Circle-Token: "{{ access.token }}"}}
errors:
  - when: status in [403, 404]
    class: rejected
    message: "check `context_id`, and that the token's user may edit the context: {{ body.message }}"

check:
  requests:
    - url: "{{ params.url }}/api/v2/context/{{ params.context_id }}"
    # Deleting a variable that does not exist changes nothing, and can reveal a missing permission.
    - method: DELETE
      url: "{{ params.url }}/api/v2/context/{{ params.context_id }}/environment-variable/REVOLVE_CHECK_{{ uuid() | replace('-', '') }}"
      success: status not in [401, 403, 408, 429, 500, 502, 503, 504]

write:
  requests:
    - method: PUT
      url: "{{ params.url }}/api/v2/context/{{ params.context_id }}/environment-variable/{{ path }}"
      json: {value: "{{ value }}"}
