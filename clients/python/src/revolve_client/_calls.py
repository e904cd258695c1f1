"""The API calls as steps: their paths, request bodies and response types."""

import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from ._error import RevolveError
from ._key_ring import KEY_RING_HEADERS, KeyRing, parse_key_ring
from ._steps import Document, Servers, Steps, call

PAGE_ROWS = 500
"""Maximum number of rows per page."""


@dataclass(frozen=True, kw_only=True)
class Secret:
    """The current value of a credential. Its `repr` shows only the version and the username."""

    version: int
    username: str | None
    password: str | None = field(repr=False)
    secrets: Mapping[str, str] = field(repr=False)
    """All secrets by name, for credentials that are more than a password."""
    connection: Mapping[str, Any] = field(repr=False)
    """Connection parameters, such as `host`, `port` and `dbname`."""


@dataclass(frozen=True, kw_only=True)
class Lease:
    """A login issued for one task. Its `repr` omits the password."""

    id: str
    username: str
    password: str = field(repr=False)
    expires: str
    """When the lease expires unless it is renewed, as an RFC 3339 timestamp."""
    connection: Mapping[str, Any] = field(repr=False)
    """Connection parameters, such as `host`, `port` and `dbname`."""


@dataclass(frozen=True, kw_only=True)
class Revocation:
    """An accepted revocation."""

    id: str
    revisions: tuple[int, ...]
    """The revisions of the events that notify consumers of the revocation."""


class Calls:
    """Builds the steps of each call."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers

    def get(self, collection: str, name: str) -> Steps[Document]:
        """Read one document."""
        return call(self.servers, "GET", f"/v1/{_segment(collection)}/{_segment(name)}")

    def page(self, collection: str, after: str | None) -> Steps[tuple[list[Document], str | None]]:
        """Return one page of a collection, and the cursor of the next page."""
        query = {"limit": str(PAGE_ROWS), **({"after": after} if after else {})}
        response = yield from call(self.servers, "GET", f"/v1/{_segment(collection)}", query=query)
        return response["items"], response.get("next")

    def apply(
        self, resources: Iterable[Mapping[str, Any]], secrets: Mapping[str, str] | None, *, dry_run: bool
    ) -> Steps[list[Document]]:
        """Apply resources."""
        body = {"resources": list(resources), "secrets": dict(secrets or {}), "dryRun": dry_run}
        response = yield from call(self.servers, "POST", "/v1/apply", body=body, is_idempotent=True)
        changes: list[Document] = response["changes"]
        return changes

    def delete(self, collection: str, name: str) -> Steps[None]:
        """Remove a resource."""
        yield from call(self.servers, "DELETE", f"/v1/{_segment(collection)}/{_segment(name)}")

    def secret(self, credential: str, starting_instance: str | None = None) -> Steps[Secret]:
        """Read the current value. During a halted rollout, a starting instance gets the previous one."""
        headers = {"revolve-starting-instance": starting_instance} if starting_instance else None
        path = f"/v1/credentials/{_segment(credential)}/secret"
        response = yield from call(self.servers, "GET", path, headers=headers)
        return Secret(
            version=response["version"],
            username=response.get("username"),
            password=response.get("password"),
            secrets=response.get("secrets") or {},
            connection=response.get("connection") or {},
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

    def lease(self, fields: Mapping[str, object]) -> Steps[Lease]:
        """Issue a lease."""
        body = {name: value for name, value in fields.items() if value is not None}
        response = yield from call(
            self.servers, "POST", "/v1/leases", body=body, idempotency_key=_new_idempotency_key()
        )
        return Lease(**{name: response[name] for name in ("id", "username", "password", "expires", "connection")})

    def revoke_lease(self, lease: str) -> Steps[None]:
        """Revoke a lease before it expires."""
        body = {"id": lease, "reason": "the task has ended"}
        yield from call(self.servers, "POST", "/v1/leases/end", body=body, is_idempotent=True)

    def revoke(self, fields: Mapping[str, object], idempotency_key: str | None) -> Steps[Revocation]:
        """Create a revocation."""
        body = {name: value for name, value in fields.items() if value is not None}
        response = yield from call(
            self.servers,
            "POST",
            "/v1/revocations",
            body=body,
            idempotency_key=idempotency_key or _new_idempotency_key(),
        )
        return _parse_revocation(response)

    def lift(self, revocation: str, reason: str) -> Steps[Revocation]:
        """Lift a hold."""
        path = f"/v1/revocations/{_segment(revocation)}/lift"
        response = yield from call(self.servers, "POST", path, body={"reason": reason})
        return _parse_revocation(response)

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
        return call(
            self.servers, "POST", f"/v1/schedules/{_segment(schedule)}/trigger", idempotency_key=_new_idempotency_key()
        )


def _new_idempotency_key() -> str:
    """Return a new idempotency key, which makes a call safe to retry."""
    return str(uuid.uuid4())


def _parse_revocation(response: Document) -> Revocation:
    return Revocation(id=response["id"], revisions=tuple(response["revisions"]))


def _segment(name: str) -> str:
    """Escape a name as a path segment. An empty name, `.` or `..` would address a different resource."""
    if not name.strip("."):
        raise RevolveError(f"`{name}` is not a name", code="invalid_name", remedy="name one resource")
    return quote(name, safe="")
