"""A subscription to the feed, which resumes from its saved position on any reachable server.

Updates are delivered in order, and none is skipped. A gap is retried on the next server, and is an error if it
persists. If the events are no longer retained, or the consumer's subscription has changed, a snapshot replaces them. An
update is acknowledged only after it is enforced, and pending acknowledgements are saved with the position.
"""

import json
import logging
import os
import socket
import time
import uuid
from collections import deque
from datetime import datetime
from functools import partial
from typing import TypedDict

from ._calls import Calls
from ._checkpoint import Checkpoints
from ._error import RevolveError, describe
from ._key_ring import KEY_RING_HEADERS
from ._place import Place
from ._steps import TLS, Backoff, BlockingCall, Document, Request, Servers, Steps, send
from ._update import Event, Snapshot, Update

logger = logging.getLogger("revolve_client")

POLL_SECONDS = 5
"""Maximum time for which a long poll waits for an event. It leaves half of `REQUEST_TIMEOUT` for the response."""
PAGE_EVENTS = 500
"""Maximum number of events per response."""
HANDLER_BACKOFF = (1.0, 60.0)
"""Minimum and maximum delay before a failed handler is retried, in seconds."""
ACKNOWLEDGE_SECONDS = 1.0
"""Maximum time for which acknowledgements are batched while updates are pending."""
REPEAT_RECEIPTS_SECONDS = 60.0
"""Time between two polls, after which the cluster may have dropped the instance and its receipts."""
MAX_STALE_RESPONSES = 3
"""Number of consecutive responses without a newer timestamp, after which the server is considered partitioned."""
WARN_AFTER_SECONDS = 30.0
"""Time without a successful response, after which a warning is logged."""
CAUGHT_UP_PATIENCE = 60.0
"""Default of `patience` with `until_caught_up`."""


class FollowOptions(TypedDict, total=False):
    """Options for following the feed. All are optional."""

    place: Place | None
    """Stores the position, such as `FilePlace("place.json")`. Without it, starts at the oldest retained event."""
    instance: str | None
    """Defaults to `REVOLVE_INSTANCE`, or else to a generated name. Call `leave` with your own on a clean shutdown."""
    max_events: int | None
    """Stop after this many updates."""
    until_caught_up: bool
    """Stop once all existing events are handled."""
    patience: float | None
    """Seconds to keep retrying while no server is reachable. `None` retries forever."""
    observe: str | None
    """Read another consumer's events, or all with `*`, without acknowledging them. The token must permit this."""
    checkpoints: Checkpoints | None
    """Accept only responses with a valid checkpoint."""
    key_rings: bool
    """Confirms that the application reloads its key rings for every update. A consumer of a key ring must set it."""


def generate_instance_name() -> str:
    """Return a name for this process. Containers can share both a host name and a process id."""
    return f"{socket.gethostname()}-{uuid.uuid4().hex[:8]}"


