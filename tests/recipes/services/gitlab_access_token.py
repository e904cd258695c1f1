"""Access tokens of a GitLab project or group."""

import time

from mocking import DAY, Json, Key, Request, Response, TargetService, route
from services._gitlab import OWNER, GitLabService, gitlab_error, parse_expiry

PAGE_SIZE = 5
MAINTAINER = 40


class Mock(GitLabService, TargetService):
    accounts = ("deploy",)
    reports = ("expires", "lastUsed")
    rights_params = ("scopes", "role")

    def set_up(self) -> None:
        super().set_up()
        self.descriptions: dict[Key, str] = {}
        self.params |= {"scopes": "read_repository, read_registry", "role": "developer"}
        self.own_expiry = (time.time() // DAY + 20) * DAY
        self.own_key = self.add_token("revolve", ["api"], self.own_expiry)
        self.own_key.name = "deploy"
        self.access = {"token": self.own_key.secret}
        self.add_token("deploy-test", ["api"])

    def create_existing_key(self) -> Key:
        key = self.add_token("deploy", ["read_registry", "write_registry"])
        key.rights = (self.scopes[key], MAINTAINER)
        # This is so recent that Revolve's own requests do not update it.
        key.last_used = time.time() - 60
        return key

    def describe(self, key: Key) -> Json:
        level = key.rights[1] if key.rights else MAINTAINER
        details = {"name": key.name or key.owner, "description": self.descriptions.get(key), "access_level": level}
        return super().describe(key) | details

    def verify(self) -> None:
        assert self.own_key.is_active

    @route("GET", OWNER)
    def get_owner(self, request: Request, owner_type: str) -> Response:
        self.authorize(request, owner_type)
        return Response(200, {"id": 42})

    @route("GET", OWNER + "/access_tokens")
    def list_tokens(self, request: Request, owner_type: str) -> Response:
        """Ignore `state`, as older releases do."""
        self.authorize(request, owner_type)
        page = int(request.query.get("page", 1))
        tokens = [self.describe(key) for key in self.keys[(page - 1) * PAGE_SIZE : page * PAGE_SIZE]]
        return Response(200, tokens, {"x-next-page": str(page + 1) if page * PAGE_SIZE < len(self.keys) else ""})

    @route("POST", OWNER + "/access_tokens")
    def create_token(self, request: Request, owner_type: str) -> Response:
        self.authorize(request, owner_type)
        if request.json["access_level"] > MAINTAINER:
            raise gitlab_error(400, "Bad request - Access level of the token can't be greater than that of its creator")
        key = self.add_token(request.json["name"], request.json["scopes"], parse_expiry(request))
        self.descriptions[key] = request.json["description"]
        key.rights = (sorted(request.json["scopes"]), request.json["access_level"])
        assert "role" not in self.params or key.rights == (["read_registry", "read_repository"], 30)
        return Response(201, self.describe(key) | {"token": key.secret})

    @route("GET", OWNER + "/access_tokens/{id}")
    def get_token(self, request: Request, owner_type: str, token_id: str) -> Response:
        self.authorize(request, owner_type)
        return Response(200, self.describe(self.find_key(token_id, gitlab_error(404, "Not Found"))))

    @route("DELETE", OWNER + "/access_tokens/{id}")
    def revoke_token(self, request: Request, owner_type: str, token_id: str) -> Response:
        self.authorize(request, owner_type)
        key = self.find_key(token_id, gitlab_error(404, "Not Found"))
        if not key.is_active:
            raise gitlab_error(400, "Bad request - the bot user is gone")
        key.is_active = False
        return Response(204)
