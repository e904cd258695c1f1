"""An in-memory cache of revocations, so that requests can be checked without calling the cluster."""

import logging
import os
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType
from typing import TYPE_CHECKING, Literal

from ._error import RevolveError
from ._feed import POLL_SECONDS, Feed, FollowOptions, generate_instance_name
from ._options import Options
from ._steps import Backoff, Servers
from ._transport import Transport
from ._update import Event, Snapshot, Update

if TYPE_CHECKING:
    from typing import Self

logger = logging.getLogger("revolve_client")

Standing = Literal["active", "tainted", "held", "revoked", "unknown"]
type WhenStale = Literal["deny", "allow", "raise"]

REFUSED_BACKOFF = (1.0, 60.0)
"""Minimum and maximum retry delay after a non-transient error, such as an expired token, in seconds."""

LOST_REVOCATION = "the cluster lists %s@%d as valid, so a restore has lost its revocation: revoke it again"


class RevocationTable:
    """The state of each credential version, according to the feed."""

    def __init__(self) -> None:
        self._has_snapshot = False
        self._versions: dict[str, dict[int, Standing]] = {}
        # Snapshots omit revoked versions, and a restored cluster may list them again.
        self._permanently_revoked: set[tuple[str, int]] = set()
        self._ended_grants: frozenset[str] = frozenset()

    def standing(self, credential: str, version: int) -> Standing:
        """Return the state of a version."""
        return self._versions.get(credential, {}).get(version, "unknown")

    def is_revoked(self, credential: str, version: int) -> bool:
        """Whether the version must be rejected. After the first snapshot, unknown versions are rejected too."""
        standing = self.standing(credential, version)
        return self._has_snapshot if standing == "unknown" else standing in {"held", "revoked"}

    def has_ended(self, grant: str) -> bool:
        """Whether a grant has ended since this table was created."""
        return grant in self._ended_grants

    def observe(self, update: Update) -> None:
        """Apply the next update. Other threads never see it partly applied."""
        if isinstance(update, Snapshot):
            versions: dict[str, dict[int, Standing]] = {}
            for row in update.versions:
                # Revocations are permanent, but a restored cluster may have lost one.
                was_revoked = self._was_revoked(row.credential, row.version)
                if was_revoked:
                    logger.warning(LOST_REVOCATION, row.credential, row.version)
                standing = _parse_standing("revoked" if was_revoked else row.state)
                versions.setdefault(row.credential, {})[row.version] = standing
                self._remember(row.credential, row.version, standing)
            self._remember_ended_aborts(versions)
            self._versions, self._has_snapshot = versions, True
        elif update.kind == "grant-ended":
            self._ended_grants |= {update.grant or ""}
        elif update.credential is not None and update.version is not None:
            # Only a new value makes a revoked number valid again. A restore from a backup file may reuse the number.
            is_new_value = update.kind in {"credential-rotated", "credential-staged"}
            if not is_new_value and (update.credential, update.version) in self._permanently_revoked:
                return
            versions_after = _apply_event(self._versions.get(update.credential, {}), update, update.version)
            self._versions[update.credential] = versions_after
            self._remember(update.credential, update.version, versions_after[update.version])

    def _remember(self, credential: str, version: int, standing: Standing) -> None:
        if standing == "revoked":
            self._permanently_revoked.add((credential, version))
        else:
            self._permanently_revoked.discard((credential, version))

    def _remember_ended_aborts(self, snapshot: dict[str, dict[int, Standing]]) -> None:
        # A version above the active one was aborted or only staged, so it has ended if the snapshot omits it. An active
        # version that is omitted may instead have been lost by a restore, and still be in use.
        for credential, listed in snapshot.items():
            known = self._versions.get(credential, {})
            if active := [number for number, standing in known.items() if standing == "active"]:
                ended = (number for number in known if number > max(active) and number not in listed)
                self._permanently_revoked.update((credential, number) for number in ended)

    def _was_revoked(self, credential: str, version: int) -> bool:
        if (credential, version) in self._permanently_revoked:
            return True
        known = self._versions.get(credential, {})
        # A snapshot shows a revocation by omitting the version although it lists a newer one.
        return self._has_snapshot and version not in known and any(number > version for number in known)


@dataclass(frozen=True)
class Health:
    """Whether a `RevocationSet` can be relied on."""

    ready: bool
    """Whether the set was refreshed within the last `stale_after` seconds."""
    revision: int
    """The revision up to which all updates are applied."""
    age: float | None
    """Seconds since the last refresh; `None` before the first."""
    problem: str | None
    """The error that interrupted the updates; `None` again after the next refresh."""


