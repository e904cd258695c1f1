"""Environment variables of a Vercel project, checked with `@vercel/sdk`."""

import secrets
import time

from mocking import DAY, Json, Request, Response, StoreService, route


class Mock(StoreService):
    def set_up(self) -> None:
        self.params |= {"project": "shop", "team_id": "team_acme"}
        self.access = {"token": secrets.token_hex(20)}
        # A Developer, who cannot see or change production variables.
        self.refused_access = {"token": secrets.token_hex(20)}
        self.variables: list[Json] = []
        self.conflicts: list[Response] = []
        self.add_variable("SHARED", ["production", "preview"])
        self.add_variable("SHARED_REVERSED", ["preview", "production"])
        self.add_variable("CUSTOM", ["production"], customEnvironmentIds=["env_staging"])
        self.add_variable("INTEGRATION", ["production"], configurationId="icfg_1")
        self.add_variable("SPLIT", [], customEnvironmentIds=["env_staging"])
        self.add_variable("SPLIT", ["preview"], gitBranch="demo")
        self.add_variable("SPLIT", ["preview"])
        self.add_variable("SPLIT", ["production"])

    def add_variable(self, key: str, target: list[str], **fields: Json) -> Json:
        defaults = {"id": str(len(self.variables)), "type": "sensitive", "value": "theirs", "securityIssues": []}
        self.variables.append(defaults | {"key": key, "target": target} | fields)
        return self.variables[-1]

    def find_variable(self, key: str, environment: str = "production") -> Json:
        named = (it for it in self.variables if it["key"] == key and "gitBranch" not in it)
        return next((it for it in named if environment in it["target"]), None)

    def read_entry(self, path: str) -> str | None:
        """`NAME@ENVIRONMENT` reads another environment than production."""
        return found["value"] if (found := self.find_variable(*path.split("@"))) else None

    def write_entry(self, path: str, value: str) -> None:
        (self.find_variable(path) or self.add_variable(path, ["production"]))["value"] = value

    def handle(self, request: Request) -> Response:
        if request.path.startswith("/v"):
            if request.bearer not in (self.access["token"], self.refused_access["token"]):
                return _error(403, "forbidden", "Not authorized", invalidToken=True)
            if "/projects/" in request.path and request.query.get("teamId") != "team_acme":
                return _error(404, "not_found", "Project not found")
            if request.method != "GET" and request.bearer != self.access["token"]:
                return _error(403, "forbidden", "Not authorized")
        return super().handle(request)

    @route("POST", "/_mock/contend")
    def contend(self, _: Request) -> Response:
        """Make the next attempts to create a variable collide with another client's."""
        conflict = _error(400, "envs_ongoing_update", "another update is in progress")
        self.conflicts = [conflict, Response(201, {"failed": [conflict.body]})]
        return Response(200, {})

    @route("GET", "/v5/user/tokens/current")
    def get_token(self, _: Request) -> Response:
        now = int(time.time() * 1000)
        times = {"createdAt": now, "activeAt": now, "expiresAt": now + 90 * DAY * 1000}
        return Response(200, {"token": {"id": "1", "name": "revolve", "type": "token", **times}})

    @route("GET", "/v10/projects/shop/env")
    def list_variables(self, request: Request) -> Response:
        sees_all = request.bearer == self.access["token"]
        visible = [it | {"value": ""} for it in self.variables if sees_all or "production" not in it["target"]]
        return Response(200, {"envs": visible, "hiddenProductionEnvCount": len(self.variables) - len(visible)})

    @route("POST", "/v10/projects/shop/env")
    def create_variable(self, request: Request) -> Response:
        body = request.json
        assert body["type"] == ("encrypted" if "development" in body["target"] else "sensitive")
        if self.conflicts:
            return self.conflicts.pop()
        if any(self.find_variable(body["key"], environment) for environment in body["target"]):
            return _error(400, "ENV_CONFLICT", "the variable exists already")
        return Response(201, {"created": self.add_variable(**body) | {"value": ""}, "failed": []})

    @route("PATCH", "/v9/projects/shop/env/{id}")
    def update_variable(self, request: Request, index: str) -> Response:
        # An update of a sensitive variable fails if it repeats the key (vercel/terraform-provider-vercel#154).
        variable = self.variables[int(index)]
        assert request.json.keys() == {"value"}
        assert not variable.keys() & {"gitBranch", "customEnvironmentIds", "configurationId"}
        variable |= request.json
        return Response(200, variable | {"value": ""})


def _error(status: int, code: str, message: str, **fields: Json) -> Response:
    return Response(status, {"error": {"code": code, "message": message, **fields}})
