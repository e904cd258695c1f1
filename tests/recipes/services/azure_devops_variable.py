"""Variable groups in Azure DevOps, checked against `taskAgent.json` 7.1 of MicrosoftDocs/vsts-rest-api-specs."""

import secrets

from mocking import Json, Request, Response, StoreService, route

GROUPS = "/acme/Web%20Shop/_apis/distributedtask/variablegroups"
REFERENCES = "variableGroupProjectReferences"


class Mock(StoreService):
    def set_up(self) -> None:
        self.params = {"url": f"{self.url}/acme", "project": "Web Shop", "group": "prod & eu"}
        self.access = {"token": secrets.token_hex(20)}
        self.refused_access = {"token": secrets.token_hex(20)}
        references = [{"name": "prod & eu", "projectReference": {"name": name}} for name in ("Web Shop", "Billing")]
        self.groups: dict[int, Json] = {
            1: {"name": "vault", "type": "AzureKeyVault"},
            2: {"name": "prod & eu", "type": "Vsts", "description": "Production", REFERENCES: references},
        }
        self.variables: Json = {"region": {"value": "eu"}}
        self.write_entry("signing.key", "hidden")

    def read_entry(self, path: str) -> str | None:
        return self.variables[path]["value"] if path in self.variables else None

    def write_entry(self, path: str, value: str) -> None:
        self.variables[path] = {"value": value, "isSecret": True, "isReadOnly": True}

    def handle(self, request: Request) -> Response:
        if "/_apis/" in request.path:
            assert request.query["api-version"] == "7.1"
            # See microsoft/azure-devops-auth-samples#52.
            if request.basic[1] not in (self.access["token"], self.refused_access["token"]):
                return Response(203, "<html><title>Sign In</title></html>", {"content-type": "text/html"})
        return super().handle(request)

    def describe(self, group_id: int) -> Json:
        variables = {name: it | {"value": None} if it.get("isSecret") else it for name, it in self.variables.items()}
        return self.groups[group_id] | {"id": group_id, "variables": variables}

    @route("GET", GROUPS)
    def list_groups(self, request: Request) -> Response:
        # A group from this list cannot be sent back as an update (microsoft/azure-devops-node-api#424).
        is_allowed = request.query.get("actionFilter") != "manage" or request.basic[1] == self.access["token"]
        groups = [self.describe(group_id) | {REFERENCES: None} for group_id in self.groups if is_allowed]
        found = [it for it in groups if it["name"] == request.query["groupName"]]
        return Response(200, {"count": len(found), "value": found})

    @route("GET", GROUPS + "/{id}")
    def get_group(self, _: Request, group_id: str) -> Response:
        return Response(200, self.describe(int(group_id)))

    @route("PUT", "/acme/_apis/distributedtask/variablegroups/2")
    def replace_group(self, request: Request) -> Response:
        """Omitted variables are deleted, and null keeps a secret (microsoft/terraform-provider-azuredevops#1433)."""
        if request.basic[1] != self.access["token"]:
            return Response(403, {"message": "no permission for the variable group"})
        body = request.json
        variables = body.pop("variables")
        assert body == self.groups[2], "the group's settings must be kept"
        for name, variable in variables.items():
            before = self.variables[name]
            assert variable | {"value": before["value"]} == before, "a variable's flags must be kept"
            if variable.get("isSecret") and variable["value"] is None:
                variable["value"] = before["value"]
        self.variables = variables
        return Response(200, self.describe(2))
