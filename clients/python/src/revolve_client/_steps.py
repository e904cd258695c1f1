"""Calls as steps, which say what to send next and what an answer means. The clients do the sending, blocking or not."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, TypeAlias, TypeVar

from ._error import RevolveError

REQUEST_TIMEOUT = 10.0
"""Longest wait for an answer, and for a cluster that is electing a leader, in seconds."""
BACKOFF_MIN, BACKOFF_MAX = 0.1, 5.0
"""Shortest and longest wait between attempts, in seconds."""
MAX_RETRY_AFTER = 60.0
"""Limits `Retry-After`, in seconds, so that a wrong header cannot delay a revocation for long."""

UNREACHABLE = "unreachable"
"""Nothing was sent."""
OUTCOME_UNKNOWN = "outcome_unknown"
"""The connection ended after the request was sent."""
TLS = "tls"
"""The client or the server refused the certificate of the other, or does not speak TLS."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """An HTTP request to one server."""

    server: str
    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: object = field(default=None, repr=False)
    timeout: float = REQUEST_TIMEOUT
    delay: float = 0.0
    """Seconds to wait before it is sent."""


@dataclass(frozen=True)
class Answer:
    """A server's answer, whatever its status."""

    status: int
    content: bytes = field(repr=False)
    retry_after: str = ""


@dataclass(frozen=True)
class BlockingCall:
    """Something else to do before the next step, which may take a while. Its result is the answer."""

    function: Callable[[], object]


T = TypeVar("T")
Document: TypeAlias = dict[str, Any]
Steps: TypeAlias = Generator["Request | BlockingCall", Any, T]


class Servers:
    """The servers of a cluster. Any one answers for all; the one that did so last is asked first."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = tuple(addresses)
        self._index = 0

    def __len__(self) -> int:
        return len(self.addresses)

    @property
    def current(self) -> str:
        """The server to ask."""
        return self.addresses[self._index]

    def move_on(self) -> None:
        """Ask the next one from now on."""
        self._index = (self._index + 1) % len(self)


class Backoff:
    """Growing waits with jitter, so that many clients do not return at once."""

    def __init__(self, shortest: float = BACKOFF_MIN, longest: float = BACKOFF_MAX) -> None:
        self._shortest, self._longest = shortest, longest
        self._next = shortest

    def reset(self) -> None:
        """Begin with the shortest wait again."""
        self._next = self._shortest

    def wait(self) -> float:
        """Return the next wait in seconds."""
        longest, self._next = self._next, min(self._next * 2, self._longest)
        return longest * random.uniform(0.5, 1)  # noqa: S311


def send(request: Request) -> Steps[Document | RevolveError]:
    """Send one request, and return the document or what is wrong."""
    answer: Answer | RevolveError = yield request
    return answer if isinstance(answer, RevolveError) else _read(answer, request.server)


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
    """Ask one server after the other, for as long as the call had no effect yet or may be repeated.

    While the cluster elects a leader, they are asked again. A `Retry-After` beyond the timeout fails the call at once.
    """
    headers = dict(headers or {})
    if idempotency_key is not None:
        headers["idempotency-key"] = idempotency_key
    may_repeat = is_idempotent or idempotency_key is not None or method == "GET"
    give_up_at = time.monotonic() + REQUEST_TIMEOUT
    backoff, delay = Backoff(), 0.0
    lost: RevolveError | None = None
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
            answer = yield from send(request)
            if not isinstance(answer, RevolveError):
                return answer
            if not (answer.retryable or answer.code == TLS or (may_repeat and answer.code == OUTCOME_UNKNOWN)):
                raise answer
            servers.move_on()
            errors.append(answer)
            delay = 0.0
            # A read has no outcome that could matter.
            if answer.code == OUTCOME_UNKNOWN and method != "GET":
                lost = lost or answer
            # A rate limit applies to this client, so it must wait before it tries another node.
            if answer.status == HTTPStatus.TOO_MANY_REQUESTS:
                break
        retry_after = max(error.retry_after for error in errors)
        answered = [error for error in errors if error.status is not None]
        if not answered or time.monotonic() + retry_after > give_up_at:
            raise lost or (answered[-1] if answered else _unanswered(errors))
        delay = max(backoff.wait(), retry_after)


def _unanswered(errors: list[RevolveError]) -> RevolveError:
    for error in errors:
        if error.code == TLS:
            return error
    causes = "; ".join(error.message for error in errors)
    return RevolveError(f"no server answers: {causes}", code=UNREACHABLE, remedy="see REVOLVE_ADDR", retryable=True)


def _read(answer: Answer, server: str) -> Document | RevolveError:
    is_success = answer.status in range(200, 300)
    try:
        document = json.loads(answer.content or b"{}")
    except ValueError:
        document = None
    if not isinstance(document, dict):
        if is_success:
            message = f"`{server}` does not answer as a node of Revolve does"
            return RevolveError(message, code="unexpected_answer", remedy="see REVOLVE_ADDR", status=answer.status)
        document = {}
    return document if is_success else _problem(document, answer, server)


def _problem(problem: Document, answer: Answer, server: str) -> RevolveError:
    status = answer.status
    # Without a code, the answer is of a proxy.
    code = OUTCOME_UNKNOWN if status in {502, 504} else f"http_{status}"
    return RevolveError(
        problem.get("detail") or problem.get("title") or f"`{server}` answers with status {status}",
        code=problem.get("code") or code,
        remedy=problem.get("remedy") or "",
        status=status,
        request_id=problem.get("requestId"),
        retryable=bool(problem.get("retryable", status in {429, 503})),
        retry_after=_parse_retry_after(answer.retry_after),
    )


def _parse_retry_after(header: str) -> float:
    try:
        seconds = float(header) if header.isdigit() else parsedate_to_datetime(header).timestamp() - time.time()
    except (ValueError, OverflowError):
        return 0.0
    return min(max(seconds, 0.0), MAX_RETRY_AFTER)
