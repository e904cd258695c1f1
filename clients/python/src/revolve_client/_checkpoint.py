"""Checkpoints: statements of the feed's latest revision, signed by the cluster."""

import base64
import importlib.util
import json
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from ._error import RevolveError

TYPE = "revolve-checkpoint+jwt"


@dataclass(frozen=True)
class Checkpoint:
    """The verified claims of a checkpoint."""

    revision: int
    """The feed is complete up to this revision."""
    hash: str
    """The head of the hash chain that all nodes maintain."""
    issued_at: datetime


class Checkpoints:
    """Verifies a sequence of checkpoints.

    It rejects a checkpoint whose revision is lower than the previous one, or that is older than `max_age` seconds.
    `keys` is the cluster's `/.well-known/jwks.json`, obtained through a trusted channel. Without it, a subscription
    fetches the keys from the cluster. Requires the extra `revolve-client[checkpoints]`.
    """

    def __init__(self, keys: Mapping[str, Any] | None = None, *, max_age: float = 300.0) -> None:
        if importlib.util.find_spec("cryptography") is None:
            message = "checkpoints need the package `cryptography`"
            raise RevolveError(message, code="invalid_options", remedy="install revolve-client[checkpoints]")
        self.latest: Checkpoint | None = None
        self._max_age = max_age
        self._is_pinned = keys is not None
        self._keys: dict[str, bytes] = {}
        if keys is not None:
            self._read_keys(keys)

    def knows_key(self, token: str) -> bool:
        """Whether `verify` can check `token` without fetching the keys first."""
        return self._is_pinned or _header(token).get("kid") in self._keys

    def learn_keys(self, keys: Mapping[str, Any]) -> None:
        """Replace the keys with those of a `jwks.json`, unless keys were pinned in the constructor."""
        if not self._is_pinned:
            self._read_keys(keys)

    def verify(self, token: str) -> Checkpoint:
        """Return the claims of a checkpoint, or raise `RevolveError` with the code `checkpoint_refused`."""
        header = _header(token)
        key = self._keys.get(header.get("kid", ""))
        if header.get("typ") != TYPE or header.get("alg") != "EdDSA" or key is None:
            raise _refused("it is not signed by a key of the cluster")
        signed, _, signature = token.rpartition(".")
        if not _is_signed(key, signed.encode(), signature):
            raise _refused("its signature is wrong")
        claims = _decode_json(signed.partition(".")[2])
        issued_at = datetime.fromtimestamp(claims["iat"], UTC)
        checkpoint = Checkpoint(claims["revision"], claims["hash"], issued_at)
        # A checkpoint dated in the future would be accepted for longer than `max_age`.
        if abs(time.time() - claims["iat"]) > self._max_age:
            raise _refused(f"it was signed at {issued_at.isoformat()}")
        if self.latest is not None and checkpoint.revision < self.latest.revision:
            raise _refused(f"its revision decreased from {self.latest.revision} to {checkpoint.revision}")
        self.latest = checkpoint
        return checkpoint

    def _read_keys(self, keys: Mapping[str, Any]) -> None:
        usable = (key for key in keys["keys"] if key.get("crv") == "Ed25519")
        self._keys = {key["kid"]: _decode(key["x"]) for key in usable}


def _is_signed(key: bytes, signed: bytes, signature: str) -> bool:
    from cryptography.exceptions import InvalidSignature  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey  # noqa: PLC0415

    try:
        Ed25519PublicKey.from_public_bytes(key).verify(_decode(signature), signed)
    except InvalidSignature, ValueError:
        return False
    return True


def _header(token: str) -> dict[str, Any]:
    try:
        return _decode_json(token.partition(".")[0])
    except ValueError:
        return {}


def _decode_json(part: str) -> dict[str, Any]:
    document = json.loads(_decode(part))
    return document if isinstance(document, dict) else {}


def _decode(part: str) -> bytes:
    return base64.urlsafe_b64decode(part + "=" * (-len(part) % 4))


def _refused(reason: str) -> RevolveError:
    return RevolveError(f"the checkpoint is refused: {reason}", code="checkpoint_refused")
