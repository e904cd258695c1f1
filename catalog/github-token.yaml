name: github-token
kind: key
about: Personal access tokens of GitHub
notes:
  - GitHub notifies the token's owner, and accepts 60 revocation requests per hour.
tested: {against: mock, source: GitHub's REST API documentation}

params:
  url: {help: "The API of the GitHub that issued it: https://api.github.com, or https://HOST/api/v3 for Enterprise Server"}
hosts: ["{{ params.url }}"]
headers: {Accept: application/vnd.github+json}
keys: {pattern: "ghp_[A-Za-z0-9]{36}|github_pat_[A-Za-z0-9_]{82}", refusedAfter: 1m}

probe:
  requests:
    - {url: "{{ params.url }}/user", auth: {bearer: "{{ password }}"}}

retire:
  requests:
    - url: "{{ params.url }}/credentials/revoke"
      json: {credentials: ["{{ password }}"]}
      # Enterprise Server needs authentication for this request, and github.com refuses it.
      auth:
        - {when: "'/api/v3' in params.url", bearer: "{{ password }}"}
        - {}
