name: gitlab-token
kind: key
about: Personal, project and group access tokens of GitLab
notes:
  - A token of any scope can revoke itself from GitLab 15.4 on.
tested: {against: mock, source: GitLab's API documentation}

params:
  url: {help: "The URL of the GitLab that issued it, such as https://gitlab.com"}
hosts: ["{{ params.url }}"]
keys: {pattern: 'glpat-([A-Za-z0-9_-]{20}|[A-Za-z0-9_-]{27,}(\.[a-z0-9]{2})?\.[a-z0-9]{9})', refusedAfter: 5s}

probe:
  requests:
    - &self
      url: "{{ params.url }}/api/v4/personal_access_tokens/self"
      headers: {PRIVATE-TOKEN: "{{ password }}"}

retire:
  requests:
    - {<<: *self, method: DELETE}
