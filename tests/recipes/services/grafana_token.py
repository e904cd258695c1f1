"""Grafana, after grafana/grafana-openapi-client-go and the server's handlers for tokens and `/api/user`."""

import itertools

from mocking import Key, NamedKeyService, Request, Response, ServiceError, format_time, route

ACCOUNT = "/api/serviceaccounts/7"
OTHER_ACCOUNTS = ("revolve", "billing")
INVALID_KEY = ServiceError(401, {"message": "Invalid API key"})


class Mock(NamedKeyService):
    reports = ("expires", "lastUsed")
    variants = ("default", "limited-lifetime")

    def set_up(self) -> None:
        self.ids = itertools.count(1)
        self.create_other_key("billing", "billing")
        own_key = self.create_lookalikes()
        own_key.name = "revolve"
        self.access = {"token": own_key.secret}
        self.params["service_account_id"] = "7"
        if self.variant == "limited-lifetime":
            self.params["max_lifetime"] = "12h"

    def create_key(self, name: str) -> Key:
        if any(key.name == name for key in self.keys):
            raise ServiceError(409, {"message": "the name is taken"})
        return self.add_key(Key(self.accounts[0], id=str(next(self.ids)), name=name))

    def authorize(self, request: Request) -> None:
        assert self.find_valid_key(request.bearer, INVALID_KEY).owner == "revolve"

    @route("GET", "/api/user")
    def get_caller(self, request: Request) -> Response:
        owner = self.find_valid_key(request.bearer, INVALID_KEY).owner
        return Response(200, {"login": f"sa-1-{owner}" if owner in OTHER_ACCOUNTS else "sa-1-shop", "orgId": 1})

    @route("GET", ACCOUNT)
    def get_account(self, request: Request) -> Response:
        self.authorize(request)
        return Response(200, {"id": 7, "login": "sa-1-shop", "role": "None"})

    @route("GET", ACCOUNT + "/tokens")
    def list_tokens(self, request: Request) -> Response:
        self.authorize(request)
        tokens = [
            {"id": int(key.id), "name": key.name, "isRevoked": not key.is_active}
            | {"expiration": format_time(key.expires), "lastUsedAt": format_time(key.last_used)}
            for key in self.keys
            if key.owner not in OTHER_ACCOUNTS
        ]
        return Response(200, tokens)

    @route("POST", ACCOUNT + "/tokens")
    def create(self, request: Request) -> Response:
        self.authorize(request)
        lifetime = request.json.get("secondsToLive", 0)
        if self.variant == "limited-lifetime" and not 0 < lifetime <= 12 * 3600:
            raise ServiceError(400, {"message": "the lifetime exceeds the limit"})
        key = self.create_key(request.json["name"])
        key.expires = key.created + lifetime if lifetime else None
        return Response(200, {"id": int(key.id), "name": key.name, "key": key.secret})

    @route("DELETE", ACCOUNT + "/tokens/{id}")
    def delete(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        self.keys.remove(self.find_key(key_id, ServiceError(404, {"message": "not found"})))
        return Response(200, {"message": "deleted"})
