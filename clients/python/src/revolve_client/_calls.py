"""The calls of a client, as steps: their paths, what they send, and what comes back."""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, TypeVar
from urllib.parse import quote

from ._error import RevolveError
from ._key_ring import KEY_RING_HEADERS, KeyRing, parse_key_ring
from ._steps import Document, Servers, Steps, call

PAGE_ROWS = 500
"""Most rows that are asked for at once."""

T = TypeVar("T")


@dataclass(frozen=True, kw_only=True)
class Secret:
    """The current value of a credential. Only its version and user are shown when it is printed."""

    version: int
    username: str | None
    password: str | None = field(repr=False)
    secrets: Mapping[str, str] = field(repr=False)
    """All secrets by name, for credentials that are more than a password."""
    connection: Mapping[str, Any] = field(repr=False)
    """Where to log in, such as `host`, `port` and `dbname`."""


@dataclass(frozen=True, kw_only=True)
class Lease:
    """A login that was made for one task. Its password is not shown when it is printed."""

    id: str
    username: str
    password: str = field(repr=False)
    expires: str
    """When it ends unless it is renewed, as an RFC 3339 instant."""
    connection: Mapping[str, Any] = field(repr=False)
    """Where to log in, such as `host`, `port` and `dbname`."""


@dataclass(frozen=True, kw_only=True)
class Revocation:
    """An accepted revocation."""

    id: str
    revisions: tuple[int, ...]
    """The events by which consumers learn of it."""


class Calls:
    """Builds the steps of each call."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers

    def get(self, collection: str, name: str) -> Steps[Document]:
        """One document."""
        return call(self.servers, "GET", f"/v1/{_segment(collection)}/{_segment(name)}")

    def page(self, collection: str, after: str | None) -> Steps[tuple[list[Document], str | None]]:
        """Return some rows of a list, and where the next ones begin."""
        query = {"limit": str(PAGE_ROWS), **({"after": after} if after else {})}
        answer = yield from call(self.servers, "GET", f"/v1/{_segment(collection)}", query=query)
        return answer["items"], answer.get("next")

    def apply(
        self, resources: Iterable[Mapping[str, Any]], secrets: Mapping[str, str] | None, *, dry_run: bool
    ) -> Steps[list[Document]]:
        """Declare resources."""
        body = {"resources": list(resources), "secrets": dict(secrets or {}), "dryRun": dry_run}
        answer = yield from call(self.servers, "POST", "/v1/apply", body=body, is_idempotent=True)
        changes: list[Document] = answer["changes"]
        return changes

    def delete(self, collection: str, name: str) -> Steps[None]:
        """Remove a resource."""
        yield from call(self.servers, "DELETE", f"/v1/{_segment(collection)}/{_segment(name)}")

    def secret(self, credential: str) -> Steps[Secret]:
        """Read the current value."""
        answer = yield from call(self.servers, "GET", f"/v1/credentials/{_segment(credential)}/secret")
        return Secret(
            version=answer["version"],
            username=answer.get("username"),
            password=answer.get("password"),
            secrets=answer.get("secrets") or {},
            connection=answer.get("connection") or {},
        )

    def key_ring(self, credential: str) -> Steps[KeyRing]:
        """Read a key ring."""
        path = f"/v1/credentials/{_segment(credential)}/secret"
        response = yield from call(self.servers, "GET", path, headers=KEY_RING_HEADERS)
        return parse_key_ring(credential, response)

    def report_reencryption(self, credential: str, version: int) -> Steps[None]:
        """Report that data is re-encrypted."""
        path = f"/v1/credentials/{_segment(credential)}/reencrypted"
        yield from call(self.servers, "POST", path, body={"version": version}, is_idempotent=True)

    def lease(self, what: Mapping[str, object]) -> Steps[Lease]:
        """Have a login made."""
        body = {name: value for name, value in what.items() if value is not None}
        answer = yield from call(self.servers, "POST", "/v1/leases", body=body, idempotency_key=_new_key())
        return Lease(**{name: answer[name] for name in ("id", "username", "password", "expires", "connection")})

    def end_lease(self, lease: str) -> Steps[None]:
        """End a login before its time."""
        body = {"id": lease, "reason": "the task has ended"}
        yield from call(self.servers, "POST", "/v1/leases/end", body=body, is_idempotent=True)

    def revoke(self, what: Mapping[str, object], idempotency_key: str | None) -> Steps[Revocation]:
        """Revoke something."""
        body = {name: value for name, value in what.items() if value is not None}
        answer = yield from call(
            self.servers, "POST", "/v1/revocations", body=body, idempotency_key=idempotency_key or _new_key()
        )
        return _revocation(answer)

    def lift(self, revocation: str, reason: str) -> Steps[Revocation]:
        """Lift a hold."""
        path = f"/v1/revocations/{_segment(revocation)}/lift"
        answer = yield from call(self.servers, "POST", path, body={"reason": reason})
        return _revocation(answer)

    def leave(self, instance: str) -> Steps[None]:
        """Report a clean shutdown."""
        try:
            yield from call(self.servers, "POST", "/v1/feed/leave", body={"instance": instance}, is_idempotent=True)
        except RevolveError as error:
            # An older server does not track instances.
            if error.status not in {HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED}:
                raise

    def trigger(self, schedule: str) -> Steps[Document]:
        """Start a rotation."""
        return call(self.servers, "POST", f"/v1/schedules/{_segment(schedule)}/trigger", idempotency_key=_new_key())


def _new_key() -> str:
    """Return a key under which a call takes effect once, however often it is repeated."""
    return str(uuid.uuid4())


def _revocation(answer: Document) -> Revocation:
    return Revocation(id=answer["id"], revisions=tuple(answer["revisions"]))


def _segment(name: str) -> str:
    """Return a name as a part of a path. An empty one or dots would name something else."""
    if not name.strip("."):
        raise RevolveError(f"`{name}` is not a name", code="invalid_name", remedy="name one resource")
    return quote(name, safe="")
