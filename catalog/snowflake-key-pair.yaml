name: snowflake-key-pair
kind: target
about: The RSA key pair of a Snowflake user
account: The user's name exactly as `SHOW USERS` prints it, which is usually in upper case.
rights:
  - A user with key-pair authentication whose role has `OWNERSHIP` of the managed user, which `DESCRIBE USER` requires.
notes:
  - A rotation needs both `RSA_PUBLIC_KEY` and `RSA_PUBLIC_KEY_2`, so no other application or tool, such as Terraform, may set either.
  - Revolve names a key by its fingerprint, with `_` in place of each `/`.
  - Named key pairs (`ADD KEY PAIR`) cannot be adopted, and a revocation leaves them alone.
  - The password is an unencrypted private key in PKCS#8 PEM. The username only identifies the key, so applications must keep their own login name.
  - The user's network and authentication policies must let Revolve log in through the SQL API. Its tests also appear as failed logins.
  - Revolve does not close the sessions of a removed key, or see when a key was last used.
tested: {against: description, source: "the OpenAPI description of the SQL API, and the JWTs of Snowflake's connector for Python; the SQL follows the documentation"}

params:
  account_id:
    help: The account identifier, such as `myorg-myaccount`. For an account locator, omit the region and set `url`.
    pattern: "[A-Za-z0-9_-]+"
  login_name: {help: The login name of Revolve's own user.}
  role: {help: "The role that Revolve uses, exactly as `SHOW ROLES` prints it. By default it is the user's default role.", optional: true}
  url: {help: The account's URL., default: "https://{{ params.account_id | lower | replace('_', '-') }}.snowflakecomputing.com"}
access:
  private_key: {help: "The private key of Revolve's own user, in PEM format without a passphrase."}
hosts: ["{{ params.url }}"]
headers: {X-Snowflake-Authorization-Token-Type: KEYPAIR_JWT}
keys: {pair: rsa, max: 2, rights: account}
auth:
  bearer: >-
    {{ jwt({'sub': (params.account_id ~ '.' ~ params.login_name) | upper,
    'iss': (params.account_id ~ '.' ~ params.login_name) | upper ~ '.' ~ access.private_key | fingerprint,
    'iat': now, 'exp': now + 300}, access.private_key) }}
errors:
  - {when: status == 202, class: retryable, message: the statement has not finished}
  - when: body.code == '390144'
    class: wrong-credential
    message: "{{ body.message }} Check `account_id`, `login_name`, `private_key` and this host's clock."
  - when: body.code in ['002003', '003001']
    class: rejected
    message: "{{ body.message }} Check the case of the user's name, and that Revolve's role owns the user."

check:
  requests:
    # Each row starts with a property and its value. A key's id is its fingerprint, with `_` in place of `/`.
    - &describe_user
      url: &statements "{{ params.url }}/api/v2/statements"
      json: {statement: "DESCRIBE USER {{ account | sql_name }}", role: "{{ params.role }}"}
      success: status == 200
      set:
        slots: body.data | selectattr('0', 'in', ['RSA_PUBLIC_KEY_FP', 'RSA_PUBLIC_KEY_2_FP']) | list
        free_slots: slots | selectattr('1', 'in', [none, 'null']) | list
        ids: slots | reject('in', free_slots) | map(attribute='1') | map('replace', '/', '_') | list
    - when: body.data | selectattr('0', 'eq', 'DISABLED') | selectattr('1', 'eq', 'true') | list
      fail: the user is disabled, so a new key could not be tested; enable it
    - when: ids | length == 2 and ids[0] == ids[1]
      fail: both slots hold the same key; unset the user's `RSA_PUBLIC_KEY_2`
    - when: access.private_key | fingerprint | replace('/', '_') in ids
      notice: Revolve's own key occupies a slot of this user, so no other key of the user can be rotated

issue:
  requests:
    - *describe_user
    - when: not free_slots
      fail: "`RSA_PUBLIC_KEY` and `RSA_PUBLIC_KEY_2` are both in use; unset the one that is no longer needed"
    - url: *statements
      json:
        statement: >-
          ALTER USER {{ account | sql_name }} SET {{ free_slots[0][0] | replace('_FP', '') }}
          = {{ (public_key | split('-----'))[2] | replace('\n', '') | sql_string }}
        role: "{{ params.role }}"
        # An abandoned statement must not run later, when the slot may hold another key.
        timeout: 10
  id: public_key | fingerprint | replace('/', '_')

list:
  requests: [*describe_user]
  items: ids | unique
  id: item

identify:
  requests: [*describe_user]
  id: ids | select('eq', public_key | fingerprint | replace('/', '_')) | first

ownKey:
  requests: []
  id: access.private_key | fingerprint | replace('/', '_')

probe:
  requests:
    - {<<: *describe_user, admin: true}
    - set:
        subject: (params.account_id ~ '.' ~ (body.data | selectattr('0', 'eq', 'LOGIN_NAME') | first)[1]) | upper
        digest: public_key | fingerprint
    - url: *statements
      auth: {bearer: "{{ jwt({'sub': subject, 'iss': subject ~ '.' ~ digest, 'iat': now, 'exp': now + 300}, password) }}"}
      json: {statement: SELECT 1}
      errors: [{when: "status in [401, 403]", class: rejected}]
  # Snowflake has one code for every fault of a JWT, so the code proves nothing while a slot still holds the key.
  refused: body.code == '390144' and digest | replace('/', '_') not in ids

retire:
  requests:
    - *describe_user
    - each: slots | selectattr('1', 'eq', public_key | fingerprint if public_key else id | replace('_', '/'))
      url: *statements
      json:
        statement: ALTER USER {{ account | sql_name }} UNSET {{ item[0] | replace('_FP', '') }}
        role: "{{ params.role }}"
        timeout: 10
      success: status == 200
