"""What the mocks of recipes with `keys.pair` share."""

import re
from dataclasses import dataclass
from urllib.parse import unquote_plus

from mocking import Key, Request, Response, TargetService

# The PEM label, and how the base64 of a key begins in the OpenSSH, PKCS#8 and PKCS#1 formats.
PRIVATE_KEY = re.compile("PRIVATE KEY|b3BlbnNzaC1rZXktdjE|IBADANBgkqhkiG9w0B|IBAAKCAQEA")


@dataclass(eq=False)
class KeyPair(Key):
    """A registered public key. `secret` is its private key only if the mock has generated the pair."""

    public: str = ""


class KeyPairService(TargetService):
    """A service that must never receive a private key."""

    @property
    def pairs(self) -> list[KeyPair]:
        return [key for key in self.keys if isinstance(key, KeyPair)]

    def handle(self, request: Request) -> Response:
        assert not PRIVATE_KEY.search(unquote_plus(repr(request))), "the request contains a private key"
        return super().handle(request)
