"""The API keys of a Datadog organization."""

from mocking import Request, Response, route
from services._datadog import FORBIDDEN, DatadogKeys


class Mock(DatadogKeys):
    key_type = "api_keys"
    last_use_field = "date_last_used"
    rights_params = ("remote_config",)
    rights_field = "remote_config_read_enabled"
    unusual_rights = False

    @route("GET", "/api/v1/validate")
    def validate(self, request: Request) -> Response:
        self.find_valid_key(request.headers["dd-api-key"], FORBIDDEN)
        return Response(200, {"valid": True})

    @route("GET", "/api/v2/api_keys")
    @route("POST", "/api/v2/api_keys")
    def list_or_create(self, request: Request) -> Response:
        return super().list_or_create(request)

    @route("DELETE", "/api/v2/api_keys/{id}")
    def delete(self, request: Request, key_id: str) -> Response:
        return super().delete(request, key_id)
