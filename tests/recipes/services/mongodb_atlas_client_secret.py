"""MongoDB Atlas, after `openapi/atlas-api-transformed.yaml` and `auth/` of mongodb/atlas-sdk-go."""

import hashlib
import secrets
import time
from urllib.request import parse_http_list, parse_keqv_list

from mocking import DAY, Json, Key, Request, Response, ServiceError, TargetService, format_time, route

ORGANIZATION = "a" * 24
ACCOUNT = f"/api/atlas/v2/orgs/{ORGANIZATION}/serviceAccounts/{{client}}"
MEDIA_TYPE = "application/vnd.atlas.2024-08-05+json"
REALM = "MMS Public API"
NOT_FOUND = ServiceError(404, {"error": 404, "errorCode": "RESOURCE_NOT_FOUND"})
INVALID_CLIENT = ServiceError(401, {"error": "invalid_client"})


def _md5(*parts: str) -> str:
    return hashlib.md5(":".join(parts).encode(), usedforsecurity=False).hexdigest()


def _describe(key: Key) -> Json:
    secret = {"id": key.id, "createdAt": format_time(key.created), "expiresAt": format_time(key.expires)}
    return secret | ({"lastUsedAt": format_time(key.last_used)} if key.last_used else {})


class AtlasService(TargetService):
    """Signs Revolve in as a service account or, in the variant `api-key`, with an API key."""

    media_type = MEDIA_TYPE

    def set_up(self) -> None:
        self.own_key = self.add_key(Key("abcdefgh" if self.variant == "api-key" else "mdb_sa_id_" + "c" * 24))
        self.token, self.nonce = secrets.token_hex(), secrets.token_hex()
        self.params |= {"client_id": self.own_key.owner}
        self.access = {"client_secret": self.own_key.secret}

    def create_existing_key(self) -> Key:
        return self.keys[0]

    def has_valid_digest(self, request: Request) -> bool:
        fields = parse_keqv_list(parse_http_list(request.authorization("Digest")))
        if fields.get("username") != self.own_key.owner:
            return False
        login, call = _md5(self.own_key.owner, REALM, self.own_key.secret), _md5(request.method, request.target)
        return fields["response"] == _md5(login, self.nonce, fields["nc"], fields["cnonce"], "auth", call)

    def authenticate(self, request: Request) -> None:
        if not (self.has_valid_digest(request) if self.variant == "api-key" else request.bearer == self.token):
            challenge = (
                f'Digest realm="{REALM}", domain="", nonce="{self.nonce}", algorithm=MD5, qop="auth", stale=false'
            )
            raise ServiceError(401, {"error": 401, "errorCode": "UNAUTHORIZED"}, {"WWW-Authenticate": challenge})
        assert request.headers["accept"] == self.media_type

    @route("POST", "/api/oauth/token")
    def sign_in(self, request: Request) -> Response:
        assert (request.form, request.headers["accept"]) == ({"grant_type": "client_credentials"}, "application/json")
        key = self.find_valid_key(request.basic[1], INVALID_CLIENT)
        if key.owner != request.basic[0]:
            raise INVALID_CLIENT
        token = self.token if key is self.own_key else secrets.token_hex()
        return Response(200, {"access_token": token, "token_type": "Bearer", "expires_in": 3600})


class Mock(AtlasService):
    accounts = ("mdb_sa_id_" + "b" * 24,)
    reports = ("expires", "lastUsed")
    variants = ("service-account", "api-key")

    def set_up(self) -> None:
        self.create_secret(self.accounts[0], 2400)
        super().set_up()
        self.params["organization_id"] = ORGANIZATION

    def create_secret(self, client: str, hours: int) -> Key:
        for old in self.keys_of(client):
            old.expires = min(old.expires or 0, time.time() + 7 * DAY)
        return self.add_key(Key(client, id=secrets.token_hex(12), expires=time.time() + hours * 3600))

    def authorize(self, request: Request, client: str) -> None:
        self.authenticate(request)
        if not self.keys_of(client):
            raise NOT_FOUND

    @route("GET", ACCOUNT)
    def get_account(self, request: Request, client: str) -> Response:
        self.authorize(request, client)
        account = {"clientId": client, "secrets": [_describe(key) for key in self.keys_of(client)]}
        return Response(200, account, {"Content-Type": MEDIA_TYPE})

    @route("POST", ACCOUNT + "/secrets")
    def create(self, request: Request, client: str) -> Response:
        self.authorize(request, client)
        hours = request.json["secretExpiresAfterHours"]
        assert 8 <= hours <= 365 * 24
        # The description gives no bounds on the number of secrets, so this assumes the strictest.
        if len(self.keys_of(client)) == 2:
            raise ServiceError(400, {"error": 400, "errorCode": "VALIDATION_ERROR", "detail": "too many secrets"})
        key = self.create_secret(client, hours)
        return Response(201, _describe(key) | {"secret": key.secret}, {"Content-Type": MEDIA_TYPE})

    @route("DELETE", ACCOUNT + "/secrets/{id}")
    def delete(self, request: Request, client: str, key_id: str) -> Response:
        self.authorize(request, client)
        self.keys.remove(self.find_key(key_id, NOT_FOUND, client))
        assert self.keys_of(client), "the last secret was deleted"
        return Response(204)
