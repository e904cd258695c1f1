"""Secrets and their versions in Google Cloud Secret Manager."""

import base64

from mocking import Request, Response, StoreService, route
from services._google import GoogleService, google_error

SECRETS = "/v1/projects/shop/secrets"


class Mock(GoogleService, StoreService):
    variants = ("bundle", "value")

    def set_up(self) -> None:
        super().set_up()
        self.params["format"] = self.variant
        # An administrator has created this secret, without a version.
        self.versions: dict[str, list[bytes]] = {"first": []}
        self.refused_access = {"key_file": self.add_key_file("other@shop.iam.gserviceaccount.com").secret}

    def read_entry(self, path: str) -> str | None:
        return self.versions[path][-1].decode() if self.versions.get(path) else None

    def write_entry(self, path: str, value: str) -> None:
        self.versions.setdefault(path, []).append(value.encode())

    def latest_name(self, secret: str) -> str:
        return f"projects/123/secrets/{secret}/versions/{len(self.versions[secret])}"

    @route("POST", SECRETS)
    def create_secret(self, request: Request) -> Response:
        secret = request.query["secretId"]
        if secret in self.versions:
            raise google_error(409, "ALREADY_EXISTS")
        self.versions[secret] = []
        return Response(200, {"name": f"projects/123/secrets/{secret}", "replication": request.json["replication"]})

    @route("POST", SECRETS + "/{id}:addVersion")
    def add_version(self, request: Request, secret: str) -> Response:
        if secret not in self.versions:
            raise google_error(404, "NOT_FOUND")
        self.versions[secret].append(base64.b64decode(request.json["payload"]["data"], validate=True))
        return Response(200, {"name": self.latest_name(secret), "state": "ENABLED"})

    @route("GET", SECRETS + "/{id}/versions/latest:access")
    def access_version(self, _: Request, secret: str) -> Response:
        if not self.versions.get(secret):
            raise google_error(404, "NOT_FOUND")
        data = base64.b64encode(self.versions[secret][-1]).decode()
        return Response(200, {"name": self.latest_name(secret), "payload": {"data": data}})

    @route("POST", SECRETS + "/{id}:testIamPermissions")
    def test_permissions(self, request: Request, secret: str) -> Response:
        return Response(200, request.json if secret in self.versions and secret != "read-only" else {})
