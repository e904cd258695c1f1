"""A leaked Slack token, after the documentation of clients for `auth.test` and `auth.revoke`."""

import secrets

from mocking import Key, Request, Response, SelfRevokingService, ServiceError, route

REVOKED = ServiceError(200, {"ok": False, "error": "token_revoked"})


class Mock(SelfRevokingService):
    def create_key(self) -> Key:
        return self.add_key(Key("dev", secret=f"xoxb-{10**11}-{10**12}-{secrets.token_hex(12)}"))

    @route("POST", "/api/auth.test")
    def test_token(self, request: Request) -> Response:
        return Response(200, {"ok": True, "user": self.find_valid_key(request.bearer, REVOKED).owner})

    @route("POST", "/api/auth.revoke")
    def revoke(self, request: Request) -> Response:
        self.find_valid_key(request.bearer, REVOKED).is_active = False
        return Response(200, {"ok": True, "revoked": True})
