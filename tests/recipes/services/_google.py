"""The sign-in with a service account's key that Google's services share."""

import json
import secrets
import time

from mocking import Json, Key, Request, Response, Service, ServiceError, route
from services._rsa_jwt import generate_pem, verify_jwt


def google_error(code: int, status: str, reason: str = "") -> ServiceError:
    """Build a `google.rpc.Status` error."""
    details = [{"@type": "type.googleapis.com/google.rpc.ErrorInfo", "reason": reason}] if reason else []
    return ServiceError(
        code, {"error": {"code": code, "status": status, "message": status.lower(), "details": details}}
    )


def paginate(request: Request, member: str, items: list[Json]) -> Response:
    """Return a page of two items. Google omits an empty list."""
    start = int(request.query.get("pageToken", 0))
    page: Json = {member: items[start : start + 2]} if items else {}
    return Response(200, page | ({"nextPageToken": str(start + 2)} if start + 2 < len(items) else {}))


class GoogleService(Service):
    own_account = "revolve@shop.iam.gserviceaccount.com"

    def set_up(self) -> None:
        self.params |= {"project": "shop", "token_url": f"{self.url}/token"}
        self.tokens: dict[str, Key] = {}
        self.own_key = self.add_key_file(self.own_account)
        self.access = {"key_file": self.own_key.secret}

    def add_key_file(self, email: str) -> Key:
        key = Key(email, secrets.token_hex(20))
        contents = {
            "type": "service_account",
            "project_id": "shop",
            "private_key_id": key.id,
            "private_key": generate_pem(),
            "client_email": email,
            "token_uri": self.params["token_url"],
        }
        key.secret = json.dumps(contents, indent=2)
        self.keys.append(key)
        return key

    @route("POST", "/token")
    def sign_in(self, request: Request) -> Response:
        assert request.form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"

        def read_claims(key: Key) -> Json:
            return verify_jwt(request.form["assertion"], json.loads(key.secret)["private_key"]) or {}

        key = self.find_accepted_key(lambda key: "@" in key.owner and read_claims(key).get("iss") == key.owner)
        if key is None:
            return Response(400, {"error": "invalid_grant", "error_description": "Invalid JWT Signature."})
        claims = read_claims(key)
        assert claims["aud"] == self.params["token_url"]
        assert claims["iat"] <= time.time() < claims["exp"] <= claims["iat"] + 3600
        token = secrets.token_hex(20)
        if claims["scope"] == "https://www.googleapis.com/auth/cloud-platform":
            self.tokens[token] = key
        return Response(200, {"access_token": token, "expires_in": 3599, "token_type": "Bearer"})

    def handle(self, request: Request) -> Response:
        if request.path.startswith(("/v1/", "/v2/")):
            if request.bearer not in self.tokens:
                raise google_error(401, "UNAUTHENTICATED")
            if self.tokens[request.bearer] is not self.own_key:
                raise google_error(403, "PERMISSION_DENIED")
        return super().handle(request)
