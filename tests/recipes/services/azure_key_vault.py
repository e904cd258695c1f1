"""Secrets in Azure Key Vault. Tags, the content type and the expiry belong to a version."""

import secrets
import time

from mocking import DAY, Json, Key, Request, Response, StoreService, route
from services._azure import REVOLVE_CLIENT, AzureService, azure_error

LIFETIME = 90 * DAY


class Mock(AzureService, StoreService):
    variants = ("bundle", "value")

    def set_up(self) -> None:
        super().set_up()
        self.params["format"] = self.variant
        self.latest: dict[str, Json] = {}
        self.keys.append(Key(REVOLVE_CLIENT))
        self.refused_access = {"client_secret": self.keys[-1].secret}

    def read_entry(self, path: str) -> str | None:
        return self.latest[path]["value"] if path in self.latest else None

    def write_entry(self, path: str, value: str) -> None:
        self.add_version(
            path,
            {
                "value": value,
                "tags": {"team": "shop"},
                "contentType": "text/plain",
                "attributes": {"exp": int(time.time()) + LIFETIME},
            },
        )

    def add_version(self, name: str, version: Json) -> None:
        self.latest[name] = version | {
            "id": f"{self.url}/secrets/{name}/{secrets.token_hex(16)}",
            "attributes": version.get("attributes", {}) | {"enabled": True, "created": int(time.time())},
        }

    def handle(self, request: Request) -> Response:
        if request.path.startswith("/secrets/"):
            self.authorize(request, "https://vault.azure.net", "Forbidden")
            assert request.query["api-version"] == "7.4"
        return super().handle(request)

    @route("GET", "/secrets/{name}/")
    def get_secret(self, _: Request, name: str) -> Response:
        if name not in self.latest:
            raise azure_error(404, "SecretNotFound", "no such secret")
        return Response(200, self.latest[name])

    @route("PUT", "/secrets/{name}")
    def set_secret(self, request: Request, name: str) -> Response:
        assert isinstance(request.json["value"], str)
        for setting in ("tags", "contentType"):
            assert request.json.get(setting) == self.latest.get(name, {}).get(setting), f"`{setting}` was not kept"
        if "exp" in self.latest.get(name, {}).get("attributes", {}):
            remaining = request.json["attributes"]["exp"] - time.time()
            assert LIFETIME - 600 < remaining <= LIFETIME, "the lifetime was not kept"
        self.add_version(name, request.json)
        return Response(200, self.latest[name])

    @route("PATCH", "/secrets/{name}/{version}")
    def update_secret(self, request: Request, name: str, version: str) -> Response:
        assert (request.json, self.latest[name]["id"].split("/")[-1]) == ({}, version)
        if name == "read-only":
            raise azure_error(403, "Forbidden", "the caller may not set this secret")
        return Response(200, {"id": self.latest[name]["id"]})
