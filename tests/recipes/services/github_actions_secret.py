"""GitHub Actions secrets. The mock opens their sealed boxes with libsodium."""

import base64
import secrets
import time
from email.utils import formatdate

from cryptography.hazmat.primitives.serialization import PrivateFormat
from nacl.public import PrivateKey, SealedBox

from mocking import Request, Response, ServiceError, StoreService, format_time, route
from services._rsa_jwt import generate_pem, verify_jwt

LOCATIONS = {
    "repository": ("/repos/acme/shop/actions", {"repository": "shop"}),
    "app": ("/repos/acme/shop/actions", {"repository": "shop", "app_id": "7", "installation_id": "42"}),
    "environment": ("/repos/acme/shop/environments/eu%2Fprod%201", {"repository": "shop", "environment": "eu/prod 1"}),
    "organization": ("/orgs/acme/actions", {}),
}


class Mock(StoreService):
    variants = tuple(LOCATIONS)
    # The ids of the repositories that share an organization's secret, as a write must repeat them.
    repository_ids: tuple[int | str, ...] = (1, 2)

    def set_up(self) -> None:
        self.base, params = LOCATIONS[self.variant]
        self.params |= {"owner": "acme"} | params
        self.token = secrets.token_hex(20)
        self.access = (
            {"private_key": generate_pem(PrivateFormat.TraditionalOpenSSL)}
            if self.variant == "app"
            else {"token": self.token}
        )
        self.refused_access = {"token": secrets.token_hex(20)}
        self.box_key = PrivateKey.generate()
        self.values: dict[str, str] = {}
        self.updated: dict[str, float] = {}

    def read_entry(self, path: str) -> str | None:
        return self.values.get(path)

    def write_entry(self, path: str, value: str) -> None:
        self.values[path] = value
        self.updated[path] = time.time()

    @route("POST", "/_mock/age")
    def control_age(self, request: Request) -> Response:
        """Move every write into the past."""
        self.updated = {name: updated - request.json["seconds"] for name, updated in self.updated.items()}
        return Response(200, {})

    def authorize(self, request: Request) -> None:
        assert request.path.startswith(f"{self.base}/secrets/")
        if request.bearer not in (self.token, self.refused_access["token"]):
            raise ServiceError(401, {"message": "Bad credentials"})
        if "user-agent" not in request.headers or (request.method != "GET" and request.bearer != self.token):
            raise ServiceError(403, {"message": "Resource not accessible"})

    @route("POST", "/app/installations/42/access_tokens")
    def sign_in(self, request: Request) -> Response:
        assert "user-agent" in request.headers
        claims = verify_jwt(request.bearer, self.access["private_key"])
        assert claims["iss"] == "7"
        assert claims["iat"] <= time.time() < claims["exp"] <= time.time() + 600
        return Response(201, {"token": self.token, "expires_at": format_time(time.time() + 3600)})

    @route("GET", "/{+base}/secrets/public-key")
    def get_public_key(self, request: Request, _: str) -> Response:
        self.authorize(request)
        return Response(200, {"key_id": "0123", "key": base64.b64encode(bytes(self.box_key.public_key)).decode()})

    @route("GET", "/{+base}/secrets/{name}")
    def get_secret(self, request: Request, _: str, name: str) -> Response:
        self.authorize(request)
        if name not in self.values:
            return Response(404, {"message": "Not Found"})
        updated = format_time(self.updated[name])
        sharing = {"visibility": "selected"} if self.variant == "organization" else {}
        secret = {"name": name, "created_at": updated, "updated_at": updated} | sharing
        return Response(200, secret, {"date": formatdate(usegmt=True)})

    @route("GET", "/orgs/acme/{product}/secrets/{name}/repositories")
    def list_repositories(self, request: Request, *_: str) -> Response:
        self.authorize(request)
        page = int(request.query["page"])
        headers = {"link": f'<{self.url}{request.path}?page=2>; rel="next"'} if page == 1 else {}
        return Response(200, {"total_count": 2, "repositories": [{"id": page}]}, headers)

    @route("PUT", "/{+base}/secrets/{name}")
    def put_secret(self, request: Request, _: str, name: str) -> Response:
        self.authorize(request)
        if name == "FAILING":
            raise ServiceError(502, {"message": "Server Error"})
        body = request.json
        sealed = base64.b64decode(body.pop("encrypted_value"), validate=True)
        sharing = {"visibility": "selected", "selected_repository_ids": list(self.repository_ids)}
        assert body == {"key_id": "0123"} | (sharing if self.variant == "organization" else {})
        response = Response(204) if name in self.values else Response(201, {})
        self.write_entry(name, SealedBox(self.box_key).decrypt(sealed).decode())
        return response

    @route("DELETE", "/{+base}/secrets/{name}")
    def delete_secret(self, request: Request, _: str, name: str) -> Response:
        self.authorize(request)
        assert name not in self.values, "a secret that cannot be read back must never be deleted"
        return Response(404, {"message": "Not Found"})
