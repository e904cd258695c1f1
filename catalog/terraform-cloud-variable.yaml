name: terraform-cloud-variable
kind: store
about: Sensitive variables of a workspace or variable set in HCP Terraform (Terraform Cloud) or Terraform Enterprise
path: The key of the variable, such as `db_password`.
pathPattern: "[A-Za-z_][A-Za-z0-9_-]*"
formats: [value, bundle]
takesEffect: A write starts no run. Resources that hold the value keep the old one until you start and apply a new run.
needsDeployment: true
rights:
  - A team or user token that may read and write the workspace's variables, or manage the variable set.
notes:
  - >-
    A sensitive variable cannot be read. Revolve knows only that the service accepted the write. It cannot prove what runs receive,
    detect a change by someone else, or restore the value that the variable had before the first rotation.
  - An existing variable becomes sensitive, and is no longer evaluated as HCL.
tested: {against: description, source: HashiCorp's OpenAPI description in `go-tfe`}

params:
  owner: {help: The id of the workspace (`ws-…`) or variable set (`varset-…`)., pattern: "(ws|varset)-[A-Za-z0-9]+"}
  category: {help: Whether to write Terraform variables or environment variables., choices: [terraform, env], default: terraform}
  url: {help: The URL of the service., default: "https://app.terraform.io"}
access:
  token: {help: A team or user token.}
hosts: ["{{ params.url }}"]
headers: {Content-Type: application/vnd.api+json}
auth: {bearer: "{{ access.token }}"}
rateLimit: 30/s
errors:
  - {when: status == 404, class: rejected, message: "`{{ params.owner }}` was not found; check the id and the token's permissions"}
  - {when: status == 422 and 'already been taken' in text, class: retryable}

check:
  requests:
    - &owner_type {set: {is_workspace: params.owner is startingwith('ws-')}}
    - url: "{{ params.url }}/api/v2/{{ 'workspaces' if is_workspace else 'varsets' }}/{{ params.owner }}"
    - when: body.data.attributes.permissions['can-update-variable' if is_workspace else 'can-update'] == false
      fail: give the token's team the permission to write the variables of `{{ params.owner }}`

write:
  requests:
    - *owner_type
    - set:
        variables: >-
          params.url ~ '/api/v2/'
          ~ ('workspaces/' ~ params.owner if is_workspace else 'varsets/' ~ params.owner ~ '/relationships') ~ '/vars'
    - url: "{{ variables }}"
      paging: {items: body.data, next: body.links.next}
      set:
        matches: items | selectattr('attributes.key', 'eq', path) | selectattr('attributes.category', 'eq', params.category) | list
    - when: matches
      method: PATCH
      url: "{{ variables }}/{{ matches[0].id }}"
      json:
        data: {type: vars, id: "{{ matches[0].id }}", attributes: {value: "{{ value }}", sensitive: true, hcl: false}}
    - when: not matches
      url: "{{ variables }}"
      json:
        data:
          type: vars
          attributes: {key: "{{ path }}", category: "{{ params.category }}", value: "{{ value }}", sensitive: true, hcl: false}
