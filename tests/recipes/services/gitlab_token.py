"""A leaked GitLab token, after GitLab's documentation of the personal access tokens API."""

import secrets

from mocking import Key, Request, Response, SelfRevokingService, ServiceError, route

UNAUTHORIZED = ServiceError(401, {"message": "401 Unauthorized"})


class Mock(SelfRevokingService):
    variants = ("default", "ineffective")

    def create_key(self) -> Key:
        return self.add_key(Key("dev", secret=f"glpat-{secrets.token_hex(19)}.01.120abcdef"))

    @route("GET", "/api/v4/personal_access_tokens/self")
    def get_own_token(self, request: Request) -> Response:
        self.find_valid_key(request.headers["private-token"], UNAUTHORIZED)
        return Response(200, {"id": 1, "active": True})

    @route("DELETE", "/api/v4/personal_access_tokens/self")
    def revoke(self, request: Request) -> Response:
        self.find_valid_key(request.headers["private-token"], UNAUTHORIZED).is_active = self.variant == "ineffective"
        return Response(204)
