name: github-deploy-key
kind: target
about: SSH deploy keys of a GitHub repository
account: The key's title, which cannot end with `/` or `/NUMBER`. Revolve manages every deploy key that has exactly this title, and calls its own `TITLE (revolve)`.
accountPattern: "[^/]+|.*/[^/]*[^/0-9][^/]*"
rights:
  - A GitHub App or a fine-grained token with write access to Administration of the repository. A token's user must be an admin of the repository.
notes:
  - Deleting a personal access token also deletes the deploy keys that it created. Use a GitHub App, or regenerate the token instead of replacing it.
  - An organization or enterprise can disable deploy keys, and new organizations do so by default. The check detects this only if the repository has a key.
  - The password is an Ed25519 private key in OpenSSH format. The username only identifies the key, so applications must log in as `ssh_user`.
  - "`ssh` needs the key in a file, which `revolve exec --files` and the agent can write."
  - Revolve must reach GitHub over SSH. It tests the login, and does not fetch from the repository.
tested: {against: description, source: "GitHub's OpenAPI description, and AsyncSSH for the logins"}

params:
  owner: {help: The organization or user., pattern: "[A-Za-z0-9_-]+"}
  repository: {help: The name of the repository., pattern: '[\w.-]*\w[\w.-]*'}
  read_only:
    help: Whether new keys are read-only. By default this is inherited, and a first key is read-only.
    choices: ["true", "false"]
    optional: true
    right: params.read_only == 'true'
  app_id: {help: The id or client id of the GitHub App., optional: true}
  installation_id: {help: The id of the GitHub App's installation., optional: true, pattern: "[0-9]+"}
  url: {help: "The API endpoint, which is `https://HOST/api/v3` for GitHub Enterprise Server.", default: "https://api.github.com"}
  ssh_host:
    help: The SSH server as `host` or `host:port`. By default it is the host of `url`, without a leading `api.`.
    default: "{{ params.url | capture('//(?:api[.])?([^/:]+)') }}"
  ssh_user: {help: The user in the repository's SSH URL., default: git}
  known_hosts:
    help: The public key of `ssh_host`, as lines of an OpenSSH `known_hosts` file.
    default: github.com ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl
access:
  token: {help: An access token., optional: true}
  private_key: {help: "The PEM key of a GitHub App, instead of `token`.", optional: true}
hosts: ["{{ params.url }}"]
headers: {Accept: application/vnd.github+json, X-GitHub-Api-Version: "2022-11-28"}
keys: {pair: ssh}
auth:
  - {when: access.token, bearer: "{{ access.token }}"}
  - when: access.private_key and params.app_id and params.installation_id
    login:
      method: POST
      url: "{{ params.url }}/app/installations/{{ params.installation_id }}/access_tokens"
      auth: {bearer: "{{ jwt({'iss': params.app_id, 'iat': now - 60, 'exp': now + 300}, access.private_key) }}"}
    token: body.token
    expiresIn: body.expires_at | timestamp - now
errors:
  - when: status == 403 and (headers['retry-after'] or headers['x-ratelimit-remaining'] == '0' or 'rate limit' in text)
    class: rate-limited
  - when: status == 403 and 'not accessible' in text
    class: rejected
    message: give the token or app write access to Administration of the repository
  - &not_found
    when: status == 404
    class: rejected
    message: not found; check the target's parameters, and that its access may administer the repository

check:
  requests:
    - &search
      url: &keys "{{ params.url }}/repos/{{ params.owner }}/{{ params.repository }}/keys"
      query: {per_page: 100, page: "{{ page }}"}
      paging: {items: body, more: links.next}
      errors: [*not_found]
      set: {managed: "items | selectattr('title', 'in', [account, account ~ ' (revolve)']) | list"}
    - when: items | selectattr('enabled', 'false') | list
      fail: a policy disables the repository's deploy keys; enable them in the settings of the organization or enterprise
    - when: access.token
      notice: GitHub deletes these deploy keys together with Revolve's token; regenerate that token instead of deleting it
    # Deleting a key that does not exist needs write access, and changes nothing.
    - {method: DELETE, url: "{{ params.url }}/repos/{{ params.owner }}/{{ params.repository }}/keys/0", success: "status in [204, 404]"}

issue:
  requests:
    - url: *keys
      json: {title: "{{ account }} (revolve)", key: "{{ public_key }}", read_only: "{{ rights.read_only is not false }}"}
  id: body.id

list:
  requests: [*search]
  items: managed
  marked: item.title != account
  id: item.id
  lastUsed: item.last_used

identify:
  requests:
    - *search
    - set: {matches: "managed | selectattr('key', 'eq', public_key) | list"}
  id: matches[0].id
  lastUsed: matches[0].last_used

describe:
  requests:
    - {url: "{{ params.url }}/repos/{{ params.owner }}/{{ params.repository }}", name: repository}
    - when: id
      url: &key "{{ params.url }}/repos/{{ params.owner }}/{{ params.repository }}/keys/{{ id }}"
  rights: {read_only: body.read_only, stable_account_id: repository.body.id}

ownExpiry:
  requests:
    - when: access.token
      url: *keys
      query: {per_page: 1}
      set: {expiry: "headers['github-authentication-token-expiration'] | timestamp"}
  # For some fine-grained tokens, GitHub has sent the current time instead.
  expires: expiry if expiry and expiry > now + 300

probe:
  via:
    kind: ssh
    user: "{{ params.ssh_user }}"
    params: {hosts: "{{ params.ssh_host }}", known_hosts: "{{ params.known_hosts }}", login_user: git}

retire:
  requests:
    # After a restore of GitHub Enterprise Server, another key can have this id.
    - {when: public_key, url: *key}
    - {when: not public_key or public_key is startingwith(body.key), method: DELETE, url: *key}
