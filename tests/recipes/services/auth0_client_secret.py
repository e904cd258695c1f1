"""Auth0, after the package `auth0-python` and the documentation of `/oauth/revoke`."""

import secrets

from mocking import Key, Request, Response, ServiceError, TargetService, route

METHODS = {"blue": "client_secret_post", "green": "client_secret_basic"}
INVALID_CLIENT = ServiceError(401, {"error": "invalid_client", "error_description": "wrong client secret"})


class Mock(TargetService):
    variants = ("two-applications", "one-application")

    def set_up(self) -> None:
        self.accounts = ("blue", "green") if self.variant == "two-applications" else ("blue",)
        self.keys = [Key(client, id=client) for client in (*METHODS, "revolve")]
        self.token = secrets.token_hex()
        self.params["client_id"] = "revolve"
        self.access = {"client_secret": self.keys[-1].secret}

    def create_existing_key(self) -> Key:
        return self.keys[0]

    def find_client(self, request: Request, client: str) -> Key:
        if request.bearer != self.token:
            raise ServiceError(401, {"statusCode": 401, "error": "Unauthorized"})
        return self.find_key(client, ServiceError(404, {"statusCode": 404, "errorCode": "inexistent_client"}))

    @route("POST", "/oauth/token")
    def sign_in(self, request: Request) -> Response:
        body = request.json
        assert (body["grant_type"], body["audience"]) == ("client_credentials", f"{self.url}/api/v2/")
        if (body["client_id"], body["client_secret"]) != ("revolve", self.access["client_secret"]):
            raise ServiceError(401, {"error": "access_denied", "error_description": "Unauthorized"})
        return Response(200, {"access_token": self.token, "token_type": "Bearer", "expires_in": 86400})

    @route("POST", "/oauth/revoke")
    def revoke_token(self, request: Request) -> Response:
        assert request.json["token"]
        client = request.json["client_id"]
        secret = request.basic[1] if "basic" in METHODS[client] else request.json["client_secret"]
        if self.find_valid_key(secret, INVALID_CLIENT).id != client:
            raise INVALID_CLIENT
        return Response(200)

    @route("GET", "/api/v2/clients/{id}")
    def get_client(self, request: Request, client: str) -> Response:
        key = self.find_client(request, client)
        fields = {"client_secret": key.secret, "token_endpoint_auth_method": METHODS[client]}
        return Response(200, {name: fields[name] for name in request.query["fields"].split(",")})

    @route("POST", "/api/v2/clients/{id}/rotate-secret")
    def rotate(self, request: Request, client: str) -> Response:
        key = self.find_client(request, client)
        key.secret = secrets.token_urlsafe(48)
        return Response(200, {"client_id": client, "client_secret": key.secret})
