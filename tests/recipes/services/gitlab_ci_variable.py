"""CI/CD variables of a GitLab project or group."""

import re

from mocking import Json, Request, Response, ServiceError, StoreService, route
from services._gitlab import OWNER, GitLabService, gitlab_error


class Mock(GitLabService, StoreService):
    def set_up(self) -> None:
        super().set_up()
        self.params["environment_scope"] = "review/*"
        self.access = {"token": self.add_token("revolve", ["api"]).secret}
        self.refused_access = {"token": self.add_token("reader", ["read_api"]).secret}
        self.variables: dict[str, Json] = {"HIDDEN": {"key": "HIDDEN", "value": None, "masked": True, "hidden": True}}

    def read_entry(self, path: str) -> str | None:
        return self.variables[path]["value"] if path in self.variables else None

    def write_entry(self, path: str, value: str) -> None:
        self.variables[path] = {"key": path, "value": value, "masked": False, "protected": False, "raw": False}

    def find_variable(self, request: Request, owner_type: str, key: str) -> Json:
        self.authorize(request, owner_type)
        assert request.query["filter[environment_scope]"] == "review/*"
        if key not in self.variables:
            raise gitlab_error(404, "Variable Not Found")
        return self.variables[key]

    def save_variable(self, variable: Json) -> Json:
        assert variable["raw"] is True, "GitLab would expand a `$` in the value"
        if variable["masked"] and not re.fullmatch(r"\S{8,}", variable["value"]):
            raise ServiceError(400, {"message": {"value": ["is invalid"]}})
        self.variables[variable["key"]] = variable
        return variable

    @route("GET", OWNER + "/variables/{key}")
    def get_variable(self, request: Request, owner_type: str, key: str) -> Response:
        return Response(200, self.find_variable(request, owner_type, key))

    @route("POST", OWNER + "/variables")
    def create_variable(self, request: Request, owner_type: str) -> Response:
        self.authorize(request, owner_type)
        assert [request.json[name] for name in ("environment_scope", "protected", "masked")] == ["review/*", True, True]
        if request.json["key"] in self.variables:
            return Response(400, {"message": {"key": ["has already been taken"]}})
        return Response(201, self.save_variable(request.json))

    @route("PUT", OWNER + "/variables/{key}")
    def update_variable(self, request: Request, owner_type: str, key: str) -> Response:
        assert not {"masked", "protected", "variable_type"} & set(request.json), "the settings were not kept"
        return Response(200, self.save_variable(self.find_variable(request, owner_type, key) | request.json))

    @route("DELETE", OWNER + "/variables/{key}")
    def delete_variable(self, request: Request, owner_type: str, key: str) -> Response:
        del self.variables[self.find_variable(request, owner_type, key)["key"]]
        return Response(204)
