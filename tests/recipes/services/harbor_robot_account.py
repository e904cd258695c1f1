"""Harbor, after `api/v2.0/swagger.yaml` and `src/server` of goharbor/harbor."""

import re

from mocking import PAGE_SIZE, Json, Key, Request, Response, ServiceError, TargetService, route

PROJECT = "2048"


def _error(status: int, code: str) -> ServiceError:
    return ServiceError(status, {"errors": [{"code": code, "message": code.lower()}]})


def _describe(key: Key) -> Json:
    return {
        "id": int(key.id),
        "name": key.owner,
        "editable": True,
        "disable": not key.is_active,
        "expires_at": int(key.expires or -1),
        "permissions": [{"kind": "project", "namespace": PROJECT, "access": key.rights}],
    }


class Mock(TargetService):
    variants = ("project", "system")

    def set_up(self) -> None:
        self.is_system = self.variant == "system"
        prefix = "bot_" if self.is_system else f"robot${PROJECT}+"
        self.accounts = (prefix + "ci",) if self.is_system else (prefix + "ci", prefix + "ci-2")
        access = [{"resource": "repository", "action": action} for action in ("pull", "push")]
        names = ("old-ci", "ci-eu", "scanner", "ci", "ci-2")
        self.robots = [Key(prefix + name, id=str(number), rights=access) for number, name in enumerate(names, 1)]
        # These are the same permissions, as another client writes them.
        self.robots[-1].rights = [it | {"effect": "allow"} for it in reversed(access)]
        self.keys = [Key("revolve"), *self.robots]
        self.params |= {"username": "revolve"} | ({} if self.is_system else {"project": PROJECT})
        self.access = {"password": self.keys[0].secret}

    def create_existing_key(self) -> Key:
        return self.keys_of(self.accounts[0])[0]

    def authenticate(self, request: Request) -> Key:
        if key := self.find_accepted_key(lambda key: (key.owner, key.secret) == request.basic):
            return key
        raise _error(401, "UNAUTHORIZED")

    @route("GET", "/v2/")
    def log_in(self, request: Request) -> Response:
        self.authenticate(request)
        return Response(200, {})

    @route("GET", "/api/v2.0/users/current")
    def get_user(self, request: Request) -> Response:
        if self.authenticate(request) in self.robots:
            raise _error(412, "PRECONDITION")
        return Response(200, {"username": "revolve", "sysadmin_flag": self.is_system})

    @route("GET", f"/api/v2.0/projects/{PROJECT}")
    def get_public_project(self, request: Request) -> Response:
        """Treat a wrong password as an anonymous request."""
        assert request.headers["x-is-resource-name"] == "true"
        is_member = request.basic == ("revolve", self.keys[0].secret)
        return Response(200, {"project_id": 7} | ({"current_user_role_id": 1} if is_member else {}))

    @route("GET", "/api/v2.0/robots")
    def list_robots(self, request: Request) -> Response:
        self.authenticate(request)
        if request.query["q"] != ("Level=system" if self.is_system else "Level=project,ProjectID=7"):
            raise _error(403, "FORBIDDEN")
        page = int(request.query["page"])
        rest = self.robots[(page - 1) * PAGE_SIZE :]
        links = {"Link": f'</api/v2.0/robots?page={page + 1}>; rel="next"'} if len(rest) > PAGE_SIZE else {}
        return Response(200, [_describe(key) for key in rest[:PAGE_SIZE]], links)

    @route("PATCH", "/api/v2.0/robots/{id}")
    def set_secret(self, request: Request, robot_id: str) -> Response:
        # No permission lets a robot do this (goharbor/harbor#23299).
        if self.authenticate(request) in self.robots:
            raise _error(403, "FORBIDDEN")
        if not re.fullmatch(r"(?=.*[a-z])(?=.*[A-Z])(?=.*\d).{8,128}", request.json["secret"]):
            raise _error(400, "BAD_REQUEST")
        self.find_key(robot_id, _error(404, "NOT_FOUND")).secret = request.json["secret"]
        return Response(200, {})
