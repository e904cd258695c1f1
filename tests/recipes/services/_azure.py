"""The Microsoft Entra sign-in that Azure's services share."""

import secrets

from mocking import Key, Request, Response, Service, ServiceError, route

TENANT = "11111111-1111-4111-8111-111111111111"
REVOLVE_CLIENT = "22222222-2222-4222-8222-222222222222"


def azure_error(status: int, code: str, message: str) -> ServiceError:
    """Build the error body of Graph, Resource Manager and Key Vault."""
    return ServiceError(status, {"error": {"code": code, "message": message}})


class AzureService(Service):
    def set_up(self) -> None:
        self.own_key = Key(REVOLVE_CLIENT)
        self.keys.append(self.own_key)
        self.tokens: dict[str, tuple[Key, str]] = {}
        self.params |= {"tenant_id": TENANT, "client_id": REVOLVE_CLIENT, "login_url": f"{self.url}/login"}
        self.access = {"client_secret": self.own_key.secret}

    @route("POST", f"/login/{TENANT}/oauth2/v2.0/token")
    def sign_in(self, request: Request) -> Response:
        form = request.form
        assert form["grant_type"] == "client_credentials"
        login = (form["client_id"], form["client_secret"])
        key = self.find_accepted_key(lambda key: (key.owner, key.secret) == login)
        if key is None:
            is_expired = any((key.owner, key.secret) == login and not key.is_valid for key in self.keys)
            code = 7000222 if is_expired else 7000215
            return Response(
                401, {"error": "invalid_client", "error_description": f"AADSTS{code}", "error_codes": [code]}
            )
        token = secrets.token_hex(20)
        self.tokens[token] = (key, form["scope"])
        return Response(200, {"token_type": "Bearer", "expires_in": 3599, "access_token": token})

    def authorize(self, request: Request, audience: str, denial: str) -> None:
        key, scope = self.tokens.get(request.bearer, (None, ""))
        if scope != f"{audience}/.default":
            error = azure_error(401, "InvalidAuthenticationToken", "no token for this audience")
            error.response.headers["www-authenticate"] = (
                f'Bearer authorization="{self.url}/{TENANT}", resource="{audience}"'
            )
            raise error
        if key is not self.own_key:
            raise azure_error(403, denial, "the caller lacks the permission")
