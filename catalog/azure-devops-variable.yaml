name: azure-devops-variable
kind: store
about: Secret variables of a variable group in Azure DevOps
path: The name of the variable, such as `DB_PASSWORD`.
pathPattern: "[A-Za-z0-9_.-]+"
formats: [value]
takesEffect: >-
  Pipeline runs that are queued after the write get the new value. A classic release keeps the value that it was created with, so
  create a new release instead of redeploying an old one.
rights:
  - A personal access token with the scope Variable Groups (Read, create, & manage), of a user with the role Administrator for the group.
notes:
  - The variable must exist already, and be secret. For a group that is linked to a Key Vault, use the store `azure-key-vault`.
  - >-
    A secret variable cannot be read. Revolve cannot prove what pipelines receive, detect a change by someone else, or restore the value
    that the variable had before the first rotation.
  - >-
    Each write replaces the whole group, and the service has no conditional write. Other secret variables keep their values, but any
    other edit between Revolve's read and its write is lost.
  - The check before a rotation tests the user's role. It cannot see the token's expiry, or whether its scope allows writing.
tested: {against: description, source: Microsoft's Swagger description of the Task Agent API 7.1}

params:
  url: {help: "The URL of the organization or collection, such as `https://dev.azure.com/acme`."}
  project: {help: The name or id of the project.}
  group: {help: The name of the variable group.}
access:
  token: {help: A personal access token.}
hosts: ["{{ params.url }}"]
auth: {basic: {username: revolve, password: "{{ access.token }}"}}
errors:
  # An invalid token can get the sign-in page with status 203, or a redirect to it.
  - when: status in [203, 302, 401]
    class: wrong-credential
    message: the token is not accepted; check its expiry, its organization, and that its scope allows managing variable groups

check:
  requests:
    - &find
      url: "{{ params.url }}/{{ params.project }}/_apis/distributedtask/variablegroups"
      query: {groupName: "{{ params.group }}", actionFilter: manage, api-version: "7.1"}
      set: {groups: "body.value | selectattr('name', 'eq', params.group) | list"}
    - &require_group
      when: not groups
      fail: the variable group `{{ params.group }}` was not found; check its name, and that the token's user is an Administrator of it
    # The list omits the project references, which an update needs.
    - &group
      url: "{{ params.url }}/{{ params.project }}/_apis/distributedtask/variablegroups/{{ groups[0].id }}"
      query: {api-version: "7.1"}
    - &refuse_key_vault
      when: body.type == 'AzureKeyVault'
      fail: the group `{{ params.group }}` is linked to a Key Vault; write to the vault with the store `azure-key-vault`
    # If Revolve added the variable, its concurrent write of another credential could remove it again.
    - &require_secret
      when: not body.variables[path].isSecret
      fail: first save `{{ path }}` in the group `{{ params.group }}` as a secret variable, with exactly this spelling

write:
  requests:
    - *find
    - *require_group
    - *group
    - *refuse_key_vault
    - *require_secret
    - method: PUT
      url: "{{ params.url }}/_apis/distributedtask/variablegroups/{{ body.id }}"
      query: {api-version: "7.1"}
      json:
        name: "{{ body.name }}"
        description: "{{ body.description | default(none) }}"
        type: "{{ body.type }}"
        variableGroupProjectReferences: "{{ body.variableGroupProjectReferences }}"
        # Other secrets are read as null, and writing null keeps their values.
        variables: "{{ dict(body.variables, **{path: dict(body.variables[path], value=value)}) }}"