class Feed:
    """The state of a subscription. `next` returns the same update until `enforced` is called."""

    def __init__(  # noqa: PLR0913
        self,
        servers: Servers,
        options: FollowOptions,
        *,
        acknowledges: bool = True,
        needs_snapshot: bool = False,
        poll_seconds: int = POLL_SECONDS,
        headers: dict[str, str] | None = None,
        generated_instance: str | None = None,
    ) -> None:
        self.position = 0
        """The revision up to which everything is handled."""
        self.refreshed_at: float | None = None
        """When the last response with a newer timestamp arrived, on the monotonic clock."""
        self._servers = servers
        self._poll_seconds = poll_seconds
        self._place = options.get("place")
        self._instance = options.get("instance") or os.getenv("REVOLVE_INSTANCE") or None
        self._remaining_events = options.get("max_events")
        self._until_caught_up = options.get("until_caught_up", False)
        self._patience = options.get("patience", CAUGHT_UP_PATIENCE if self._until_caught_up else None)
        observed = options.get("observe")
        self._acknowledges = acknowledges and observed is None
        self._consumer_query = (
            {} if observed is None else {"all": "true"} if observed == "*" else {"consumer": observed}
        )
        # Rotations wait for every instance that polls with its name, so a finite run omits the name.
        self._keeps_running = self._acknowledges and not self._until_caught_up and self._remaining_events is None
        self._has_own_name = self._instance is not None
        # Replicas without names would acknowledge for each other.
        if self._keeps_running and not self._has_own_name:
            self._instance = generated_instance or generate_instance_name()
        self._has_failed = False
        self._headers = {"revolve-renew-token": "1"} | (headers or {})
        # Otherwise, a poll without a name counts as a replica that may acknowledge without one.
        if not self._keeps_running and (self._has_own_name or not self._acknowledges):
            self._headers["revolve-untracked"] = "1"
        if options.get("key_rings"):
            self._headers |= KEY_RING_HEADERS
        self._checkpoints = options.get("checkpoints")
        self._pending: deque[Update] = deque()
        self._fetched = 0
        self._unacknowledged: tuple[int, int] | None = None
        self._acknowledged_at = time.monotonic()
        self._polled_at = time.time()
        self._may_lack_receipts = False
        self._needs_snapshot = needs_snapshot
        self._subscription: str | None = None
        self._saved: str | None = None
        self._caught_up = False
        self._gap_at: int | None = None
        self._server_time: datetime | None = None
        self._stale_responses = 0
        self._backoff = Backoff()
        self._early_return_backoff = Backoff()
        self._delay = 0.0
        self._last_success_at = time.monotonic()
        self._tls_failures = 0
        self._has_warned = False

    def open(self) -> Steps[None]:
        """Resume from the saved position."""
        if self._place is None:
            return
        self._saved = yield BlockingCall(self._place.load)
        if self._saved is not None:
            self._resume(self._saved)
            self._polled_at = 0.0
        if self._keeps_running and not self._has_own_name:
            yield from self._save()

    def close(self) -> Steps[None]:
        """Leave under a generated name that no later process can resume, unless an update has failed."""
        is_temporary = self._keeps_running and not self._has_own_name and self._place is None
        if is_temporary and self._instance is not None and not self._has_failed:
            yield from Calls(self._servers).leave(self._instance)

    def _resume(self, saved: str) -> None:
        try:
            place = json.loads(saved)
            self.position = self._fetched = int(place["revision"])
            self._subscription = place.get("subscription")
            self._unacknowledged = place.get("unacknowledged")
            # The earlier receipts count only for the name under which they were sent.
            if not self._has_own_name:
                self._instance = place.get("instance") or self._instance
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            message = "failed to parse the saved position"
            raise RevolveError(message, code="invalid_place", remedy="remove it to start again") from error

    def next(self) -> Steps[Update | None]:
        """Wait for the next update. Returns `None` when the subscription is finished."""
        while not self._is_finished():
            if self._pending:
                return self._pending[0]
            yield from self.acknowledge()
            yield from self.poll()
        while self._unacknowledged is not None:
            yield from self.acknowledge()
        yield from self._save()
        return None

    def pending_updates(self) -> tuple[Update, ...]:
        """Return the updates that are received but not yet enforced."""
        return tuple(self._pending)

    def take_updates(self) -> deque[Update]:
        """Remove and return the pending updates, for a caller that sends their receipts itself."""
        updates, self._pending = self._pending, deque()
        return updates

    def enforced(self) -> Steps[None]:
        """Mark the update that `next` returned as enforced, and save the position after it.

        The acknowledgement is sent before the next poll, or after a second. Acknowledgements are batched because each
        one requires a write on a majority of the nodes.
        """
        update = self._pending.popleft()
        self._has_failed = False
        self.position = update.revision if self._pending else self._fetched
        if self._remaining_events is not None:
            self._remaining_events -= 1
        if self._acknowledges and update.revision > 0:
            first, _ = self._unacknowledged or (update.revision, update.revision)
            self._unacknowledged = (1 if isinstance(update, Snapshot) else first, update.revision)
        yield from self._save()
        if time.monotonic() - self._acknowledged_at > ACKNOWLEDGE_SECONDS:
            yield from self.acknowledge()

    def acknowledge(self) -> Steps[None]:
        """Try once to send the pending acknowledgements, if there are any."""
        if self._may_lack_receipts and not self._needs_snapshot:
            yield from self._repeat_receipts()
        if self._unacknowledged is not None and (yield from self.send_receipt([self._unacknowledged])):
            self._unacknowledged = None
            self._acknowledged_at = time.monotonic()
            self._backoff.reset()

    def _repeat_receipts(self) -> Steps[None]:
        """Acknowledge everything again, because an instance that has left, expired or changed its name has no receipts.

        The cluster accepts receipts only for revisions that it has sent, and a snapshot counts as sending all of them.
        """
        response = yield from send(self._request("GET", "/v1/feed/snapshot"))
        if isinstance(response, RevolveError):
            self._retry_or_raise(response)
            return
        self._may_lack_receipts, self._unacknowledged = False, (1, self.position)

    def failed(self, error: Exception) -> Steps[None]:
        """Try once to report why the update that `next` returned could not be handled."""
        revision = self._pending[0].revision
        self._has_failed = True
        if self._acknowledges and revision > 0:
            yield from self.send_receipt([(revision, revision)], error)

    def poll(self, *, wait: bool = True) -> Steps[None]:
        """Send one request for the next updates."""
        if self._needs_snapshot:
            yield from self._fetch_snapshot()
            return
        # The first poll does not wait, so that the cluster's current revision is known immediately.
        skips_wait = not wait or self._until_caught_up or self.refreshed_at is None or self._unacknowledged is not None
        seconds = 0 if skips_wait else self._poll_seconds
        query = {"after": str(self._fetched), "wait": f"{seconds}s", "limit": str(PAGE_EVENTS)}
        requested_at = time.monotonic()
        response = yield from send(self._request("GET", "/v1/feed", query))
        if not isinstance(response, RevolveError):
            response = yield from self._verify_checkpoint(response)
        if isinstance(response, RevolveError) and response.code != "history_gone":
            self._retry_or_raise(response)
            return
        self._record_success()
        if isinstance(response, RevolveError) or self._has_new_subscription(response):
            self._needs_snapshot = True
            return
        # Unlike the monotonic clock, the wall clock advances while the host is suspended.
        was_absent = time.time() - self._polled_at > REPEAT_RECEIPTS_SECONDS
        self._may_lack_receipts |= was_absent and self._keeps_running and self.position > 0
        self._polled_at = time.time()
        self._enqueue_events(response)
        if self._pending or time.monotonic() - requested_at >= seconds / 2:
            self._early_return_backoff.reset()
        else:
            # The server returned early without events, so back off to avoid a busy loop.
            self._delay = self._early_return_backoff.next_delay()
        if not self._pending:
            self.position = self._fetched
            yield from self._save()

    def _fetch_snapshot(self) -> Steps[None]:
        response = yield from send(self._request("GET", "/v1/feed/snapshot"))
        if isinstance(response, RevolveError):
            self._retry_or_raise(response)
            return
        self._record_success()
        snapshot = Snapshot.from_json(response)
        if snapshot.revision < self._fetched:
            self._fail_over("the server is behind")
            return
        self._needs_snapshot = False
        self._fetched = snapshot.revision
        self._subscription = response.get("subscription")
        self._pending.append(snapshot)

    def _enqueue_events(self, response: Document) -> None:
        for document in response["events"]:
            event = Event.from_json(document)
            if event.revision <= self._fetched:
                continue
            if event.previous_revision > self._fetched:
                self._handle_gap(event)
                return
            self._fetched = event.revision
            self._pending.append(event)
        self._gap_at = None
        self._caught_up = not response["events"]
        self._subscription = response.get("subscription")
        self._check_freshness(datetime.fromisoformat(response["at"]), response["upTo"])
        self._fetched = max(self._fetched, response["upTo"])

    def _has_new_subscription(self, response: Document) -> bool:
        """Whether the consumer's set of credentials has changed. Events alone do not give the state of the new set."""
        return self._subscription is not None and response.get("subscription") not in {None, self._subscription}

    def _check_freshness(self, server_time: datetime, revision: int) -> None:
        if revision >= self._fetched and (self._server_time is None or server_time > self._server_time):
            self._server_time, self.refreshed_at, self._stale_responses = server_time, time.monotonic(), 0
            return
        self._stale_responses += 1
        if self._stale_responses >= MAX_STALE_RESPONSES:
            self._stale_responses = 0
            self._fail_over("the server is partitioned from the cluster")

    def _handle_gap(self, event: Event) -> None:
        if self._gap_at == event.revision:
            message = (
                f"the feed has a gap: event {event.revision} follows {event.previous_revision}, "
                f"but the last revision received is {self._fetched}"
            )
            raise RevolveError(message, code="gap", remedy="remove the saved position to start again")
        self._gap_at = event.revision
        self._fail_over("an event is missing")

    def _verify_checkpoint(self, response: Document) -> Steps[Document | RevolveError]:
        """Return the response, or an error if its checkpoint is invalid."""
        if self._checkpoints is None:
            return response
        checkpoint = response.get("checkpoint") or ""
        if not self._checkpoints.knows_key(checkpoint):
            keys = yield from send(self._request("GET", "/.well-known/jwks.json"))
            if isinstance(keys, RevolveError):
                return keys
            self._checkpoints.learn_keys(keys)
        try:
            self._checkpoints.verify(checkpoint)
        except RevolveError as error:
            return error
        return response

    def send_receipt(
        self, ranges: list[tuple[int, int]], error: Exception | None = None, *, basis: str | None = None
    ) -> Steps[bool]:
        """Report ranges of events as enforced on `basis`, or as failed with `error`. Returns `False` to retry."""
        body: Document = {"stage": "enforced"} if error is None else {"stage": "failed", "detail": describe(error)}
        if basis is not None:
            body["detail"] = basis
        body["ranges"] = [{"first": first, "last": last} for first, last in ranges]
        if self._instance is not None:
            body["instance"] = self._instance
        response = yield from send(self._request("POST", "/v1/feed/acknowledgements", body=body))
        # The subscription may have changed since the event was sent.
        if isinstance(response, RevolveError) and response.code != "not_subscribed":
            self._retry_or_raise(response)
            return False
        return True

    def _is_finished(self) -> bool:
        is_caught_up = self._until_caught_up and self._caught_up and not self._pending
        return self._remaining_events == 0 or is_caught_up

    def _save(self) -> Steps[None]:
        place = {
            "revision": self.position,
            "subscription": self._subscription,
            "unacknowledged": self._unacknowledged,
            "instance": None if self._has_own_name else self._instance,
        }
        text = json.dumps({name: value for name, value in place.items() if value is not None})
        if self._place is not None and text != self._saved:
            yield BlockingCall(partial(self._place.save, text))
            self._saved = text

    def _request(
        self,
        method: str,
        path: str,
        query: dict[str, str] | None = None,
        *,
        body: object = None,
    ) -> Request:
        delay, self._delay = self._delay, 0.0
        name = self._instance or ""
        is_named = self._keeps_running and name.isascii()
        return Request(
            server=self._servers.current,
            method=method,
            path=path,
            query={**(query or {}), **self._consumer_query},
            headers=({"revolve-instance": name} if is_named else {}) | self._headers,
            body=body,
            delay=delay,
        )

    def _record_success(self) -> None:
        self._last_success_at = time.monotonic()
        self._tls_failures = 0
        self._has_warned = False
        # While acknowledgements are failing, a successful poll does not show that the cluster has recovered.
        if self._unacknowledged is None:
            self._backoff.reset()

    def _retry_or_raise(self, error: RevolveError) -> None:
        """Schedule a retry on the next server, or raise `error` if it is permanent or `patience` has run out."""
        is_tls = error.code == TLS
        self._tls_failures = self._tls_failures + 1 if is_tls else 0
        # The files may hold new certificates, which are read again after a failure.
        is_transient = self._tls_failures <= len(self._servers) if is_tls else is_transient_error(error)
        has_time_left = self._patience is None or time.monotonic() - self._last_success_at < self._patience
        if not (is_transient and has_time_left):
            raise error
        self._fail_over(str(error))
        self._delay = max(self._delay, error.retry_after)

    def _fail_over(self, reason: str) -> None:
        is_long_outage = time.monotonic() - self._last_success_at > WARN_AFTER_SECONDS
        level = logging.WARNING if is_long_outage and not self._has_warned else logging.DEBUG
        self._has_warned |= is_long_outage
        logger.log(level, "failed to follow the feed after revision %d: %s; retrying", self._fetched, reason)
        self._servers.advance()
        self._delay = self._backoff.next_delay()


def is_transient_error(error: RevolveError) -> bool:
    """Return whether the same request may succeed later."""
    # Only the cluster can refuse permanently. A proxy may respond with any status while it is being reconfigured.
    is_from_proxy = error.code in {"unexpected_answer", f"http_{error.status}"}
    return error.retryable or error.status is None or error.status >= 500 or is_from_proxy  # noqa: PLR2004
