"""The keys of a storage account in Resource Manager, and the Shared Key authorization of the blob service."""

import base64
import hmac
import secrets
import time
from dataclasses import replace
from email.utils import parsedate_to_datetime

from mocking import Key, Request, Response, TargetService, format_time, route
from services._azure import AzureService

ACCOUNT = "/subscriptions/sub/resourceGroups/shop/providers/Microsoft.Storage/storageAccounts/orders"
SIGNED_HEADERS = (
    *("content-encoding", "content-language", "content-length", "content-md5", "content-type", "date"),
    *("if-modified-since", "if-match", "if-none-match", "if-unmodified-since", "range"),
)


class Mock(AzureService, TargetService):
    accounts = ("key1", "key2")

    def set_up(self) -> None:
        super().set_up()
        self.params |= {
            "subscription_id": "sub",
            "resource_group": "shop",
            "storage_account": "orders",
            "storage_url": self.url,
        }
        self.slots = {name: self.add_key(Key(name, name, _generate_secret())) for name in self.accounts}

    def create_existing_key(self) -> Key:
        return replace(self.slots["key1"])

    @route("POST", f"{ACCOUNT}/listKeys")
    def list_keys(self, request: Request) -> Response:
        self.authorize(request, self.url, "AuthorizationFailed")
        assert request.query["api-version"] == "2023-05-01"
        assert "content-length" in request.headers
        keys = [
            {"keyName": key.id, "value": key.secret, "permissions": "Full", "creationTime": format_time(key.created)}
            for key in self.slots.values()
        ]
        return Response(200, {"keys": keys})

    @route("POST", f"{ACCOUNT}/regenerateKey")
    def regenerate_key(self, request: Request) -> Response:
        self.authorize(request, self.url, "AuthorizationFailed")
        self.slots[request.json["keyName"]].secret = _generate_secret()
        return self.list_keys(request)

    @route("GET", "/")
    def list_containers(self, request: Request) -> Response:
        assert request.query["comp"] == "list"
        assert abs(parsedate_to_datetime(request.headers["x-ms-date"]).timestamp() - time.time()) < 900
        lines = [
            request.method,
            *(request.headers.get(name, "") for name in SIGNED_HEADERS),
            *(f"{name}:{value}" for name, value in sorted(request.headers.items()) if name.startswith("x-ms-")),
            f"/orders{request.path}",
            *(f"{name}:{value}" for name, value in sorted(request.query.items())),
        ]
        headers = {"content-type": "application/xml"}

        def has_signed(key: Key) -> bool:
            signature = hmac.digest(base64.b64decode(key.secret), "\n".join(lines).encode(), "sha256")
            return request.authorization("SharedKey") == f"orders:{base64.b64encode(signature).decode()}"

        if self.find_accepted_key(lambda key: key.owner in self.slots and has_signed(key)):
            return Response(200, "<EnumerationResults><Containers/><NextMarker/></EnumerationResults>", headers)
        detail = "<AuthenticationErrorDetail>The MAC signature does not match.</AuthenticationErrorDetail>"
        headers["x-ms-error-code"] = "AuthenticationFailed"
        return Response(
            403, f"<Error><Code>AuthenticationFailed</Code><Message>refused</Message>{detail}</Error>", headers
        )


def _generate_secret() -> str:
    return base64.b64encode(secrets.token_bytes(64)).decode()
