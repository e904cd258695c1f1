"""Databricks, after the package `databricks-sdk`. The error for a scope follows databricks/databricks-sql-go#476."""

import secrets
import time
import uuid

from mocking import DAY, Json, Key, Request, Response, ServiceError, TargetService, format_time, route

ACCOUNT_ID, ORDERS, REVOLVE = (str(uuid.UUID(digit * 32)) for digit in "abc")
PRINCIPALS = {"101": REVOLVE, "102": ORDERS}
SECRETS = "/api/2.0/{+level}/servicePrincipals/{id}/credentials/secrets"
INVALID_CLIENT = ServiceError(401, {"error": "invalid_client", "error_description": "Client authentication failed"})


def _describe(key: Key) -> Json:
    secret = {"id": key.id, "status": "ACTIVE", "expire_time": format_time(key.expires)}
    return secret | ({"scopes": key.rights} if key.rights else {})


class Mock(TargetService):
    accounts = (ORDERS,)
    reports = ("expires",)
    variants = ("workspace", "account")
    rights_params = ("scopes",)

    def set_up(self) -> None:
        own_key = self.create_secret(REVOLVE, 20 * DAY, [])
        self.own_expiry, self.token = own_key.expires, secrets.token_hex()
        self.access = {"client_secret": own_key.secret}
        self.params |= {"client_id": REVOLVE, "scopes": "all-apis"}
        self.account_path = ""
        if self.variant == "account":
            self.params |= {"account_id": ACCOUNT_ID, "scopes": "sql, jobs"}
            self.account_path = f"accounts/{ACCOUNT_ID}"

    def create_existing_key(self) -> Key:
        return self.create_secret(ORDERS, 90 * DAY, ["jobs:read", "sql"])

    def create_secret(self, client: str, lifetime: int, scopes: list[str]) -> Key:
        secret = "dose" + secrets.token_hex(16)
        return self.add_key(Key(client, secret=secret, expires=time.time() + lifetime, rights=sorted(scopes)))

    def authorize(self, request: Request, level: str, workspace_level: str = "accounts") -> None:
        assert level == (self.account_path or workspace_level)
        if request.bearer != self.token:
            raise ServiceError(403, {"error_code": "PERMISSION_DENIED", "message": "Only accessible by admins."})

    @route("POST", "/oidc/v1/token")
    @route("POST", "/oidc/{+level}/v1/token")
    def sign_in(self, request: Request, level: str = "") -> Response:
        assert (level, request.form["grant_type"]) == (self.account_path, "client_credentials")
        key, scope = self.find_valid_key(request.basic[1], INVALID_CLIENT), request.form["scope"]
        if key.owner != request.basic[0]:
            raise INVALID_CLIENT
        if key.rights and scope not in key.rights:
            reason = f"Scopes '{scope}' are not assigned to the client {key.owner}"
            raise ServiceError(403, {"error": "access_denied", "error_description": reason})
        token = self.token if key.owner == REVOLVE else secrets.token_hex()
        return Response(200, {"access_token": token, "token_type": "Bearer", "expires_in": 3600})

    @route("GET", "/api/2.0/{+level}/scim/v2/ServicePrincipals")
    def find_principal(self, request: Request, level: str) -> Response:
        self.authorize(request, level, "preview")
        for number, client in PRINCIPALS.items():
            if request.query["filter"] == f'applicationId eq "{client}"':
                return Response(200, {"totalResults": 1, "Resources": [{"id": number, "applicationId": client}]})
        return Response(200, {"totalResults": 0})

    @route("GET", SECRETS)
    def list_secrets(self, request: Request, level: str, principal: str) -> Response:
        self.authorize(request, level)
        listed = [_describe(key) for key in self.keys_of(PRINCIPALS[principal])]
        return Response(200, {"secrets": listed} if listed else {})

    @route("POST", SECRETS)
    def create(self, request: Request, level: str, principal: str) -> Response:
        self.authorize(request, level)
        lifetime = int(request.json["lifetime"].removesuffix("s"))
        assert lifetime <= 730 * DAY
        assert len(self.keys_of(PRINCIPALS[principal])) < 5
        key = self.create_secret(PRINCIPALS[principal], lifetime, request.json.get("scopes", []))
        return Response(200, _describe(key) | {"secret": key.secret})

    @route("DELETE", SECRETS + "/{secret}")
    def delete(self, request: Request, level: str, principal: str, key_id: str) -> Response:
        self.authorize(request, level)
        missing = ServiceError(404, {"error_code": "RESOURCE_DOES_NOT_EXIST"})
        self.keys.remove(self.find_key(key_id, missing, PRINCIPALS[principal]))
        return Response(200, {})
