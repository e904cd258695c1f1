"""Snowflake's SQL API, after its OpenAPI description and the SQL reference. A key's `name` is its slot."""

import base64
import hashlib
import json
import re
import time
import uuid

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from mocking import Key, Request, Response, ServiceError, route
from services._key_pairs import KeyPair, KeyPairService
from services._rsa_jwt import generate_pem

# The name needs quoting, and a JWT must carry the login name instead.
USER = 'Orders"Loader'
LOGIN_NAMES = {USER: "LOADER@EXAMPLE.COM", USER.upper(): "OTHER", "REVOLVE": "REVOLVE"}
SLOTS = ("RSA_PUBLIC_KEY", "RSA_PUBLIC_KEY_2")
STATEMENT = re.compile(r"""(DESCRIBE|ALTER) USER "((?:[^"]|"")+)"(?: UNSET (\w+)| SET (\w+) = '([^']+)')?""")


def create_result(columns: list[str], rows: list[list[str]]) -> Response:
    """Build a result set."""
    metadata = {"format": "jsonv2", "numRows": len(rows), "rowType": [{"name": it, "type": "text"} for it in columns]}
    return Response(200, {"code": "090001", "resultSetMetaData": metadata, "data": rows})


class Mock(KeyPairService):
    accounts = (USER,)

    def set_up(self) -> None:
        self.params |= {"account_id": "acme-eu_prod", "login_name": "revolve", "role": "KEY_ADMIN"}
        self.access = {"private_key": self.generate_key("REVOLVE", SLOTS[0]).secret}
        self.generate_key(USER.upper(), SLOTS[0])

    def create_existing_key(self) -> Key:
        # About half of all fingerprints contain `/`, which an id must not.
        while "/" not in (key := self.generate_key(USER, SLOTS[1])).id:
            self.keys.remove(key)
        return key

    def generate_key(self, user: str, slot: str) -> Key:
        private = generate_pem()
        public = serialization.load_pem_private_key(private.encode(), None).public_key()
        der = public.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
        key = self.set_slot(user, slot, base64.b64encode(der).decode())
        key.secret = private
        return key

    def read_slot(self, user: str, slot: str) -> KeyPair | None:
        assert slot in SLOTS
        return next((key for key in self.pairs if (key.owner, key.name) == (user, slot)), None)

    def set_slot(self, user: str, slot: str, public: str) -> Key:
        assert not self.read_slot(user, slot), "a slot that is in use was overwritten"
        digest = hashlib.sha256(base64.b64decode(public, validate=True)).digest()
        return self.add_key(KeyPair(user, f"SHA256:{base64.b64encode(digest).decode()}", name=slot, public=public))

    def authenticate(self, request: Request) -> str:
        """Verify the JWT, and return its user."""
        assert request.headers["x-snowflake-authorization-token-type"] == "KEYPAIR_JWT"
        header, payload, signature = (base64.urlsafe_b64decode(part + "==") for part in request.bearer.split("."))
        claims = json.loads(payload)
        assert json.loads(header)["alg"] == "RS256"
        assert claims.keys() == {"iss", "sub", "iat", "exp"}
        assert time.time() - 60 < claims["iat"] <= time.time() < claims["exp"] <= claims["iat"] + 3600
        for key in self.pairs:
            subject = f"ACME-EU_PROD.{LOGIN_NAMES[key.owner]}"
            if (claims["sub"], claims["iss"]) == (subject, f"{subject}.{key.id}"):
                public = serialization.load_der_public_key(base64.b64decode(key.public))
                assert isinstance(public, rsa.RSAPublicKey)
                assert public.key_size >= 2048
                signed = request.bearer.rpartition(".")[0].encode()
                public.verify(signature, signed, padding.PKCS1v15(), hashes.SHA256())
                return key.owner
        raise ServiceError(401, {"code": "390144", "message": f"JWT token is invalid. [{uuid.uuid4()}]"})

    def describe_user(self, user: str) -> Response:
        properties = {"NAME": user, "LOGIN_NAME": LOGIN_NAMES[user], "DISABLED": "false"}
        for slot in SLOTS:
            key = self.read_slot(user, slot)
            properties |= {slot: key.public if key else "null", f"{slot}_FP": key.id if key else "null"}
        rows = [[name, value, "null", ""] for name, value in properties.items()]
        return create_result(["property", "value", "default", "description"], rows)

    @route("POST", "/api/v2/statements")
    def execute(self, request: Request) -> Response:
        caller, body = self.authenticate(request), request.json
        if body == {"statement": "SELECT 1"}:
            return create_result(["1"], [["1"]])
        statement = STATEMENT.fullmatch(body["statement"])
        assert statement
        verb, quoted, unset_slot, slot, public = statement.groups()
        user = quoted.replace('""', '"')
        if user not in LOGIN_NAMES or (caller, body.get("role")) != ("REVOLVE", "KEY_ADMIN"):
            message = f"SQL compilation error:\nUser '{user}' does not exist or not authorized."
            raise ServiceError(422, {"code": "002003", "message": message, "statementHandle": str(uuid.uuid4())})
        if verb == "DESCRIBE":
            return self.describe_user(user)
        if public:
            self.set_slot(user, slot, public)
        elif key := self.read_slot(user, unset_slot):
            self.keys.remove(key)
        return create_result(["status"], [["Statement executed successfully."]])
