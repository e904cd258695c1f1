"""A subscription of the feed: it goes on where it stopped, at whichever server answers, and skips nothing."""

from __future__ import annotations

import json
import logging
import time
from collections import deque
from datetime import datetime
from functools import partial
from typing import TypedDict

from ._checkpoint import Checkpoints
from ._error import RevolveError, describe
from ._key_ring import KEY_RING_HEADERS
from ._place import Place
from ._steps import REQUEST_TIMEOUT, TLS, Backoff, BlockingCall, Document, Request, Servers, Steps, send
from ._update import Event, Snapshot, Update, parse_instant

logger = logging.getLogger("revolve_client")

POLL_SECONDS = 10
"""How long a server waits for an event before it says that there is none, at most."""
PAGE_EVENTS = 500
"""Most events in one answer."""
HANDLER_BACKOFF = (1.0, 60.0)
"""Shortest and longest wait before a handler that has failed is called again, in seconds."""
ACKNOWLEDGE_SECONDS = 1.0
"""Longest time for which acknowledgements are collected while there are events in hand."""
REPEATED_INSTANTS = 3
"""Answers in a row with the same instant, after which the server counts as cut off from the others."""
SILENCE_SECONDS = 30.0
"""Time without a good answer after which the log has a warning."""
CAUGHT_UP_PATIENCE = 60.0
"""Default of `patience` with `until_caught_up`."""


class FollowOptions(TypedDict, total=False):
    """How to follow the feed. Everything may be left out."""

    place: Place | None
    """Where to go on, such as `FilePlace("place.json")`. Without one, it begins with the first event that is kept."""
    instance: str | None
    """The name of this instance, when the consumer has several. Call `leave` with it on a clean shutdown."""
    max_events: int | None
    """End after so many."""
    until_caught_up: bool
    """End when everything so far is handled."""
    patience: float | None
    """Seconds without any server before giving up; for ever if `None`."""
    observe: str | None
    """Another consumer, or `*` for all events, with a token that may read them. Nothing is acknowledged then."""
    checkpoints: Checkpoints | None
    """Use only answers whose checkpoint is good."""
    key_rings: bool
    """Confirms that the application reloads its key rings for every update. A consumer of a key ring must set it."""


