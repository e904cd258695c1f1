import base64
import json
import time
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from revolve_client import Checkpoints, RevolveError


def encode(part: bytes) -> str:
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


class Signer:
    """Signs checkpoints in the cluster's format."""

    def __init__(self, kid: str = "one") -> None:
        self._kid = kid
        self._key = Ed25519PrivateKey.generate()
        public = encode(self._key.public_key().public_bytes_raw())
        self.keys = {"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": kid, "x": public}]}

    def sign(self, revision: int, age: float = 0, **header: str) -> str:
        head = {"typ": "revolve-checkpoint+jwt", "alg": "EdDSA", "kid": self._kid, **header}
        claims = {"revision": revision, "hash": "00", "iat": int(time.time() - age)}
        signed = ".".join(encode(json.dumps(part).encode()) for part in (head, claims))
        return f"{signed}.{encode(self._key.sign(signed.encode()))}"


def test_valid_checkpoints_are_accepted_in_order() -> None:
    signer = Signer()
    checkpoints = Checkpoints(signer.keys)
    assert [checkpoints.verify(signer.sign(revision)).revision for revision in (3, 3, 5)] == [3, 3, 5]


def refused_tokens(signer: Signer) -> dict[str, Any]:
    head, claims, signature = signer.sign(9).split(".")
    return {
        "lower revision": signer.sign(2),
        "too old": signer.sign(9, age=400),
        "from the future": signer.sign(9, age=-400),
        "another key": Signer().sign(9),
        "unknown key": Signer("two").sign(9),
        "another algorithm": signer.sign(9, alg="none"),
        "another kind of token": signer.sign(9, typ="JWT"),
        "changed claims": f"{head}.{signer.sign(10).split('.')[1]}.{signature}",
        "no signature": f"{head}.{claims}.",
        "empty": "",
    }


@pytest.mark.parametrize("case", refused_tokens(Signer()))
def test_an_invalid_checkpoint_is_rejected(case: str) -> None:
    signer = Signer()
    checkpoints = Checkpoints(signer.keys)
    checkpoints.verify(signer.sign(3))
    with pytest.raises(RevolveError) as raised:
        checkpoints.verify(refused_tokens(signer)[case])
    assert raised.value.code == "checkpoint_refused"


def test_keys_are_updated_unless_pinned() -> None:
    old, new = Signer("old"), Signer("new")
    checkpoints, pinned = Checkpoints(), Checkpoints(old.keys)
    assert not checkpoints.knows_key(new.sign(1))
    for each in (checkpoints, pinned):
        each.learn_keys(new.keys)
    assert checkpoints.verify(new.sign(1)).revision == 1
    with pytest.raises(RevolveError):
        pinned.verify(new.sign(1))
