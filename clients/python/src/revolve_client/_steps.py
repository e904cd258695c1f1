"""Request logic without IO, shared by the synchronous and asyncio clients.

A call is a generator of steps. It yields each request, and a transport sends it and passes the response back.
"""

import json
import random
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any

from ._error import RevolveError

REQUEST_TIMEOUT = 10.0
"""Timeout for a response, and for retries during a leader election, in seconds."""
BACKOFF_MIN, BACKOFF_MAX = 0.1, 5.0
"""Minimum and maximum delay between attempts, in seconds."""
MAX_RETRY_AFTER = 60.0
"""Limits `Retry-After`, in seconds, so that a wrong header cannot delay a revocation for long."""

UNREACHABLE = "unreachable"
"""Nothing was sent."""
OUTCOME_UNKNOWN = "outcome_unknown"
"""The connection was lost after the request was sent."""
TLS = "tls"
"""One side rejected the other's certificate, or does not support TLS."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """An HTTP request to one server."""

    server: str
    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: object = field(default=None, repr=False)
    delay: float = 0.0
    """Seconds to wait before it is sent."""


@dataclass(frozen=True)
class Response:
    """An HTTP response with any status."""

    status: int
    content: bytes = field(repr=False)
    retry_after: str = ""


@dataclass(frozen=True)
class BlockingCall:
    """A step that calls a blocking function. The transport passes its result back to the generator."""

    function: Callable[[], object]


type Document = dict[str, Any]
type Steps[T] = Generator[Request | BlockingCall, Any, T]


class Servers:
    """The servers of a cluster. Any of them can serve any request, and the last one that responded is tried first."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = tuple(addresses)
        self._index = 0

    def __len__(self) -> int:
        return len(self.addresses)

    @property
    def current(self) -> str:
        """The server for the next request."""
        return self.addresses[self._index]

    def advance(self) -> None:
        """Switch to the next server."""
        self._index = (self._index + 1) % len(self)


class Backoff:
    """Exponential backoff with jitter, so that clients do not all retry at the same time."""

    def __init__(self, minimum: float = BACKOFF_MIN, maximum: float = BACKOFF_MAX) -> None:
        self._minimum, self._maximum = minimum, maximum
        self._next = minimum

    def reset(self) -> None:
        """Return to the minimum delay."""
        self._next = self._minimum

    def next_delay(self) -> float:
        """Return the next delay in seconds."""
        maximum, self._next = self._next, min(self._next * 2, self._maximum)
        return maximum * random.uniform(0.5, 1)  # noqa: S311


def send(request: Request) -> Steps[Document | RevolveError]:
    """Send one request, and return the response document or the error."""
    response: Response | RevolveError = yield request
    return response if isinstance(response, RevolveError) else _parse_response(response, request.server)


def call(  # noqa: PLR0913
    servers: Servers,
    method: str,
    path: str,
    *,
    query: Mapping[str, str] | None = None,
    body: object = None,
    idempotency_key: str | None = None,
    is_idempotent: bool = False,
    headers: Mapping[str, str] | None = None,
) -> Steps[Document]:
    """Try each server in turn, as long as the call has had no effect or is safe to retry.

    During a leader election, the servers are retried. A `Retry-After` beyond the timeout fails the call immediately.
    """
    headers = dict(headers or {})
    if idempotency_key is not None:
        headers["idempotency-key"] = idempotency_key
    may_retry = is_idempotent or idempotency_key is not None or method == "GET"
    deadline = time.monotonic() + REQUEST_TIMEOUT
    backoff, delay = Backoff(), 0.0
    unknown_outcome: RevolveError | None = None
    while True:
        errors = []
        for _ in range(len(servers)):
            request = Request(
                server=servers.current,
                method=method,
                path=path,
                query=query or {},
                headers=headers,
                body=body,
                delay=delay,
            )
            response = yield from send(request)
            if not isinstance(response, RevolveError):
                return response
            if not (response.retryable or response.code == TLS or (may_retry and response.code == OUTCOME_UNKNOWN)):
                raise response
            servers.advance()
            errors.append(response)
            delay = 0.0
            # A read has no side effects, so its unknown outcome need not be reported.
            if response.code == OUTCOME_UNKNOWN and method != "GET":
                unknown_outcome = unknown_outcome or response
            # A rate limit applies to this client, so it must wait before it tries another node.
            if response.status == HTTPStatus.TOO_MANY_REQUESTS:
                break
        retry_after = max(error.retry_after for error in errors)
        server_errors = [error for error in errors if error.status is not None]
        if not server_errors or time.monotonic() + retry_after > deadline:
            raise unknown_outcome or (server_errors[-1] if server_errors else _connection_error(errors))
        delay = max(backoff.next_delay(), retry_after)


def _connection_error(errors: list[RevolveError]) -> RevolveError:
    for error in errors:
        if error.code == TLS:
            return error
    causes = "; ".join(error.message for error in errors)
    return RevolveError(
        f"no server is reachable: {causes}", code=UNREACHABLE, remedy="check REVOLVE_ADDR", retryable=True
    )


def _parse_response(response: Response, server: str) -> Document | RevolveError:
    is_success = response.status in range(200, 300)
    try:
        document = json.loads(response.content or b"{}")
    except ValueError:
        document = None
    if not isinstance(document, dict):
        if is_success:
            message = f"the response of `{server}` is not that of a Revolve node"
            return RevolveError(message, code="unexpected_answer", remedy="check REVOLVE_ADDR", status=response.status)
        document = {}
    return document if is_success else _parse_problem(document, response, server)


def _parse_problem(problem: Document, response: Response, server: str) -> RevolveError:
    status = response.status
    # A response without a code comes from a proxy.
    code = OUTCOME_UNKNOWN if status in {502, 504} else f"http_{status}"
    return RevolveError(
        problem.get("detail") or problem.get("title") or f"`{server}` responded with status {status}",
        code=problem.get("code") or code,
        remedy=problem.get("remedy") or "",
        status=status,
        request_id=problem.get("requestId"),
        retryable=bool(problem.get("retryable", status in {429, 503})),
        retry_after=_parse_retry_after(response.retry_after),
    )


def _parse_retry_after(header: str) -> float:
    try:
        seconds = float(header) if header.isdigit() else parsedate_to_datetime(header).timestamp() - time.time()
    except ValueError, OverflowError:
        return 0.0
    return min(max(seconds, 0.0), MAX_RETRY_AFTER)
