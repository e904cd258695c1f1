# Account-owned API tokens of Cloudflare, each with the name that a credential has in `usernames`, such as `usernames: [dns-api]`
# with `strategy: overlapping`. `permission` is the id of a permission group: GET /accounts/ID/tokens/permission_groups lists them.
# This one is "Zone Read", for all zones of the account. For a permission on the account itself, write `resources` as
# {'com.cloudflare.api.account.{owner}': '*'}.
# `access.token` is a token with the permission "Account API Tokens Write".
# From https://developers.cloudflare.com/api/resources/accounts/subresources/tokens/
apiVersion: revolve/v1
kind: Target
metadata: {name: cloudflare}
spec:
  provider: http
  params:
    url: https://api.cloudflare.com/client/v4
    owner: 023e105f4ecef8ad9ca31a8372d0c353
    permission: c8fed203ed3043cba015a93ad1616f1f
    value: issued
    overlap: many
    # A token that is not of Cloudflare's form is answered with 400. A disabled or expired one gets 200, with another status.
    requests: |
      headers: {Authorization: 'Bearer {access.token}'}
      issue:
        method: POST
        path: /accounts/{owner}/tokens
        body:
          name: '{account}'
          policies:
          - effect: allow
            permission_groups: [{id: '{permission}'}]
            resources: {'com.cloudflare.api.account.{owner}': {'com.cloudflare.api.account.zone.*': '*'}}
        principal: /result/id
        secret: /result/value
      list:
        path: /accounts/{owner}/tokens?per_page=50&page={page}
        items: /result
        where: {/name: '{account}'}
        id: /id
      retire:
        method: DELETE
        path: /accounts/{owner}/tokens/{principal}
      probe:
        path: /accounts/{owner}/tokens/verify
        headers: {Authorization: 'Bearer {password}'}
        where: {/result/status: active, /result/id: '{principal}'}
        refused: [400, 401]
  access:
    token: {file: cloudflare.token}
