"""Variables of a workspace or a variable set in HCP Terraform."""

import secrets

from mocking import Json, Request, Response, ServiceError, StoreService, route

JSON_API = {"content-type": "application/vnd.api+json"}
WORKSPACE = "/api/v2/workspaces/ws-1"
VARIABLE_SET = "/api/v2/varsets/varset-1"


class Mock(StoreService):
    variants = ("workspace", "variable-set")

    def set_up(self) -> None:
        self.params["owner"] = "ws-1" if self.variant == "workspace" else "varset-1"
        self.access = {"token": secrets.token_hex(20)}
        self.refused_access = {"token": secrets.token_hex(20)}
        self.variables: list[Json] = []

    def find_variable(self, key: str) -> Json:
        return next(
            (found for found in self.variables if (found["key"], found["category"]) == (key, "terraform")), None
        )

    def read_entry(self, path: str) -> str | None:
        return found["value"] if (found := self.find_variable(path)) else None

    def write_entry(self, path: str, value: str) -> None:
        """Also add an environment variable with the same key, which Revolve must leave alone."""
        if not self.find_variable(path):
            self.variables += [
                {"key": path, "category": category, "value": "", "sensitive": False, "hcl": True}
                for category in ("env", "terraform")
            ]
        self.find_variable(path)["value"] = value

    def describe(self, index: int) -> Json:
        variable = self.variables[index]
        return {
            "id": f"var-{index}",
            "type": "vars",
            "attributes": variable | ({"value": None} if variable["sensitive"] else {}),
        }

    def handle(self, request: Request) -> Response:
        if request.path.startswith("/api/") and request.bearer != self.access["token"]:
            if request.bearer != self.refused_access["token"]:
                raise _error(401, "unauthorized")
            if request.method != "GET":
                raise _error(404, "not found")
        return super().handle(request)

    @route("GET", WORKSPACE)
    @route("GET", VARIABLE_SET)
    def get_owner(self, request: Request) -> Response:
        kind, owner = request.path.split("/")[-2:]
        permissions = {
            "can-update-variable" if kind == "workspaces" else "can-update": request.bearer == self.access["token"]
        }
        return Response(
            200, {"data": {"id": owner, "type": kind, "attributes": {"permissions": permissions}}}, JSON_API
        )

    @route("GET", f"{WORKSPACE}/vars")
    def list_all(self, _: Request) -> Response:
        return Response(200, {"data": [self.describe(index) for index in range(len(self.variables))]}, JSON_API)

    @route("GET", f"{VARIABLE_SET}/relationships/vars")
    def list_page(self, request: Request) -> Response:
        page = int(request.query.get("page[number]", 1))
        url = f"{self.url}{request.path}?page%5Bnumber%5D="
        links = {"self": f"{url}{page}", "next": f"{url}{page + 1}" if page * 2 < len(self.variables) else None}
        return Response(
            200, {"data": self.list_all(request).body["data"][page * 2 - 2 : page * 2], "links": links}, JSON_API
        )

    @route("POST", f"{WORKSPACE}/vars")
    @route("POST", f"{VARIABLE_SET}/relationships/vars")
    def create_variable(self, request: Request) -> Response:
        attributes = _parse_attributes(request)
        if self.find_variable(attributes["key"]):
            raise _error(422, "Key has already been taken")
        self.variables.append(attributes)
        return Response(201, {"data": self.describe(len(self.variables) - 1)}, JSON_API)

    @route("PATCH", WORKSPACE + "/vars/var-{index}")
    @route("PATCH", VARIABLE_SET + "/relationships/vars/var-{index}")
    def update_variable(self, request: Request, index: str) -> Response:
        assert self.variables[int(index)]["category"] == "terraform"
        self.variables[int(index)] |= _parse_attributes(request)
        return Response(200, {"data": self.describe(int(index))}, JSON_API)


def _parse_attributes(request: Request) -> Json:
    assert request.headers["content-type"] == JSON_API["content-type"]
    attributes = request.json["data"]["attributes"]
    assert (attributes["sensitive"], attributes["hcl"]) == (True, False)
    return attributes


def _error(status: int, title: str) -> ServiceError:
    return ServiceError(status, {"errors": [{"status": str(status), "title": title}]}, JSON_API)
