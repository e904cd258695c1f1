"""The public keys of webhooks that the cluster signs with Ed25519."""

import base64
import importlib.util
import logging
import math
import os
import ssl
import threading
import time
from urllib.parse import urlsplit

import httpx

from ._error import RevolveError, describe
from ._options import is_loopback

logger = logging.getLogger("revolve_client")

PREFIX = "whpk_"
KEY_BYTES = 32
MAX_AGE_SECONDS = 300.0
"""How long a withdrawn key may still be accepted."""
MIN_REFRESH_SECONDS = 1.0
"""Minimum interval between fetches, so that forged requests cannot flood the cluster."""
TIMEOUT_SECONDS = 5.0


class PublishedKeys:
    """A cache of the keys published at one URL. It keeps the last keys while the URL is unreachable."""

    def __init__(self, url: str) -> None:
        _require_cryptography()
        address = urlsplit(url)
        if address.scheme != "https" and not (address.scheme == "http" and is_loopback(address.hostname or "")):
            message = "webhook keys would be read in plain text"
            raise RevolveError(message, code="plaintext", remedy="use https:// instead of http://")
        self._url = url
        self._is_encrypted = address.scheme == "https"
        self._tls = ssl.create_default_context(cafile=os.environ.get("REVOLVE_CACERT") or None)
        self._lock = threading.Lock()
        self._read_at = -math.inf
        self._keys: list[bytes] = []

    def get(self, max_age: float) -> list[bytes]:
        """Return the keys, fetching them again if the last attempt is older than `max_age` seconds."""
        with self._lock:
            if time.monotonic() - self._read_at >= max_age:
                try:
                    self._keys = self._read()
                except (httpx.HTTPError, RevolveError, ValueError, LookupError, TypeError) as error:
                    logger.warning("failed to read the webhook keys: %s", describe(error))
                self._read_at = time.monotonic()
            return self._keys

    def _read(self) -> list[bytes]:
        response = httpx.get(self._url, verify=self._tls, timeout=TIMEOUT_SECONDS, trust_env=self._is_encrypted)
        return [public_key(str(key["whpk"])) for key in response.raise_for_status().json()["keys"]]


def public_key(text: str) -> bytes:
    """Parse a public key in the Standard Webhooks format."""
    _require_cryptography()
    key = decode(text.removeprefix(PREFIX))
    if len(key) != KEY_BYTES:
        raise RevolveError(f"a public webhook key is `{PREFIX}` and 32 bytes in base64", code="invalid_options")
    return key


def decode(text: str) -> bytes:
    """Decode base64. Returns empty bytes for invalid input."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return b""


def is_signed(keys: list[bytes], signed: bytes, signatures: list[bytes]) -> bool:
    """Whether any of the signatures is valid for any of the keys."""
    return any(_verifies(key, signed, signature) for key in keys for signature in signatures)


def _verifies(key: bytes, signed: bytes, signature: bytes) -> bool:
    from cryptography.exceptions import InvalidSignature  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey  # noqa: PLC0415

    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, signed)
    except InvalidSignature, ValueError:
        return False
    return True


def _require_cryptography() -> None:
    if importlib.util.find_spec("cryptography") is None:
        message = "Ed25519 signatures need the package `cryptography`"
        raise RevolveError(message, code="invalid_options", remedy="install revolve-client[ed25519]")
