"""OpenAI, after `openapi.json` of openai/openai-openapi. The errors follow public reports."""

from mocking import PAGE_SIZE, Json, Key, NamedKeyService, Request, Response, ServiceError, route

PROJECT = "/v1/organization/projects/proj_shop"
ACCOUNT = "organization.project.service_account"
INVALID_KEY = ServiceError(401, {"error": {"code": "invalid_api_key", "message": "Incorrect API key provided"}})


def _describe_owner(key: Key) -> Json:
    return {"id": key.id, "name": key.name, "role": "member", "created_at": int(key.created)}


def _describe_key(key: Key) -> Json:
    owner = {"type": "service_account", "service_account": _describe_owner(key)}
    if key.owner == "revolve":
        owner = {"type": "user", "user": _describe_owner(key) | {"email": "admin@example.com"}}
    return {
        "object": "organization.project.api_key",
        "id": f"key_{key.id}",
        "name": "Secret Key",
        "redacted_value": f"sk-...{key.secret[-4:]}",
        "created_at": int(key.created),
        "last_used_at": key.last_used and int(key.last_used),
        "owner_project_access": "active",
        "owner": owner,
    }


def _page(request: Request, items: list[Json]) -> Response:
    start = [None, *(item["id"] for item in items)].index(request.query.get("after"))
    data = items[start : start + PAGE_SIZE]
    return Response(200, {"object": "list", "data": data, "last_id": data[-1]["id"], "has_more": data[-1] != items[-1]})


class Mock(NamedKeyService):
    reports = ("lastUsed",)

    def set_up(self) -> None:
        self.params = {"url": f"{self.url}/v1", "project_id": "proj_shop"}
        self.access = {"token": self.create_lookalikes().secret}
        self.restricted = self.create_other_key("restricted")

    def create_existing_key(self) -> Key:
        self.restricted = super().create_existing_key()
        # Keys are recognised by their end, which must not match another by chance.
        self.restricted.secret += "Z"
        return self.restricted

    def authorize(self, request: Request) -> None:
        assert self.find_valid_key(request.bearer, INVALID_KEY).owner == "revolve"

    @route("GET", "/v1/models")
    def list_models(self, request: Request) -> Response:
        if self.find_valid_key(request.bearer, INVALID_KEY) is self.restricted:
            raise ServiceError(401, {"error": {"code": None, "message": "Missing scopes: api.model.read."}})
        return Response(200, {"object": "list", "data": []})

    @route("GET", PROJECT + "/api_keys")
    def list_keys(self, request: Request) -> Response:
        self.authorize(request)
        return _page(request, [_describe_key(key) for key in self.keys])

    @route("GET", PROJECT + "/service_accounts")
    def list_accounts(self, request: Request) -> Response:
        self.authorize(request)
        return _page(
            request, [_describe_owner(key) | {"object": ACCOUNT} for key in self.keys if key.owner != "revolve"]
        )

    @route("POST", PROJECT + "/service_accounts")
    def create(self, request: Request) -> Response:
        self.authorize(request)
        key = self.create_key(request.json["name"])
        api_key = {name: _describe_key(key)[name] for name in ("id", "name", "created_at")}
        api_key |= {"object": f"{ACCOUNT}.api_key", "value": key.secret}
        return Response(200, _describe_owner(key) | {"object": ACCOUNT, "api_key": api_key})

    @route("GET", PROJECT + "/service_accounts/{id}")
    def get_account(self, request: Request, account: str) -> Response:
        self.authorize(request)
        key = self.find_key(account, ServiceError(404, {"error": {"message": "not found"}}))
        return Response(200, _describe_owner(key) | {"object": ACCOUNT})

    @route("DELETE", PROJECT + "/service_accounts/{id}")
    def delete(self, request: Request, account: str) -> Response:
        self.authorize(request)
        self.keys.remove(self.find_key(account, ServiceError(404, {"error": {"message": "not found"}})))
        return Response(200, {"object": f"{ACCOUNT}.deleted", "id": account, "deleted": True})
