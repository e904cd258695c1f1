"""A GitLab token that rotates itself."""

from mocking import Key, Request, Response, TargetService, route
from services._gitlab import OWNER, GitLabService, parse_expiry


class Mock(GitLabService, TargetService):
    accounts = ("deploy",)
    variants = ("personal", "project")
    reports = ("expires",)

    def set_up(self) -> None:
        super().set_up()
        self.first_value = self.add_token("deploy", ["read_registry", "self_rotate"]).secret
        self.add_token("laptop", ["api"])

    def create_existing_key(self) -> Key:
        return self.keys[0]

    @route("POST", "/api/v4/personal_access_tokens/self/rotate")
    @route("POST", OWNER + "/access_tokens/self/rotate")
    def rotate_token(self, request: Request, owner_type: str = "personal") -> Response:
        assert owner_type.removesuffix("s") == self.variant
        family = self.keys_of("deploy")
        # GitLab treats the rotation of a revoked token as a sign of theft, and revokes its successors.
        if any(key.secret == request.headers["private-token"] and not key.is_active for key in family):
            for key in family:
                key.is_active = False
        old = self.authenticate(request, "api", "self_rotate")
        new = self.add_token(old.owner, self.scopes[old], parse_expiry(request))
        old.is_active = False
        return Response(200, self.describe(new) | {"token": new.secret})

    @route("DELETE", "/api/v4/personal_access_tokens/self")
    def revoke_token(self, request: Request) -> Response:
        self.authenticate(request).is_active = False
        return Response(204)
