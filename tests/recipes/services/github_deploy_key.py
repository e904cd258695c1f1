"""GitHub deploy keys, after GitHub's OpenAPI description. An SSH server accepts exactly the registered keys."""

import itertools
import secrets
import socket
import time

import asyncssh
from cryptography.hazmat.primitives.serialization import PrivateFormat

from mocking import DAY, PAGE_SIZE, Json, Key, NamedKeyService, Request, Response, ServiceError, format_time, route
from services._key_pairs import KeyPair, KeyPairService
from services._rsa_jwt import generate_pem, verify_jwt

KEYS = "/repos/acme/shop/keys"
NOT_FOUND = ServiceError(404, {"message": "Not Found"})


def format_public_key(key: asyncssh.SSHKey) -> str:
    """Omit the comment, as GitHub does."""
    return " ".join(key.export_public_key().decode().split()[:2])


class SshServer(asyncssh.SSHServer):
    def __init__(self, service: KeyPairService) -> None:
        self.service = service

    def public_key_auth_supported(self) -> bool:
        return True

    def validate_public_key(self, username: str, key: asyncssh.SSHKey) -> bool:
        return username == "git" and any(it.public == format_public_key(key) for it in self.service.pairs)


class Mock(KeyPairService, NamedKeyService):
    variants = ("token", "app")
    # Flux puts a path in the titles of its keys.
    accounts = ("flux-main-./clusters/prod",)
    reports = ("lastUsed",)
    rights_params = ("read_only",)

    def set_up(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.host_key = asyncssh.generate_private_key("ssh-ed25519")
        port = self.listener.getsockname()[1]
        self.params |= {
            "owner": "acme",
            "repository": "shop",
            "ssh_host": f"127.0.0.1:{port}",
            "known_hosts": f"[127.0.0.1]:{port} {format_public_key(self.host_key)}",
        }
        self.token = secrets.token_hex(20)
        if self.variant == "app":
            self.params |= {"app_id": "7", "installation_id": "42", "read_only": "false"}
            self.access = {"private_key": generate_pem(PrivateFormat.TraditionalOpenSSL)}
        else:
            self.access = {"token": self.token}
            self.own_expiry = time.time() + 3 * DAY
        self.expects_read_only = "read_only" not in self.params
        self.ids = map(str, itertools.count(1))
        for title in (f"{self.accounts[0]}-eu", f"old {self.accounts[0]}", self.accounts[0].upper()):
            self.create_other_key(title)

    async def start(self) -> None:
        await asyncssh.listen(
            sock=self.listener, server_factory=lambda: SshServer(self), server_host_keys=[self.host_key], gss_host=None
        )

    def create_key(self, name: str) -> Key:
        key = asyncssh.generate_private_key("ssh-ed25519", comment="dev@laptop")
        private, public = key.export_private_key().decode(), format_public_key(key)
        rights = {"read_only": False}
        return self.add_key(KeyPair(self.accounts[0], next(self.ids), private, name, rights=rights, public=public))

    def create_existing_key(self) -> Key:
        self.expects_read_only = False
        return super().create_existing_key()

    def authorize(self, request: Request) -> None:
        assert "user-agent" in request.headers
        if request.bearer != self.token:
            raise ServiceError(401, {"message": "Bad credentials"})

    def describe(self, key: Key) -> Json:
        assert isinstance(key, KeyPair)
        return {
            "id": int(key.id),
            "key": key.public,
            "url": f"{self.url}{KEYS}/{key.id}",
            "title": key.name,
            "verified": True,
            "enabled": True,
            "created_at": format_time(key.created),
            "last_used": format_time(key.last_used),
            **key.rights,
        }

    @route("POST", "/app/installations/42/access_tokens")
    def sign_in(self, request: Request) -> Response:
        claims = verify_jwt(request.bearer, self.access["private_key"])
        assert claims["iss"] == "7"
        assert claims["iat"] <= time.time() < claims["exp"] <= time.time() + 600
        return Response(201, {"token": self.token, "expires_at": format_time(time.time() + 3600)})

    @route("GET", "/repos/acme/shop")
    def get_repository(self, request: Request) -> Response:
        self.authorize(request)
        return Response(200, {"id": 42})

    @route("GET", KEYS)
    def list_keys(self, request: Request) -> Response:
        self.authorize(request)
        page = int(request.query.get("page", 1))
        rest = self.keys[(page - 1) * PAGE_SIZE :]
        headers = {"link": f'<{self.url}{KEYS}?page={page + 1}>; rel="next"'} if len(rest) > PAGE_SIZE else {}
        if self.own_expiry:
            headers["github-authentication-token-expiration"] = time.strftime("%F %T UTC", time.gmtime(self.own_expiry))
        return Response(200, [self.describe(key) for key in rest[:PAGE_SIZE]], headers)

    @route("POST", KEYS)
    def register_key(self, request: Request) -> Response:
        self.authorize(request)
        body = request.json
        assert body["read_only"] is self.expects_read_only
        public = format_public_key(asyncssh.import_public_key(body["key"]))
        if any(key.public == public for key in self.pairs):
            error = {"resource": "PublicKey", "field": "key", "code": "custom", "message": "key is already in use"}
            raise ServiceError(422, {"message": "Validation Failed", "errors": [error]})
        rights = {"read_only": body["read_only"]}
        owner = body["title"].removesuffix(" (revolve)")
        key = KeyPair(owner, next(self.ids), name=body["title"], rights=rights, public=public)
        return Response(201, self.describe(self.add_key(key)))

    @route("GET", KEYS + "/{id}")
    def get_key(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        return Response(200, self.describe(self.find_key(key_id, NOT_FOUND)))

    @route("DELETE", KEYS + "/{id}")
    def delete_key(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        self.keys.remove(self.find_key(key_id, NOT_FOUND))
        return Response(204)
