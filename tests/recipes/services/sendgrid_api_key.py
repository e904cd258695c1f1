"""SendGrid, after `tsg_api_keys_v3.json` and `tsg_scopes_v3.json` of twilio/sendgrid-oai."""

from mocking import Key, NamedKeyService, Request, Response, ServiceError, route

UNAUTHORIZED = ServiceError(401, {"errors": [{"field": None, "message": "authorization required"}]})
FORBIDDEN = ServiceError(403, {"errors": [{"field": None, "message": "access forbidden"}]})
NOT_FOUND = ServiceError(404, {"errors": [{"message": "not found"}]})
ADMIN_SCOPES = ["mail.send", "templates.read", "api_keys.create", "api_keys.read", "api_keys.delete"]


class Mock(NamedKeyService):
    rights_params = ("scopes",)

    def set_up(self) -> None:
        own_key = self.create_lookalikes()
        own_key.rights = ADMIN_SCOPES
        self.access = {"token": own_key.secret}

    def create_existing_key(self) -> Key:
        key = super().create_existing_key()
        key.rights = ["mail.send", "templates.read"]
        return key

    def create_key(self, name: str) -> Key:
        key = super().create_key(name)
        key.secret = f"SG.{key.id}.{key.secret}"
        return key

    def authorize(self, request: Request) -> None:
        if "api_keys.read" not in self.find_valid_key(request.bearer, UNAUTHORIZED).rights:
            raise FORBIDDEN

    @route("GET", "/v3/scopes")
    def list_scopes(self, request: Request) -> Response:
        key = self.find_valid_key(request.bearer, UNAUTHORIZED)
        return Response(200, {"scopes": [*(key.rights or []), "2fa_required"]})

    @route("GET", "/v3/api_keys")
    def list_keys(self, request: Request) -> Response:
        self.authorize(request)
        return Response(200, {"result": [{"api_key_id": key.id, "name": key.name} for key in self.keys]})

    @route("POST", "/v3/api_keys")
    def create(self, request: Request) -> Response:
        self.authorize(request)
        assert request.json["scopes"], "a key without scopes has full access"
        if set(request.json["scopes"]) - set(ADMIN_SCOPES):
            raise FORBIDDEN
        key = self.create_key(request.json["name"])
        key.rights = sorted(request.json["scopes"])
        return Response(201, {"api_key_id": key.id, "name": key.name, "api_key": key.secret})

    @route("GET", "/v3/api_keys/{id}")
    def get_key(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        key = self.find_key(key_id, NOT_FOUND)
        return Response(200, {"api_key_id": key.id, "name": key.name, "scopes": [*key.rights, "2fa_required"]})

    @route("DELETE", "/v3/api_keys/{id}")
    def delete(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        self.keys.remove(self.find_key(key_id, NOT_FOUND))
        return Response(204)
