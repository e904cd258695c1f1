"""Okta, after `management-minimal.yaml` and `oauth-minimal.yaml` of okta/okta-management-openapi-spec."""

import base64
import json
import time

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from mocking import Json, Key, Request, Response, ServiceError, TargetService, route

APP = "0oaOrders"
CLIENT_ID = "custom-client-id"
SECRETS = "/api/v1/apps/{app}/credentials/secrets"
NOT_FOUND = ServiceError(404, {"errorCode": "E0000007", "errorSummary": "Not found"})
INVALID_CLIENT = ServiceError(401, {"error": "invalid_client", "error_description": "wrong client secret"})


def _invalid(cause: str) -> ServiceError:
    return ServiceError(400, {"errorCode": "E0000001", "errorCauses": [{"errorSummary": cause}]})


def _describe(key: Key) -> Json:
    return {"id": key.id, "status": "ACTIVE" if key.is_active else "INACTIVE", "client_secret": key.secret}


class Mock(TargetService):
    accounts = (APP,)
    variants = ("api-token", "private-key")

    def set_up(self) -> None:
        self.token = Key("revolve").secret
        self.add_key(Key(APP))
        self.add_key(Key("0oaBilling"))
        self.scheme, self.method = "SSWS", "client_secret_basic"
        self.access = {"token": self.token}
        if self.variant == "private-key":
            self.scheme, self.method = "Bearer", "client_secret_post"
            self.signer = rsa.generate_private_key(65537, 2048)
            pem = self.signer.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
            self.access = {"private_key": pem.decode()}
            self.params |= {"client_id": "0oaRevolve", "key_id": "first"}

    def create_existing_key(self) -> Key:
        return self.keys[0]

    def authorize(self, request: Request, app: str) -> None:
        if request.authorization(self.scheme) != self.token:
            raise ServiceError(401, {"errorCode": "E0000011", "errorSummary": "Invalid token provided"})
        if not self.keys_of(app):
            raise NOT_FOUND

    @route("POST", "/oauth2/v1/token")
    def sign_in(self, request: Request) -> Response:
        assert (request.form["grant_type"], request.form["scope"]) == ("client_credentials", "okta.apps.manage")
        assert request.form["client_assertion_type"] == "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
        parts = request.form["client_assertion"].split(".")
        header, payload, signature = (base64.urlsafe_b64decode(f"{part}==") for part in parts)
        self.signer.public_key().verify(signature, ".".join(parts[:2]).encode(), padding.PKCS1v15(), hashes.SHA256())
        claims = json.loads(payload)
        assert json.loads(header)["kid"] == "first"
        assert (claims["iss"], claims["sub"], claims["aud"]) == ("0oaRevolve", "0oaRevolve", self.url + request.path)
        assert 0 < claims["exp"] - time.time() <= 3600
        return Response(200, {"access_token": self.token, "token_type": "Bearer", "expires_in": 3600})

    @route("POST", "/oauth2/v1/introspect")
    def introspect(self, request: Request) -> Response:
        form = request.form
        client, secret = request.basic if "basic" in self.method else (form["client_id"], form["client_secret"])
        if (client, self.find_valid_key(secret, INVALID_CLIENT).owner) != (CLIENT_ID, APP):
            raise INVALID_CLIENT
        return Response(200, {"active": False})

    @route("GET", "/api/v1/apps/{app}")
    def get_application(self, request: Request, app: str) -> Response:
        self.authorize(request, app)
        client = {"client_id": CLIENT_ID, "token_endpoint_auth_method": self.method}
        application = {"id": app, "name": "oidc_client", "label": "Orders", "signOnMode": "OPENID_CONNECT"}
        return Response(200, application | {"settings": {}, "credentials": {"oauthClient": client}})

    @route("GET", SECRETS)
    def list_secrets(self, request: Request, app: str) -> Response:
        self.authorize(request, app)
        return Response(200, [_describe(key) for key in self.keys_of(app)])

    @route("POST", SECRETS)
    def create(self, request: Request, app: str) -> Response:
        self.authorize(request, app)
        if len(self.keys_of(app)) == 2:
            raise _invalid("the client already has two secrets")
        key = self.add_key(Key(app))
        return Response(201, _describe(key))

    @route("GET", SECRETS + "/{id}")
    def get_secret(self, request: Request, app: str, key_id: str) -> Response:
        self.authorize(request, app)
        return Response(200, _describe(self.find_key(key_id, NOT_FOUND, app)))

    @route("POST", SECRETS + "/{id}/lifecycle/deactivate")
    def deactivate(self, request: Request, app: str, key_id: str) -> Response:
        self.authorize(request, app)
        key = self.find_key(key_id, NOT_FOUND, app)
        if sum(other.is_active for other in self.keys_of(app)) == 1:
            raise _invalid("one secret must stay active")
        key.is_active = False
        return Response(200, _describe(key))

    @route("DELETE", SECRETS + "/{id}")
    def delete(self, request: Request, app: str, key_id: str) -> Response:
        self.authorize(request, app)
        key = self.find_key(key_id, NOT_FOUND, app)
        if key.is_active:
            raise _invalid("the secret is still active")
        self.keys.remove(key)
        return Response(204)
