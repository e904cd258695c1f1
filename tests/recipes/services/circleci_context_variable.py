"""Environment variables of a CircleCI context, checked with `circleci-sdk-go`."""

import secrets
import time

from mocking import Request, Response, ServiceError, StoreService, format_time, route

CONTEXT = "33333333-3333-4333-8333-333333333333"
VARIABLE = "/api/v2/context/{id}/environment-variable/{name}"


class Mock(StoreService):
    def set_up(self) -> None:
        self.params["context_id"] = CONTEXT
        self.access = {"token": secrets.token_hex(20)}
        self.refused_access = {"token": secrets.token_hex(20)}
        self.values: dict[str, str] = {}
        self.is_throttled = True

    def read_entry(self, path: str) -> str | None:
        return self.values.get(path)

    def write_entry(self, path: str, value: str) -> None:
        self.values[path] = value

    def authorize(self, request: Request, context: str) -> None:
        token = request.headers.get("circle-token")
        if token not in (self.access["token"], self.refused_access["token"]):
            raise ServiceError(401, {"message": "You must log in first."})
        if context != CONTEXT:
            raise ServiceError(404, {"message": "context not found"})
        if request.method != "GET" and token != self.access["token"]:
            raise ServiceError(403, {"message": "Forbidden"})

    @route("GET", "/api/v2/context/{id}")
    def get_context(self, request: Request, context: str) -> Response:
        self.authorize(request, context)
        return Response(200, {"id": context, "name": "production", "created_at": format_time(time.time())})

    @route("PUT", VARIABLE)
    def put_variable(self, request: Request, context: str, name: str) -> Response:
        # The first write is throttled (mrolla/terraform-provider-circleci#144).
        self.authorize(request, context)
        if self.is_throttled:
            self.is_throttled = False
            return Response(429, {"message": "API rate limit exceeded"}, {"retry-after": "1"})
        self.values[name] = request.json["value"]
        now = format_time(time.time())
        return Response(200, {"variable": name, "context_id": context, "created_at": now, "updated_at": now})

    @route("DELETE", VARIABLE)
    def delete_variable(self, request: Request, context: str, name: str) -> Response:
        self.authorize(request, context)
        assert name not in self.values, "a variable that cannot be read back must never be deleted"
        return Response(200, {"message": "Environment variable deleted."})
