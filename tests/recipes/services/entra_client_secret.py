"""Application passwords in Microsoft Graph."""

import secrets
import time
import uuid

from mocking import DAY, Json, Key, Request, Response, TargetService, format_time, parse_time, route
from services._azure import AzureService, azure_error

CLIENT_ID = "33333333-3333-4333-8333-333333333333"
OBJECT_ID = "44444444-4444-4444-8444-444444444444"


class Mock(AzureService, TargetService):
    accounts = (CLIENT_ID,)
    variants = ("default", "last-use")

    def set_up(self) -> None:
        super().set_up()
        self.unmanaged = self.add_secret("", time.time() + DAY)
        self.own_key.expires = self.own_expiry = time.time() + 20 * DAY
        self.reports = ("expires",)
        if self.variant == "last-use":
            self.params |= {"last_use": "true", "secret_name": "created in the portal"}
            self.reports += ("lastUsed",)

    def create_existing_key(self) -> Key:
        key = self.add_secret("created in the portal", time.time() + 300 * DAY)
        key.last_used = time.time() - DAY
        return key

    def verify(self) -> None:
        assert self.unmanaged in self.keys

    def add_secret(self, name: str, expires: float) -> Key:
        secret = f"{secrets.token_urlsafe(3)}Q~{secrets.token_urlsafe(25)}"
        return self.add_key(Key(CLIENT_ID, str(uuid.uuid4()), secret, name, expires=expires))

    def handle(self, request: Request) -> Response:
        if not request.path.startswith("/login/"):
            self.authorize(request, self.url, "Authorization_RequestDenied")
        return super().handle(request)

    @route("GET", "/v1.0/applications(appId='{id}')")
    def get_application(self, _: Request, client_id: str) -> Response:
        if not self.keys_of(client_id):
            raise azure_error(404, "Request_ResourceNotFound", "no such application")
        return Response(
            200, {"id": OBJECT_ID, "passwordCredentials": [_describe(key) for key in self.keys_of(client_id)]}
        )

    @route("POST", f"/v1.0/applications/{OBJECT_ID}/addPassword")
    def add_password(self, request: Request) -> Response:
        wanted = request.json["passwordCredential"]
        expires = parse_time(wanted["endDateTime"])
        assert expires
        assert time.time() < expires <= time.time() + 730 * DAY
        key = self.add_secret(wanted["displayName"], expires)
        return Response(200, _describe(key) | {"secretText": key.secret})

    @route("POST", f"/v1.0/applications/{OBJECT_ID}/removePassword")
    def remove_password(self, request: Request) -> Response:
        missing = azure_error(400, "Request_BadRequest", "No password credential found with keyId")
        self.keys.remove(self.find_key(request.json["keyId"], missing, CLIENT_ID))
        return Response(204)

    @route("GET", "/beta/reports/appCredentialSignInActivities")
    def report_usage(self, request: Request) -> Response:
        assert self.variant == "last-use"
        if "$skiptoken" not in request.query:
            assert request.query["$filter"] == f"appId eq '{CLIENT_ID}'"
            return Response(200, {"value": [], "@odata.nextLink": f"{self.url}{request.path}?$skiptoken=2"})
        rows = [
            {"keyId": key.id, "signInActivity": {"lastSignInDateTime": format_time(key.last_used)}}
            for key in self.keys_of(CLIENT_ID)
            if key.last_used
        ]
        return Response(200, {"value": rows})


def _describe(key: Key) -> Json:
    return {
        "keyId": key.id,
        "displayName": key.name or None,
        "hint": key.secret[:3],
        "secretText": None,
        "startDateTime": format_time(key.created),
        "endDateTime": format_time(key.expires),
    }
