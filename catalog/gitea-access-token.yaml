name: gitea-access-token
kind: target
about: Access tokens of a Gitea user
account: The name of the user.
rights:
  - The password of an administrator, or of the user whose tokens are rotated. That account cannot have two-factor authentication.
notes:
  - All tokens of the user count as the credential's. With `name_prefix`, only those whose names start with it do, and others are left alone.
  - If credentials share a user, no prefix may be the start of another, as `ci-` is of `ci-prod-`.
  - A token with another name can still be adopted.
  - Gitea's tokens do not expire. Older versions of Gitea do not report their last use.
tested: {against: server, source: Gitea 1.25}

params:
  url: {help: The URL of Gitea.}
  admin_user: {help: The user that Revolve signs in as.}
  scopes:
    help: The scopes of new tokens, separated by commas, such as `read:repository,write:package`. By default they are inherited.
    pattern: "[a-z:-]+(, ?[a-z:-]+)*"
    right: params.scopes | split(',') | map('trim') | list
  name_prefix: {help: "The start of the names of the credential's tokens, such as `revolve-`.", optional: true}
access:
  password: {help: The password of `admin_user`.}
hosts: ["{{ params.url }}"]
auth: {basic: {username: "{{ params.admin_user }}", password: "{{ access.password }}"}}

issue:
  requests:
    - url: &tokens "{{ params.url }}/api/v1/users/{{ account }}/tokens"
      json:
        name: "{{ params.name_prefix or '' }}{{ idempotency_key }}"
        scopes: "{{ rights.scopes }}"
      # An earlier attempt arrived late. The next one deletes its token first.
      errors: [{when: status == 400 and 'has been used' in text, class: retryable}]
  id: body.id
  secrets: {password: body.sha1}

list:
  requests:
    - &list
      url: *tokens
      query: {limit: 50, page: "{{ page }}"}
      paging: {items: body, more: "body and offset + body | length < headers['x-total-count'] | int"}
      errors:
        - {when: status == 404, class: rejected, message: "Gitea has no user `{{ account }}`"}
        - &renamed
          when: status == 307
          class: rejected
          message: "Gitea redirects the request: check the URL; if `{{ account }}` was renamed, change the name back until the rotation ends"
  items: items
  where: item.name is startingwith(params.name_prefix or '')
  marked: item.name == (params.name_prefix or '') ~ idempotency_key
  active: item.id
  id: item.id
  # An unused token reports the time of its creation.
  lastUsed: item.last_used_at if item.last_used_at != item.created_at

describe:
  requests:
    - {<<: *list, when: id}
    - {when: id, set: {found: "items | selectattr('id', 'eq', id | int) | first"}}
    - url: "{{ params.url }}/api/v1/users/{{ account }}"
  where: not id or (found and (not password or found.token_last_eight == password[-8:]))
  rights: {scopes: found.scopes, stable_account_id: body.id}

identify:
  requests:
    - *list
    - set: {found: "items | selectattr('token_last_eight', 'eq', password[-8:]) | first | default(none)"}
    - when: not found and not id
      fail: the token is not one of the user `{{ account }}`
  id: found.id if found else none

probe:
  requests:
    # Gitea checks the scopes only of a valid token.
    - url: "{{ params.url }}/api/v1/user"
      auth: {bearer: "{{ password }}"}
      success: status == 200 or (status == 403 and 'required scope' in text)

retire:
  requests:
    # After a restore of Gitea, another token can have this id.
    - {<<: *list, when: password, errors: [*renamed]}
    - when: >-
        not password
        or not (items | selectattr('id', 'eq', id | int) | rejectattr('token_last_eight', 'eq', password[-8:]) | list)
      method: DELETE
      url: "{{ params.url }}/api/v1/users/{{ account }}/tokens/{{ id }}"
