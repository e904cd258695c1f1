"""Verifies the cluster's webhooks, which are signed according to Standard Webhooks 1.0."""

import asyncio
import hashlib
import hmac
import itertools
import json
import logging
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from . import _webhook_keys as keys
from ._error import RevolveError, describe
from ._update import Event, Snapshot, Update, call_sync_handler

logger = logging.getLogger("revolve_client")

TOLERANCE_SECONDS = 300
"""Maximum clock skew. An older delivery is rejected, because it may be a replay."""
MAX_SIGNATURES = 16
"""Maximum number of signatures that are checked per request."""


class Headers(Protocol):
    """The request headers of any web framework."""

    def items(self) -> Iterable[tuple[str, str]]:
        """Return names and values."""


@dataclass(frozen=True)
class WebhookAnswer:
    """The HTTP response to send for a webhook request."""

    status: int
    body: str
    headers: Mapping[str, str] = field(default_factory=lambda: {"content-type": "application/json"})


class Webhooks:
    """Receives webhooks.

    Each of `secrets` is a shared secret, a public key (`whpk_…`), or the address of the consumer's public keys
    (`https://…/.well-known/webhook-keys/NAME`). A request must be signed with one of them.
    """

    def __init__(self, *secrets: str) -> None:
        self._secrets: list[bytes] = []
        self._public: list[bytes] = []
        self._published: list[keys.PublishedKeys] = []
        for text in map(str.strip, secrets):
            if "://" in text:
                self._published.append(keys.PublishedKeys(text))
            elif text.startswith(keys.PREFIX):
                self._public.append(keys.public_key(text))
            else:
                self._secrets.append(keys.decode(text.removeprefix("whsec_")))
        if not secrets or not all(self._secrets):
            raise RevolveError("a webhook secret is missing, or is not base64 text", code="invalid_options")

    def verify(self, headers: Headers, body: bytes) -> Update:
        """Return the delivered update, or raise `RevolveError` with the code `webhook_refused`.

        `body` must be the raw request body. Parsing and serializing it again would invalidate the signature.
        """
        lowercase_headers = {name.lower(): value for name, value in headers.items()}
        identifier, sent_at = lowercase_headers.get("webhook-id", ""), lowercase_headers.get("webhook-timestamp", "")
        if not re.fullmatch("[0-9]{1,12}", sent_at) or abs(time.time() - int(sent_at)) > TOLERANCE_SECONDS:
            raise _refused("its timestamp is not within five minutes of this host's clock")
        signed = f"{identifier}.{sent_at}.".encode() + body
        if not self._is_signed(signed, lowercase_headers.get("webhook-signature", "").split(" ")[:MAX_SIGNATURES]):
            raise _refused("its signature is wrong")
        delivery = json.loads(body)
        if delivery["type"] == "notification":
            raise _refused("it is a notification, not an event or a snapshot")
        parse = Snapshot.from_json if delivery["type"] == "snapshot" else Event.from_json
        return parse(delivery["data"])

    def answer(self, headers: Headers, body: bytes, handler: Callable[[Update], object]) -> WebhookAnswer:
        """Verify the request, call `handler`, and return the HTTP response to send.

        A successful response acknowledges the event as enforced. Otherwise, the cluster retries the event until it
        succeeds, and only then delivers the next one.
        """
        try:
            update = self.verify(headers, body)
        except RevolveError as error:
            return _unauthorized_response(error)
        try:
            call_sync_handler(handler, update)
        except Exception as error:
            return _failure_response(update, error)
        return _ENFORCED

    async def answer_async(
        self, headers: Headers, body: bytes, handler: Callable[[Update], Awaitable[object]]
    ) -> WebhookAnswer:
        """Like `answer`, but with an asynchronous handler."""
        try:
            if self._published:
                update = await asyncio.to_thread(self.verify, headers, body)
            else:
                update = self.verify(headers, body)
        except RevolveError as error:
            return _unauthorized_response(error)
        try:
            await handler(update)
        except Exception as error:
            return _failure_response(update, error)
        return _ENFORCED

    def _is_signed(self, signed: bytes, header_values: list[str]) -> bool:
        digests = [hmac.digest(secret, signed, hashlib.sha256) for secret in self._secrets]
        if any(
            hmac.compare_digest(digest, other)
            for digest in digests
            for other in _decode_signatures("v1,", header_values)
        ):
            return True
        signatures = _decode_signatures("v1a,", header_values)
        if not signatures:
            return False
        # The cache may not have a new key yet, so a failed check is repeated with fresher keys.
        ages = (keys.MAX_AGE_SECONDS, keys.MIN_REFRESH_SECONDS)
        cached_keys = (published.get(age) for age in ages for published in self._published)
        return any(keys.is_signed(known, signed, signatures) for known in itertools.chain([self._public], cached_keys))


_ENFORCED = WebhookAnswer(200, json.dumps({"stage": "enforced"}))


def _unauthorized_response(error: RevolveError) -> WebhookAnswer:
    return WebhookAnswer(401, json.dumps({"detail": error.message}))


def _failure_response(update: Update, error: Exception) -> WebhookAnswer:
    logger.error("failed to handle revision %d", update.revision, exc_info=error)
    # The cluster would not retry after a 2xx status.
    return WebhookAnswer(500, json.dumps({"stage": "failed", "detail": describe(error)}))


def _decode_signatures(prefix: str, signatures: list[str]) -> list[bytes]:
    return [keys.decode(text.removeprefix(prefix)) for text in signatures if text.startswith(prefix)]


def _refused(reason: str) -> RevolveError:
    return RevolveError(f"the webhook is refused: {reason}", code="webhook_refused")
