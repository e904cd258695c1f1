import asyncio
import base64
import hashlib
import hmac
import json
import runpy
import time
from pathlib import Path

import httpx
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from revolve_client import Event, RevolveError, Snapshot, Update, Webhooks, _webhook_keys

SECRET = "whsec_" + base64.b64encode(b"a secret of the test").decode()
OTHER = base64.b64encode(b"another secret of the test").decode()
EVENT = {"revision": 7, "previousRevision": 3, "at": "2026-01-01T00:00:00Z", "kind": "credential-revoked"}
BODY = json.dumps({"type": "credential-revoked", "timestamp": "2026-01-01T00:00:00Z", "data": EVENT}).encode()


def headers(body: bytes, *secrets: str, age: int = 0, identifier: str = "event-7") -> dict[str, str]:
    """Return headers signed according to Standard Webhooks."""
    sent_at = int(time.time()) - age
    signatures = []
    for secret in secrets:
        key = base64.b64decode(secret.removeprefix("whsec_"))
        digest = hmac.new(key, f"{identifier}.{sent_at}.".encode() + body, hashlib.sha256).digest()
        signatures.append(f"v1,{base64.b64encode(digest).decode()}")
    return {
        "Webhook-Id": identifier,
        "Webhook-Timestamp": str(sent_at),
        "Webhook-Signature": " ".join(signatures),
    }


def test_a_delivery_is_accepted_while_either_side_rotates_the_secret() -> None:
    for receiver, signed_by in [((SECRET,), (OTHER, SECRET)), ((OTHER, SECRET), (SECRET,))]:
        update = Webhooks(*receiver).verify(headers(BODY, *signed_by), BODY)
        assert isinstance(update, Event)
        assert update.revision == 7


def test_a_snapshot_is_delivered_too() -> None:
    body = json.dumps({"type": "snapshot", "data": {"revision": 9, "versions": []}}).encode()
    assert Webhooks(SECRET).verify(headers(body, SECRET), body) == Snapshot(revision=9, versions=())


def test_a_delivery_from_the_future_is_refused() -> None:
    # A parameter would be signed at collection, and become valid during a slow run.
    with pytest.raises(RevolveError, match="webhook_refused"):
        Webhooks(SECRET).verify(headers(BODY, SECRET, age=-400), BODY)


@pytest.mark.parametrize(
    ("forged", "body"),
    [
        (headers(BODY, OTHER), BODY),
        (headers(BODY, SECRET), BODY.replace(b"7", b"8")),
        (headers(BODY, SECRET, age=400), BODY),
        (headers(BODY, SECRET) | {"Webhook-Id": "event-8"}, BODY),
        (headers(BODY, SECRET) | {"Webhook-Signature": "v1, é"}, BODY),
        (headers(BODY, SECRET) | {"Webhook-Timestamp": "now"}, BODY),
        ({}, BODY),
    ],
)
def test_a_forged_or_expired_delivery_is_rejected(forged: dict[str, str], body: bytes) -> None:
    with pytest.raises(RevolveError) as raised:
        Webhooks(SECRET).verify(forged, body)
    assert raised.value.code == "webhook_refused"
    assert Webhooks(SECRET).answer(forged, body, lambda _: pytest.fail("handled")).status == 401


def test_the_response_reports_whether_the_handler_succeeded() -> None:
    def fail(_: Update) -> None:
        raise ValueError("the cache is unavailable")

    async def succeed(_: Update) -> None:
        await asyncio.sleep(0)

    webhooks, signed = Webhooks(SECRET), headers(BODY, SECRET)
    failed = webhooks.answer(signed, BODY, fail)
    assert failed.status == 500
    assert json.loads(failed.body) == {"stage": "failed", "detail": "ValueError: the cache is unavailable"}
    enforced = asyncio.run(webhooks.answer_async(signed, BODY, succeed))
    assert (enforced.status, json.loads(enforced.body)) == (200, {"stage": "enforced"})


def test_a_handler_that_is_not_awaited_does_not_acknowledge() -> None:
    response = Webhooks(SECRET).answer(headers(BODY, SECRET), BODY, lambda _: asyncio.sleep(0))
    assert response.status == 500
    assert "answer_async" in response.body


def test_the_fastapi_example_accepts_only_signed_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REVOLVE_WEBHOOK_SECRET", SECRET)
    example = Path(__file__).parents[1] / "examples" / "fastapi_webhooks.py"
    receiver = httpx.ASGITransport(app=runpy.run_path(str(example))["app"])

    async def post(secret: str) -> tuple[int, object]:
        async with httpx.AsyncClient(transport=receiver, base_url="https://partner.example") as client:
            response = await client.post("/revolve", content=BODY, headers=headers(BODY, secret))
            return response.status_code, response.json()

    assert asyncio.run(post(SECRET)) == (200, {"stage": "enforced"})
    assert asyncio.run(post(OTHER))[0] == 401


@pytest.mark.parametrize("secret", ["", "whsec_", "not base64!"])
def test_an_unusable_secret_is_refused_at_the_start(secret: str) -> None:
    with pytest.raises(RevolveError, match="secret"):
        Webhooks(secret)


def whpk(key: Ed25519PrivateKey) -> str:
    return "whpk_" + base64.b64encode(key.public_key().public_bytes_raw()).decode()


def signed_by(key: Ed25519PrivateKey) -> dict[str, str]:
    signed_headers = headers(BODY, OTHER)
    signature = key.sign(f"event-7.{signed_headers['Webhook-Timestamp']}.".encode() + BODY)
    signed_headers["Webhook-Signature"] += f" v1a,é v1a,AAAA v1a,{base64.b64encode(signature).decode()}"
    return signed_headers


def status(webhooks: Webhooks, key: Ed25519PrivateKey, body: bytes = BODY) -> int:
    return webhooks.answer(signed_by(key), body, lambda _: None).status


def test_a_public_key_verifies_only_its_own_signatures() -> None:
    key, other = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
    webhooks = Webhooks(SECRET, whpk(key))
    assert [status(webhooks, key), status(webhooks, other), status(webhooks, key, BODY + b" ")] == [200, 401, 401]
    as_a_secret = headers(BODY, whpk(key).removeprefix("whpk_"))
    assert webhooks.answer(as_a_secret, BODY, lambda _: None).status == 401


def test_published_keys_are_refreshed_and_cached_through_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
    responses = [httpx.Response(200, json={"keys": [{"whpk": whpk(key)}]}) for key in (old, new)]
    responses.insert(1, httpx.Response(503))
    now = 0.0
    with httpx.Client(transport=httpx.MockTransport(lambda _: responses.pop(0))) as cluster:
        monkeypatch.setattr(httpx, "get", lambda url, **_: cluster.get(url))
        monkeypatch.setattr(time, "monotonic", lambda: now)
        webhooks = Webhooks("https://revolve.example/.well-known/webhook-keys/partner")
        assert (status(webhooks, old), status(webhooks, new), len(responses)) == (200, 401, 2)
        now += _webhook_keys.MAX_AGE_SECONDS
        assert (status(webhooks, old), len(responses)) == (200, 1)
        now += _webhook_keys.MIN_REFRESH_SECONDS
        assert (status(webhooks, new), status(webhooks, old)) == (200, 401)


@pytest.mark.parametrize(("text", "code"), [("whpk_AAAA", "invalid_options"), ("http://revolve.example", "plaintext")])
def test_an_unusable_key_or_address_is_refused_at_the_start(text: str, code: str) -> None:
    with pytest.raises(RevolveError) as raised:
        Webhooks(text)
    assert raised.value.code == code
