"""Google's API Keys API, whose changes are long-running operations."""

import json
import secrets

from mocking import Json, Key, Request, Response, TargetService, format_time, route
from services._google import GoogleService, google_error, paginate

KEYS = "/v2/projects/shop/locations/global/keys"


class Mock(GoogleService, TargetService):
    accounts = ("maps",)
    variants = ("restricted", "unrestricted")
    rights_params = ("restrictions",)

    def set_up(self) -> None:
        super().set_up()
        self.restrictions = (
            {"apiTargets": [{"service": "places.googleapis.com"}]} if self.variant == "restricted" else {}
        )
        self.params |= {"probe_url": self.url, "restrictions": json.dumps(self.restrictions)}
        self.resources: dict[Key, Json] = {}
        self.operations: dict[str, Json] = {}
        self.add_api_key("unnamed", {})
        self.add_api_key("maps-test", {"displayName": "maps-test", "annotations": {"revolve-account": "maps-test"}})
        self.namesake = self.add_api_key("namesake", {"displayName": "maps"})

    def create_existing_key(self) -> Key:
        self.resources[self.namesake]["displayName"] = "renamed"
        restrictions = {"apiTargets": [{"service": "generativelanguage.googleapis.com"}]}
        binding = {"serviceAccountEmail": "assistant@shop.iam.gserviceaccount.com", "restrictions": restrictions}
        return self.add_api_key("maps", {"displayName": "maps"} | binding)

    def add_api_key(self, owner: str, resource: Json) -> Key:
        key = self.add_key(Key(owner, rights=[resource.get(name) for name in ("restrictions", "serviceAccountEmail")]))
        self.resources[key] = resource | {
            "name": f"projects/123/locations/global/keys/{key.id}",
            "createTime": format_time(key.created),
        }
        return key

    def start_operation(self, result: Json) -> Response:
        name = f"operations/akmf.{secrets.token_hex(8)}"
        self.operations[name] = {"name": name, "done": True, "response": result}
        return Response(200, {"name": name} if self.variant == "restricted" else self.operations[name])

    @route("GET", "/v2/operations/{id}")
    def get_operation(self, _: Request, operation_id: str) -> Response:
        name = f"operations/{operation_id}"
        operation = self.operations[name]
        # Only the first operation is slow, which keeps the test short.
        if len(self.operations) == 1 and "metadata" not in operation:
            operation["metadata"] = {}
            return Response(200, {"name": name})
        return Response(200, operation)

    @route("GET", KEYS)
    def list_keys(self, request: Request) -> Response:
        return paginate(request, "keys", [resource for key, resource in self.resources.items() if key.is_active])

    @route("POST", KEYS)
    def create_key(self, request: Request) -> Response:
        assert "restrictions" not in self.params or request.json["restrictions"] == self.restrictions
        key = self.add_api_key(request.json["displayName"], request.json)
        return self.start_operation(self.resources[key] | {"keyString": key.secret})

    @route("GET", KEYS + "/{id}")
    def get_key(self, _: Request, key_id: str) -> Response:
        return Response(200, self.resources[self.find_key(key_id, google_error(404, "NOT_FOUND"))])

    @route("GET", "/v2/projects/123/locations/global/keys/{id}/keyString")
    def get_key_string(self, _: Request, key_id: str) -> Response:
        return Response(200, {"keyString": self.find_key(key_id, google_error(404, "NOT_FOUND")).secret})

    @route("DELETE", KEYS + "/{id}")
    def delete_key(self, _: Request, key_id: str) -> Response:
        key = self.find_key(key_id, google_error(404, "NOT_FOUND"))
        assert key.is_active, "the result of a second deletion is not documented"
        key.is_active = False
        self.resources[key]["deleteTime"] = format_time(key.created)
        return self.start_operation(self.resources[key])

    @route("GET", "/language/translate/v2/languages")
    def list_languages(self, request: Request) -> Response:
        assert not request.bearer
        key = self.find_valid_key(
            request.headers["x-goog-api-key"], google_error(400, "INVALID_ARGUMENT", "API_KEY_INVALID")
        )
        if self.resources[key].get("restrictions"):
            raise google_error(403, "PERMISSION_DENIED", "API_KEY_SERVICE_BLOCKED")
        return Response(200, {"data": {"languages": [{"language": "en"}]}})