class RevocationSet:
    """A local cache of revoked versions, which a background thread keeps up to date.

    Create it with `Client.revocation_set` in the process that uses it, because the thread does not survive a fork.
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
        self._generated_instance = generate_instance_name()
        self._pid = os.getpid()
        self._table = RevocationTable()
        self._revision = 0
        self._refreshed_at: float | None = None
        self._problem: str | None = None
        self._is_ready = threading.Event()
        self._is_closed = threading.Event()
        threading.Thread(target=self._follow_until_closed, name="revolve-revocations", daemon=True).start()

    def is_revoked(self, credential: str, version: int) -> bool:
        """Whether the version must be rejected because it is revoked, held, or unknown to the cluster.

        If the set has not been refreshed for `stale_after` seconds, `when_stale` decides the result. `deny` treats
        every version as revoked. `allow` uses the last known state, and accepts every version before the first refresh.
        `raise` raises `RevolveError` with the code `stale`.
        """
        if self._when_stale != "allow" and not self.health().ready:
            if self._when_stale == "raise":
                message = f"revocations have not been refreshed for {self._stale_after} seconds"
                raise RevolveError(message, code="stale", remedy="check that the cluster is reachable", retryable=True)
            return True
        return self._table.is_revoked(credential, version)

    def standing(self, credential: str, version: int) -> Standing:
        """Return the last known state of a version, however old."""
        return self._table.standing(credential, version)

    def has_ended(self, grant: str) -> bool:
        """Whether a break-glass grant has ended since this set was created."""
        return self._table.has_ended(grant)

    def health(self) -> Health:
        """Report how fresh the set is, for a readiness probe."""
        age = None if self._refreshed_at is None else time.monotonic() - self._refreshed_at
        if os.getpid() != self._pid:
            problem = "the set is not updated after a fork; create it in each worker process"
            return Health(ready=False, revision=self._revision, age=age, problem=problem)
        return Health(
            ready=age is not None and age <= self._stale_after,
            revision=self._revision,
            age=age,
            problem=self._problem,
        )

    def wait_until_ready(self, timeout: float | None = None) -> bool:
        """Wait for the first refresh. Returns `False` on timeout."""
        return self._is_ready.wait(timeout)

    def close(self) -> None:
        """Stop the updates. The thread exits when its current request completes."""
        self._is_closed.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _follow_until_closed(self) -> None:
        backoff = Backoff(*REFUSED_BACKOFF)
        while not self._is_closed.is_set():
            try:
                self._follow()
            except Exception as error:
                # The cause may be fixed in the meantime, for example by replacing the token file.
                logger.exception("revocations are not up to date")
                self._problem = str(error)
                self._is_closed.wait(backoff.next_delay())

    def _follow(self) -> None:
        feed = Feed(
            Servers(self._options.addresses),
            FollowOptions(instance=self._instance, key_rings=self._acknowledge),
            acknowledges=self._acknowledge,
            needs_snapshot=True,
            generated_instance=self._generated_instance,
            # Three polls may fail before the set is stale.
            poll_seconds=max(1, min(POLL_SECONDS, int(self._stale_after / 3))),
        )
        transport = Transport(self._options)
        try:
            while not self._is_closed.is_set():
                transport.run(feed.poll())
                updates = feed.pending_updates()
                # Apply all updates first, so that a failing acknowledgement does not delay them.
                for update in updates:
                    self._table.observe(update)
                for _ in updates:
                    transport.run(feed.enforced())
                transport.run(feed.acknowledge())
                self._record_refresh(feed)
            # An instance that fails to leave expires by itself.
            with suppress(RevolveError):
                transport.run(feed.close())
        finally:
            transport.close()

    def _record_refresh(self, feed: Feed) -> None:
        if feed.refreshed_at is None:
            return
        self._revision, self._refreshed_at, self._problem = feed.position, feed.refreshed_at, None
        self._is_ready.set()


def _parse_standing(state: str) -> Standing:
    # Fail closed on a state that only a newer server knows.
    return state if state in {"active", "tainted", "held"} else "revoked"  # type: ignore[return-value]


def _apply_event(versions: dict[int, Standing], event: Event, version: int) -> dict[int, Standing]:
    """Return the versions of a credential after an event about one of them."""
    if event.kind in {"credential-rotated", "credential-restored"}:
        replaced: dict[int, Standing] = {
            number: "tainted" if standing == "active" else standing for number, standing in versions.items()
        }
        return {**replaced, version: "active"}
    if event.kind == "credential-staged":
        return {**versions, version: "tainted"}
    if event.kind == "hold-lifted":
        return {**versions, version: "active"}
    # Fail closed on any other kind of event, including one that only a newer server knows.
    is_held = event.kind == "credential-revoked" and event.reason_code == "hold"
    return {**versions, version: "held" if is_held else "revoked"}
