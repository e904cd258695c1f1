"""Cloudflare, after the package `cloudflare`. The error codes follow public reports."""

import json
import math
import time

from mocking import (
    DAY,
    PAGE_SIZE,
    Json,
    Key,
    NamedKeyService,
    Request,
    Response,
    ServiceError,
    format_time,
    parse_time,
    route,
)

ACCOUNT_ID = "a" * 32
RESOURCES = {f"com.cloudflare.api.account.{ACCOUNT_ID}": "*"}
POLICIES = [{"effect": "allow", "permission_groups": [{"id": "b" * 32}], "resources": RESOURCES}]
TOKENS = "/client/v4/{+owner}/tokens"


def _succeed(result: Json) -> Response:
    return Response(200, {"success": True, "errors": [], "messages": [], "result": result})


def _error(status: int, code: int, message: str) -> ServiceError:
    return ServiceError(status, {"success": False, "errors": [{"code": code, "message": message}], "result": None})


def _describe(key: Key) -> Json:
    token: Json = {"id": key.id, "name": key.name, "status": "active", "last_used_on": format_time(key.last_used)}
    if key.rights:
        policies, condition = key.rights
        token["policies"] = [
            it
            | {"id": key.id, "permission_groups": [group | {"name": "Zone Read"} for group in it["permission_groups"]]}
            for it in policies
        ]
        token |= {"condition": condition} if condition else {}
    return token | ({"expires_on": format_time(key.expires)} if key.expires else {})


class Mock(NamedKeyService):
    reports: tuple[str, ...] = ("expires", "lastUsed")
    variants: tuple[str, ...] = ("account", "user")
    rights_params = ("policies", "condition")

    def set_up(self) -> None:
        own_key = self.create_lookalikes()
        own_key.expires = self.own_expiry = time.time() + 20 * DAY
        self.access = {"token": own_key.secret}
        self.params = {"url": f"{self.url}/client/v4", "policies": json.dumps(POLICIES)}
        if self.variant == "account":
            self.params |= {"account_id": ACCOUNT_ID, "condition": '{"request_ip": {"in": ["127.0.0.0/8"]}}'}

    def create_existing_key(self) -> Key:
        key = super().create_existing_key()
        denial = {"effect": "deny", "permission_groups": [{"id": "c" * 32}], "resources": RESOURCES}
        key.rights = ([*POLICIES, denial], {"request_ip": {"not_in": ["192.0.2.0/24"]}})
        return key

    def authenticate(self, request: Request, owner: str, refusal: ServiceError) -> Key:
        assert owner == ("user" if self.variant == "user" else f"accounts/{ACCOUNT_ID}")
        if len(request.bearer) != 40:
            raise _error(400, 6003, "Invalid request headers")
        return self.find_valid_key(request.bearer, refusal)

    def authorize(self, request: Request, owner: str) -> None:
        assert self.authenticate(request, owner, _error(403, 9109, "Invalid access token")).owner == "revolve"

    @route("GET", TOKENS + "/verify")
    def verify_token(self, request: Request, owner: str) -> Response:
        key = self.authenticate(request, owner, _error(401, 1000, "Invalid API Token"))
        return _succeed({"id": key.id, "status": "active", "expires_on": format_time(key.expires)})

    @route("GET", TOKENS)
    def list_tokens(self, request: Request, owner: str) -> Response:
        self.authorize(request, owner)
        # A page beyond the end repeats the last one.
        pages = math.ceil(len(self.keys) / PAGE_SIZE)
        start = (min(int(request.query.get("page", 1)), pages) - 1) * PAGE_SIZE
        response = _succeed([_describe(key) for key in self.keys[start : start + PAGE_SIZE]])
        return Response(200, response.body | {"result_info": {"total_pages": pages}})

    @route("POST", TOKENS)
    def create(self, request: Request, owner: str) -> Response:
        self.authorize(request, owner)
        key = self.create_key(request.json["name"])
        key.rights = (request.json["policies"], request.json.get("condition"))
        assert "policies" not in self.params or key.rights == (
            json.loads(self.params["policies"]),
            json.loads(self.params.get("condition", "null")),
        )
        key.expires = parse_time(request.json.get("expires_on"))
        return _succeed(_describe(key) | {"value": key.secret})

    @route("GET", TOKENS + "/{id}")
    @route("DELETE", TOKENS + "/{id}")
    def get_or_delete(self, request: Request, owner: str, key_id: str) -> Response:
        self.authorize(request, owner)
        key = self.find_key(key_id, _error(404, 1003, "not found"))
        if request.method == "GET":
            return _succeed(_describe(key))
        self.keys.remove(key)
        return _succeed({"id": key_id})
