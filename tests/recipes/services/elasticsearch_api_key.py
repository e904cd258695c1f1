"""Elasticsearch, after `output/openapi/elasticsearch-openapi.json` of elastic/elasticsearch-specification."""

import base64
import json

from mocking import Json, Key, NamedKeyService, Request, Response, ServiceError, route

ROLES = {"reader": {"indices": [{"names": ["orders-*"], "privileges": ["read"]}]}}
KEYS = "/_security/api_key"
UNAUTHORIZED = ServiceError(401, {"error": {"type": "security_exception"}, "status": 401})


def _describe(key: Key) -> Json:
    return {"id": key.id, "name": key.name} | ({"expiration": int(key.expires * 1000)} if key.expires else {})


class Mock(NamedKeyService):
    reports = ("expires",)
    variants = ("manage_api_key", "manage_own_api_key")

    def set_up(self) -> None:
        self.users: dict[Key, str] = {}
        self.users[self.create_lookalikes()] = "another-user"
        self.params |= {"admin_user": "revolve", "role_descriptors": json.dumps(ROLES)}
        self.access = {"password": Key("revolve").secret}
        if self.variant == "manage_api_key":
            self.params["adopt_from"] = "elastic"

    def create_key(self, name: str) -> Key:
        key = super().create_key(name)
        key.secret = base64.b64encode(f"{key.id}:{key.secret}".encode()).decode()
        self.users[key] = "revolve"
        return key

    def create_existing_key(self) -> Key:
        key = super().create_existing_key()
        self.users[key] = self.params.get("adopt_from", "revolve")
        return key

    def authorize(self, request: Request, *, only_own: bool) -> list[Key]:
        """Return the keys that the request can reach."""
        if request.basic != ("revolve", self.access["password"]):
            raise UNAUTHORIZED
        assert only_own or self.variant == "manage_api_key"
        return [key for key in self.keys if not only_own or self.users[key] == "revolve"]

    @route("GET", "/_security/_authenticate")
    def authenticate(self, request: Request) -> Response:
        key = self.find_valid_key(request.authorization("ApiKey"), UNAUTHORIZED)
        realms = {
            name: {"name": "_es_api_key", "type": "_es_api_key"} for name in ("authentication_realm", "lookup_realm")
        }
        user = {"username": self.users[key], "roles": [], "metadata": {}, "enabled": True}
        return Response(200, user | realms | {"authentication_type": "api_key"})

    @route("GET", KEYS)
    def list_keys(self, request: Request) -> Response:
        found = [
            _describe(key)
            | {"username": self.users[key], "invalidated": not key.is_active, "creation": int(key.created * 1000)}
            | {"type": "rest", "realm": "native", "metadata": {}}
            for key in self.authorize(request, only_own=request.query["owner"] == "true")
            if key.name == request.query["name"]
        ]
        return Response(200, {"api_keys": found})

    @route("POST", KEYS)
    def create(self, request: Request) -> Response:
        self.authorize(request, only_own=True)
        assert request.json["role_descriptors"] == ROLES
        key = self.create_key(request.json["name"])
        if "expiration" in request.json:
            key.expires = key.created + int(request.json["expiration"].removesuffix("s"))
        plain = base64.b64decode(key.secret).decode().split(":")[1]
        return Response(200, _describe(key) | {"encoded": key.secret, "api_key": plain})

    @route("DELETE", KEYS)
    def invalidate(self, request: Request) -> Response:
        result: Json = {"invalidated_api_keys": [], "previously_invalidated_api_keys": [], "error_count": 0}
        for key in self.authorize(request, only_own=request.json["owner"]):
            if key.id in request.json["ids"]:
                result["invalidated_api_keys" if key.is_active else "previously_invalidated_api_keys"].append(key.id)
                key.is_active = False
        return Response(200, result)
