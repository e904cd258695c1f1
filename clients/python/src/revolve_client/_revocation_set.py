"""The revocations known here, so that each request can be checked without a call."""

from __future__ import annotations

import logging
import threading
import time
from dataclasses import dataclass
from types import TracebackType
from typing import TYPE_CHECKING, Literal, TypeAlias

from ._error import RevolveError
from ._feed import POLL_SECONDS, Feed, FollowOptions
from ._options import Options
from ._steps import Backoff, Servers
from ._transport import Transport
from ._update import Event, Snapshot, Update

if TYPE_CHECKING:
    from typing_extensions import Self

logger = logging.getLogger("revolve_client")

Standing: TypeAlias = Literal["active", "tainted", "held", "revoked", "unknown"]
WhenStale: TypeAlias = Literal["deny", "allow", "raise"]

REFUSED_BACKOFF = (1.0, 60.0)
"""Shortest and longest wait after the cluster has refused, for example an expired token, in seconds."""


class RevocationTable:
    """What the feed has said of each version."""

    def __init__(self) -> None:
        self._has_snapshot = False
        self._versions: dict[str, dict[int, Standing]] = {}
        self._ended_grants: frozenset[str] = frozenset()

    def standing(self, credential: str, version: int) -> Standing:
        """Return the state of a version."""
        return self._versions.get(credential, {}).get(version, "unknown")

    def is_revoked(self, credential: str, version: int) -> bool:
        """Whether the version must not be accepted. Once there was a snapshot, one that nobody mentioned must not."""
        standing = self.standing(credential, version)
        return self._has_snapshot if standing == "unknown" else standing in {"held", "revoked"}

    def has_ended(self, grant: str) -> bool:
        """Whether a grant has ended since this began."""
        return grant in self._ended_grants

    def observe(self, update: Update) -> None:
        """Take in the next update. Other threads see it as a whole or not at all."""
        if isinstance(update, Snapshot):
            versions: dict[str, dict[int, Standing]] = {}
            for row in update.versions:
                versions.setdefault(row.credential, {})[row.version] = _standing_of(row.state)
            self._versions, self._has_snapshot = versions, True
        elif update.kind == "grant-ended":
            self._ended_grants |= {update.grant or ""}
        elif update.credential is not None and update.version is not None:
            versions_before = self._versions.get(update.credential, {})
            self._versions[update.credential] = _after(versions_before, update, update.version)


@dataclass(frozen=True)
class Health:
    """Whether a `RevocationSet` can be relied on."""

    ready: bool
    """Whether its last news is younger than `stale_after`."""
    revision: int
    """The revision up to which everything is known."""
    age: float | None
    """Seconds since the last news; `None` before the first."""
    problem: str | None
    """What the cluster refuses, until it answers again."""


class RevocationSet:
    """Answers locally which versions are revoked, and is kept up to date by a thread.

    Make one with `revocation_set` of a client, in the process that uses it: a thread does not survive a fork.
    """

    def __init__(
        self,
        options: Options,
        *,
        stale_after: float,
        when_stale: WhenStale,
        acknowledge: bool,
        instance: str | None,
    ) -> None:
        self._options = options
        self._stale_after = stale_after
        self._when_stale = when_stale
        self._acknowledge = acknowledge
        self._instance = instance
        self._table = RevocationTable()
        self._revision = 0
        self._heard_at: float | None = None
        self._problem: str | None = None
        self._is_ready = threading.Event()
        self._is_closed = threading.Event()
        threading.Thread(target=self._keep_up, name="revolve-revocations", daemon=True).start()

    def is_revoked(self, credential: str, version: int) -> bool:
        """Whether the version must not be accepted: revoked, held, or not known to the cluster.

        Without news for `stale_after` seconds, `when_stale` decides: everything counts as revoked (`deny`), the last
        state counts (`allow`, which accepts everything before the first news), or `RevolveError` is raised with the
        code `stale`.
        """
        if self._when_stale != "allow" and not self.health().ready:
            if self._when_stale == "raise":
                message = f"no news of revocations for {self._stale_after} seconds"
                raise RevolveError(message, code="stale", remedy="see whether the cluster is reachable", retryable=True)
            return True
        return self._table.is_revoked(credential, version)

    def standing(self, credential: str, version: int) -> Standing:
        """Return the last known state of a version, however old."""
        return self._table.standing(credential, version)

    def has_ended(self, grant: str) -> bool:
        """Whether a break-glass grant has ended since this set was made."""
        return self._table.has_ended(grant)

    def health(self) -> Health:
        """Say how fresh the set is, for a readiness probe."""
        age = None if self._heard_at is None else time.monotonic() - self._heard_at
        return Health(
            ready=age is not None and age <= self._stale_after,
            revision=self._revision,
            age=age,
            problem=self._problem,
        )

    def wait_until_ready(self, timeout: float | None = None) -> bool:
        """Wait for the first news; `False` when it did not come in time."""
        return self._is_ready.wait(timeout)

    def close(self) -> None:
        """Stop the updates. The thread ends with its last request."""
        self._is_closed.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _keep_up(self) -> None:
        backoff = Backoff(*REFUSED_BACKOFF)
        while not self._is_closed.is_set():
            try:
                self._follow()
            except Exception as error:
                # What was refused may be mended meanwhile, such as the token in its file.
                logger.exception("revocations are not up to date")
                self._problem = str(error)
                self._is_closed.wait(backoff.wait())

    def _follow(self) -> None:
        feed = Feed(
            Servers(self._options.addresses),
            FollowOptions(instance=self._instance, key_rings=self._acknowledge),
            acknowledges=self._acknowledge,
            needs_snapshot=True,
            # Three polls may fail before the set is stale.
            poll_seconds=max(1, min(POLL_SECONDS, int(self._stale_after / 3))),
        )
        transport = Transport(self._options)
        try:
            while not self._is_closed.is_set():
                transport.run(feed.poll())
                updates = feed.in_hand()
                # All of them count at once, also while an acknowledgement does not get through.
                for update in updates:
                    self._table.observe(update)
                for _ in updates:
                    transport.run(feed.enforced())
                transport.run(feed.acknowledge())
                self._note_news(feed)
        finally:
            transport.close()

    def _note_news(self, feed: Feed) -> None:
        if feed.heard_at is None:
            return
        self._revision, self._heard_at, self._problem = feed.position, feed.heard_at, None
        self._is_ready.set()


def _standing_of(state: str) -> Standing:
    # A state of a later version of the cluster: refuse to be safe.
    return state if state in {"active", "tainted", "held"} else "revoked"  # type: ignore[return-value]


def _after(versions: dict[int, Standing], event: Event, version: int) -> dict[int, Standing]:
    """Return the versions of a credential after an event about one of them."""
    if event.kind == "credential-rotated":
        replaced: dict[int, Standing] = {
            number: "tainted" if standing == "active" else standing for number, standing in versions.items()
        }
        return {**replaced, version: "active"}
    if event.kind == "credential-staged":
        return {**versions, version: "tainted"}
    if event.kind in {"credential-restored", "hold-lifted"}:
        return {**versions, version: "active"}
    # Also an event of a later version of the cluster: refuse to be safe.
    is_held = event.kind == "credential-revoked" and event.reason_code == "hold"
    return {**versions, version: "held" if is_held else "revoked"}
