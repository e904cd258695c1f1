name: slack-token
kind: key
about: Bot and user tokens of Slack
tested: {against: mock, source: the documentation of clients for Slack's Web API}

params:
  url: {help: The URL of Slack., default: "https://slack.com"}
hosts: ["{{ params.url }}"]
keys: {pattern: "xox[bp](-[0-9]+){2,3}-[A-Za-z0-9]{24,}", refusedAfter: 30s}
# Slack reports errors with status 200.
errors:
  - {when: status == 200 and not body.ok, message: "{{ body.error | default('unexpected response') }}"}

probe:
  requests:
    - {method: POST, url: "{{ params.url }}/api/auth.test", auth: {bearer: "{{ password }}"}}
  refused: body.error in ['invalid_auth', 'token_revoked', 'token_expired', 'account_inactive']

retire:
  requests:
    - {method: POST, url: "{{ params.url }}/api/auth.revoke", auth: {bearer: "{{ password }}"}}