class Feed:
    """The state of a subscription. `next` returns an update, which stays the next one until `enforced` is called."""

    def __init__(  # noqa: PLR0913
        self,
        servers: Servers,
        options: FollowOptions,
        *,
        acknowledges: bool = True,
        needs_snapshot: bool = False,
        poll_seconds: int = POLL_SECONDS,
        headers: dict[str, str] | None = None,
    ) -> None:
        self.position = 0
        """The revision up to which everything is handled."""
        self.heard_at: float | None = None
        """When the cluster last said something new, by the monotonic clock."""
        self._servers = servers
        self._poll_seconds = poll_seconds
        self._place = options.get("place")
        self._instance = options.get("instance")
        self._events_left = options.get("max_events")
        self._until_caught_up = options.get("until_caught_up", False)
        self._patience = options.get("patience", CAUGHT_UP_PATIENCE if self._until_caught_up else None)
        observed = options.get("observe")
        self._acknowledges = acknowledges and observed is None
        self._whose = {} if observed is None else {"all": "true"} if observed == "*" else {"consumer": observed}
        # Rotations wait for an instance that polls under its name, so a run that ends by itself does not.
        keeps_running = self._acknowledges and not self._until_caught_up and self._events_left is None
        name = self._instance or ""
        is_named = keeps_running and name != "" and name.isascii()
        self._headers = {"revolve-instance": name} if is_named else {}
        self._headers |= {"revolve-renew-token": "1"} | (headers or {})
        if options.get("key_rings"):
            self._headers |= KEY_RING_HEADERS
        self._checkpoints = options.get("checkpoints")
        self._waiting: deque[Update] = deque()
        self._fetched = 0
        self._unacknowledged: tuple[int, int] | None = None
        self._acknowledged_at = time.monotonic()
        self._needs_snapshot = needs_snapshot
        self._subscription: str | None = None
        self._saved: str | None = None
        self._caught_up = False
        self._gap_at: int | None = None
        self._instant: datetime | None = None
        self._repeated_instants = 0
        self._backoff = Backoff()
        self._hurried = Backoff()
        self._delay = 0.0
        self._reached_at = time.monotonic()
        self._tls_failures = 0
        self._has_complained = False

    def open(self) -> Steps[None]:
        """Go on at the saved place."""
        if self._place is None:
            return
        self._saved = yield BlockingCall(self._place.load)
        if self._saved is None:
            return
        try:
            place = json.loads(self._saved)
            self.position = self._fetched = int(place["revision"])
            self._subscription = place.get("subscription")
            self._unacknowledged = place.get("unacknowledged")
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            message = "the saved place cannot be read"
            raise RevolveError(message, code="invalid_place", remedy="remove it to begin anew") from error

    def next(self) -> Steps[Update | None]:
        """Wait for the next update; `None` at the end."""
        while not self._is_at_end():
            if self._waiting:
                return self._waiting[0]
            yield from self.acknowledge()
            yield from self.poll()
        while self._unacknowledged is not None:
            yield from self.acknowledge()
        yield from self._save()
        return None

    def in_hand(self) -> tuple[Update, ...]:
        """Return the updates that came and are not enforced yet."""
        return tuple(self._waiting)

    def take_updates(self) -> deque[Update]:
        """Remove the updates in hand, for a caller that sends their receipts itself."""
        updates, self._waiting = self._waiting, deque()
        return updates

    def enforced(self) -> Steps[None]:
        """Save the place behind the update that `next` returned.

        It is acknowledged before the next request for more, or after a second: together with others, because each
        acknowledgement is written by a majority of the nodes.
        """
        update = self._waiting.popleft()
        self.position = update.revision if self._waiting else self._fetched
        if self._events_left is not None:
            self._events_left -= 1
        if self._acknowledges and update.revision > 0:
            first, _ = self._unacknowledged or (update.revision, update.revision)
            self._unacknowledged = (1 if isinstance(update, Snapshot) else first, update.revision)
        yield from self._save()
        if time.monotonic() - self._acknowledged_at > ACKNOWLEDGE_SECONDS:
            yield from self.acknowledge()

    def acknowledge(self) -> Steps[None]:
        """Try once to tell the cluster what is enforced, if there is anything to tell."""
        if self._unacknowledged is not None and (yield from self.send_receipt([self._unacknowledged])):
            self._unacknowledged = None
            self._acknowledged_at = time.monotonic()
            self._backoff.reset()

    def failed(self, error: Exception) -> Steps[None]:
        """Try once to tell the cluster why the update that `next` returned could not be handled."""
        revision = self._waiting[0].revision
        if self._acknowledges and revision > 0:
            yield from self.send_receipt([(revision, revision)], error)

    def poll(self, *, wait: bool = True) -> Steps[None]:
        """Ask once for what comes next."""
        if self._needs_snapshot:
            yield from self._fetch_snapshot()
            return
        # The first answer says at once how far the cluster is.
        is_urgent = not wait or self._until_caught_up or self.heard_at is None or self._unacknowledged is not None
        seconds = 0 if is_urgent else self._poll_seconds
        query = {"after": str(self._fetched), "wait": f"{seconds}s", "limit": str(PAGE_EVENTS)}
        asked_at = time.monotonic()
        answer = yield from send(self._request("GET", "/v1/feed", query, timeout=seconds + REQUEST_TIMEOUT))
        if not isinstance(answer, RevolveError):
            answer = yield from self._verified(answer)
        if isinstance(answer, RevolveError) and answer.code != "history_gone":
            self._retry_or_raise(answer)
            return
        self._note_success()
        if isinstance(answer, RevolveError) or self._has_new_subscription(answer):
            self._needs_snapshot = True
            return
        self._take(answer)
        if self._waiting or time.monotonic() - asked_at >= seconds / 2:
            self._hurried.reset()
        else:
            # The server did not wait, so that this side must.
            self._delay = self._hurried.wait()
        if not self._waiting:
            self.position = self._fetched
            yield from self._save()

    def _fetch_snapshot(self) -> Steps[None]:
        answer = yield from send(self._request("GET", "/v1/feed/snapshot"))
        if isinstance(answer, RevolveError):
            self._retry_or_raise(answer)
            return
        self._note_success()
        snapshot = Snapshot.from_json(answer)
        if snapshot.revision < self._fetched:
            self._move_on("the server is behind")
            return
        self._needs_snapshot = False
        self._fetched = snapshot.revision
        self._subscription = answer.get("subscription")
        self._waiting.append(snapshot)

    def _take(self, answer: Document) -> None:
        for document in answer["events"]:
            event = Event.from_json(document)
            if event.revision <= self._fetched:
                continue
            if event.previous_revision > self._fetched:
                self._note_gap(event)
                return
            self._fetched = event.revision
            self._waiting.append(event)
        self._gap_at = None
        self._caught_up = not answer["events"]
        self._subscription = answer.get("subscription")
        self._note_instant(parse_instant(answer["at"]), answer["upTo"])
        self._fetched = max(self._fetched, answer["upTo"])

    def _has_new_subscription(self, answer: Document) -> bool:
        """Whether the consumer is told of other credentials than before, of which the events do not say everything."""
        return self._subscription is not None and answer.get("subscription") not in {None, self._subscription}

    def _note_instant(self, instant: datetime, revision: int) -> None:
        if revision >= self._fetched and (self._instant is None or instant > self._instant):
            self._instant, self.heard_at, self._repeated_instants = instant, time.monotonic(), 0
            return
        self._repeated_instants += 1
        if self._repeated_instants >= REPEATED_INSTANTS:
            self._repeated_instants = 0
            self._move_on("the server is cut off from the others")

    def _note_gap(self, event: Event) -> None:
        if self._gap_at == event.revision:
            message = (
                f"the feed has a gap: event {event.revision} follows {event.previous_revision}, "
                f"but only {self._fetched} is held"
            )
            raise RevolveError(message, code="gap", remedy="remove the saved place to begin anew")
        self._gap_at = event.revision
        self._move_on("an event is missing")

    def _verified(self, answer: Document) -> Steps[Document | RevolveError]:
        """Return the answer, or what is wrong with its checkpoint."""
        if self._checkpoints is None:
            return answer
        checkpoint = answer.get("checkpoint") or ""
        if not self._checkpoints.knows_key(checkpoint):
            keys = yield from send(self._request("GET", "/.well-known/jwks.json"))
            if isinstance(keys, RevolveError):
                return keys
            self._checkpoints.learn_keys(keys)
        try:
            self._checkpoints.verify(checkpoint)
        except RevolveError as error:
            return error
        return answer

    def send_receipt(
        self, ranges: list[tuple[int, int]], error: Exception | None = None, *, basis: str | None = None
    ) -> Steps[bool]:
        """Report ranges of events as enforced on `basis`, or as failed with `error`. Returns whether that is done."""
        body: Document = {"stage": "enforced"} if error is None else {"stage": "failed", "detail": describe(error)}
        if basis is not None:
            body["detail"] = basis
        body["ranges"] = [{"first": first, "last": last} for first, last in ranges]
        if self._instance is not None:
            body["instance"] = self._instance
        answer = yield from send(self._request("POST", "/v1/feed/acknowledgements", body=body))
        # The subscription may have changed since the event was sent.
        if isinstance(answer, RevolveError) and answer.code != "not_subscribed":
            self._retry_or_raise(answer)
            return False
        return True

    def _is_at_end(self) -> bool:
        is_caught_up = self._until_caught_up and self._caught_up and not self._waiting
        return self._events_left == 0 or is_caught_up

    def _save(self) -> Steps[None]:
        place = {
            "revision": self.position,
            "subscription": self._subscription,
            "unacknowledged": self._unacknowledged,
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
        timeout: float = REQUEST_TIMEOUT,
    ) -> Request:
        delay, self._delay = self._delay, 0.0
        return Request(
            server=self._servers.current,
            method=method,
            path=path,
            query={**(query or {}), **self._whose},
            headers=self._headers,
            body=body,
            timeout=timeout,
            delay=delay,
        )

    def _note_success(self) -> None:
        self._reached_at = time.monotonic()
        self._tls_failures = 0
        self._has_complained = False
        # While acknowledgements are refused, only they say when the cluster has recovered.
        if self._unacknowledged is None:
            self._backoff.reset()

    def _retry_or_raise(self, error: RevolveError) -> None:
        """Raise what another attempt does not solve."""
        is_tls = error.code == TLS
        self._tls_failures = self._tls_failures + 1 if is_tls else 0
        # The files may hold new certificates, which are read again after a failure.
        is_transient = self._tls_failures <= len(self._servers) if is_tls else _is_transient(error)
        is_patient = self._patience is None or time.monotonic() - self._reached_at < self._patience
        if not (is_transient and is_patient):
            raise error
        self._move_on(str(error))
        self._delay = max(self._delay, error.retry_after)

    def _move_on(self, why: str) -> None:
        is_silent = time.monotonic() - self._reached_at > SILENCE_SECONDS
        level = logging.WARNING if is_silent and not self._has_complained else logging.DEBUG
        self._has_complained |= is_silent
        logger.log(level, "the feed is lost after revision %d: %s; trying again", self._fetched, why)
        self._servers.move_on()
        self._delay = self._backoff.wait()


def _is_transient(error: RevolveError) -> bool:
    return error.retryable or error.status is None or error.status >= 500 or error.code == "unexpected_answer"  # noqa: PLR2004
