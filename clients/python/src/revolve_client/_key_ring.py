"""The keys of a signing key or a trust bundle."""

import json
from dataclasses import dataclass, field
from typing import Any

from ._error import RevolveError
from ._steps import Document

KEY_RING_HEADERS = {"revolve-key-rings": "1"}
"""Declares that the application loads a key ring before it acknowledges an event."""


@dataclass(frozen=True, kw_only=True)
class KeyRing:
    """The keys that verifiers accept, and the one that signers use. Its `repr` omits all keys."""

    version: int | None
    """The version of the current key; `None` before the first rotation, and just after a revocation."""
    versions: tuple[int, ...]
    kid: str | None
    alg: str | None
    key: str | None = field(repr=False)
    """The shared secret or PKCS#8 PEM to sign with; `None` without a current key, and for verifiers of a key pair."""
    keys: tuple[str, ...] = field(repr=False)
    """The shared secrets to accept, with the current one first."""
    jwks: dict[str, Any] = field(repr=False)
    """The keys to accept, as a JSON Web Key Set. For shared secrets, the set is itself secret."""
    pem: str = field(repr=False)
    """The public keys to accept, or the certificates of a trust bundle."""


def parse_key_ring(credential: str, response: Document) -> KeyRing:
    """Parse the value of a credential as a key ring."""
    if "ring" not in response["connection"]:
        raise RevolveError(f"`{credential}` is not a key ring", code="not_a_key_ring", remedy="read it with `secret`")
    fields = {**response["connection"], **response.get("secrets", {})}
    return KeyRing(
        version=response["version"] or None,
        versions=tuple(int(version) for version in fields["ring"].split(",") if version),
        kid=fields.get("kid"),
        alg=fields.get("alg"),
        key=fields.get("key"),
        keys=tuple(key for key in fields.get("keys", "").split(",") if key),
        jwks=json.loads(fields.get("jwks", '{"keys": []}')),
        pem=fields.get("public_keys", fields.get("ca_bundle", "")),
    )
