# Access tokens of a GitLab project, each with the name that a credential has in `usernames`, such as `usernames: [orders-api]`
# with `strategy: overlapping`. A token that would expire before its next rotation is rotated earlier.
# `access.token` is a personal access token with the scope `api` of somebody who may manage the project's tokens.
# From https://docs.gitlab.com/api/project_access_tokens/ and https://docs.gitlab.com/api/personal_access_tokens/#self-inform
apiVersion: revolve/v1
kind: Target
metadata: {name: gitlab}
spec:
  provider: http
  params:
    url: https://gitlab.example.com/api/v4
    project: payments/orders
    value: issued
    overlap: many
    requests: |
      headers: {PRIVATE-TOKEN: '{access.token}'}
      issue:
        method: POST
        path: /projects/{project}/access_tokens
        body: {name: '{account}', scopes: [read_api], access_level: 20}
        principal: /id
        secret: /token
        expires: /expires_at
      list:
        path: /projects/{project}/access_tokens?state=active&per_page=100&page={page}
        where: {/name: '{account}'}
        id: /id
        expires: /expires_at
        lastUsed: /last_used_at
      retire:
        method: DELETE
        path: /projects/{project}/access_tokens/{principal}
      probe:
        path: /personal_access_tokens/self
        headers: {PRIVATE-TOKEN: '{password}'}
        where: {/id: '{principal}'}
  access:
    token: {file: gitlab.token}
