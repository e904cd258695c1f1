"""The updates in the feed: events, and snapshots that replace events which are no longer retained."""

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any


@dataclass(frozen=True, kw_only=True)
class Event:
    """One entry of the feed."""

    revision: int
    previous_revision: int
    """The revision of this consumer's previous event; 0 for the first."""
    at: datetime
    kind: str
    """`credential-rotated`, `credential-revoked`, `credential-restored`, `hold-lifted` or `grant-ended`.

    A key ring also has `credential-staged`: verifiers must accept the version, and signers do not use it yet.
    """
    credential: str | None
    version: int | None
    grant: str | None
    target: str | None
    reason_code: str | None
    """The RFC 5280 reason, such as `key-compromise`. A revocation with the reason `hold` can be lifted."""
    revocation: str | None
    deadline: datetime | None
    """The time by which the event must be enforced."""

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Event:
        """Parse an event from its JSON document."""
        return cls(
            revision=document["revision"],
            previous_revision=document["previousRevision"],
            at=datetime.fromisoformat(document["at"]),
            kind=document["kind"],
            credential=document.get("credential"),
            version=document.get("version"),
            grant=document.get("grant"),
            target=document.get("target"),
            reason_code=document.get("reasonCode"),
            revocation=document.get("revocation"),
            deadline=datetime.fromisoformat(document["deadline"]) if document.get("deadline") else None,
        )


@dataclass(frozen=True, kw_only=True)
class Version:
    """One version of a credential in a snapshot."""

    credential: str
    version: int
    state: str
    """`active`, `tainted` (accepted, but replaced or only staged) or `held` (revoked until the hold is lifted)."""


@dataclass(frozen=True, kw_only=True)
class Snapshot:
    """The complete state at a revision. It replaces all earlier state."""

    revision: int
    versions: tuple[Version, ...]

    @property
    def valid(self) -> frozenset[tuple[str, int]]:
        """The versions to accept, as (credential, version). No other is valid."""
        return frozenset((row.credential, row.version) for row in self.versions if row.state in {"active", "tainted"})

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Snapshot:
        """Parse a snapshot from its JSON document."""
        rows = document["versions"]
        versions = (Version(credential=row["credential"], version=row["version"], state=row["state"]) for row in rows)
        return cls(revision=document["revision"], versions=tuple(versions))


Update = Event | Snapshot


def call_sync_handler(handler: Callable[[Update], object], update: Update) -> None:
    """Call `handler`, and fail if its work is still to be awaited, so that the update is not acknowledged."""
    result = handler(update)
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError("the handler is asynchronous; use `AsyncClient.handle` or `Webhooks.answer_async`")
