"""The application keys of a Datadog service account."""

from mocking import Request, Response, route
from services._datadog import FORBIDDEN, DatadogKeys

SERVICE_ACCOUNT = "00000000-0000-0000-0000-000000000001"
KEYS = f"/api/v2/service_accounts/{SERVICE_ACCOUNT}/application_keys"


class Mock(DatadogKeys):
    key_type = "application_keys"
    last_use_field = "last_used_at"
    rights_params = ("scopes",)
    rights_field = "scopes"

    def set_up(self) -> None:
        super().set_up()
        self.unusual_rights = ["dashboards_write", "slos_read"]
        self.params |= {"service_account_id": SERVICE_ACCOUNT, "scopes": "dashboards_read, monitors_read"}

    @route("GET", "/api/v2/validate_keys")
    def validate(self, request: Request) -> Response:
        if request.headers["dd-api-key"] != self.access["api_key"]:
            raise FORBIDDEN
        self.find_valid_key(request.headers["dd-application-key"], FORBIDDEN)
        return Response(200, {"status": "ok"})

    @route("GET", KEYS)
    @route("POST", KEYS)
    def list_or_create(self, request: Request) -> Response:
        if request.body and "scopes" in self.params:
            assert request.json["data"]["attributes"]["scopes"] == ["dashboards_read", "monitors_read"]
        return super().list_or_create(request)

    @route("DELETE", KEYS + "/{id}")
    def delete(self, request: Request, key_id: str) -> Response:
        return super().delete(request, key_id)
