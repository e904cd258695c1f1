"""A leaked GitHub token, after the REST API's documentation for github.com and Enterprise Server 3.19."""

import secrets

from mocking import Key, Request, Response, SelfRevokingService, ServiceError, route

UNAUTHORIZED = ServiceError(401, {"message": "Bad credentials"})


class Mock(SelfRevokingService):
    variants = ("cloud", "server")

    def set_up(self) -> None:
        super().set_up()
        self.pending: list[str] = []
        if self.variant == "server":
            self.params["url"] += "/api/v3"

    def create_key(self) -> Key:
        return self.add_key(Key("dev", secret=f"ghp_{secrets.token_hex(18)}"))

    @route("GET", "/user")
    @route("GET", "/api/v3/user")
    def get_user(self, request: Request) -> Response:
        key = self.find_valid_key(request.bearer, UNAUTHORIZED)
        # Revocation is asynchronous, so the token works once more.
        key.is_active = key.secret not in self.pending
        return Response(200, {"login": key.owner})

    @route("POST", "/credentials/revoke")
    @route("POST", "/api/v3/credentials/revoke")
    def revoke(self, request: Request) -> Response:
        if self.variant == "server":
            self.find_valid_key(request.bearer, UNAUTHORIZED)
        elif "authorization" in request.headers:
            raise ServiceError(403, {"message": "Forbidden"})
        self.pending += request.json["credentials"]
        return Response(202, {})
