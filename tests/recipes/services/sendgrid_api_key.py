"""SendGrid, after `tsg_api_keys_v3.json` and `tsg_scopes_v3.json` of twilio/sendgrid-oai."""

from mocking import Key, NamedKeyService, Request, Response, ServiceError, route

UNAUTHORIZED = ServiceError(401, {"errors": [{"field": None, "message": "authorization required"}]})
ADMIN_SCOPES = ["mail.send", "api_keys.create", "api_keys.read", "api_keys.delete"]


class Mock(NamedKeyService):
    def set_up(self) -> None:
        self.access = {"token": self.create_lookalikes().secret}

    def create_key(self, name: str) -> Key:
        key = super().create_key(name)
        key.secret = f"SG.{key.id}.{key.secret}"
        return key

    def authorize(self, request: Request) -> None:
        assert self.find_valid_key(request.bearer, UNAUTHORIZED).owner == "revolve"

    @route("GET", "/v3/scopes")
    def list_scopes(self, request: Request) -> Response:
        key = self.find_valid_key(request.bearer, UNAUTHORIZED)
        return Response(200, {"scopes": ADMIN_SCOPES if key.owner == "revolve" else ["mail.send"]})

    @route("GET", "/v3/api_keys")
    def list_keys(self, request: Request) -> Response:
        self.authorize(request)
        return Response(200, {"result": [{"api_key_id": key.id, "name": key.name} for key in self.keys]})

    @route("POST", "/v3/api_keys")
    def create(self, request: Request) -> Response:
        self.authorize(request)
        assert request.json["scopes"] == ["mail.send"], "a key without scopes has full access"
        key = self.create_key(request.json["name"])
        return Response(201, {"api_key_id": key.id, "name": key.name, "api_key": key.secret})

    @route("DELETE", "/v3/api_keys/{id}")
    def delete(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        self.keys.remove(self.find_key(key_id, ServiceError(404, {"errors": [{"message": "not found"}]})))
        return Response(204)
