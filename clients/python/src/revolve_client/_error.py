"""The one exception of this package."""

from __future__ import annotations

REASON_BYTES = 1024
"""Longest reason of a failure that the cluster takes."""


class RevolveError(Exception):
    """Why something did not work.

    `code` is stable and meant for programs: that of the cluster, such as `unknown_credential`, or one of this package,
    such as `unreachable`. `remedy` says what to do next. `retryable` says whether the same call may succeed later and
    cannot take effect twice. `retry_after` is the server's `Retry-After` in seconds, or 0.
    """

    def __init__(  # noqa: PLR0913
        self,
        message: str,
        *,
        code: str = "failed",
        remedy: str = "",
        status: int | None = None,
        request_id: str | None = None,
        retryable: bool = False,
        retry_after: float = 0.0,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        self.remedy = remedy
        self.status = status
        self.request_id = request_id
        self.retryable = retryable
        self.retry_after = retry_after

    def __str__(self) -> str:
        next_step = f"; next: {self.remedy}" if self.remedy else ""
        return f"{self.message} [{self.code}]{next_step}"


def describe(error: Exception) -> str:
    """Return the reason of a failure, as long as the cluster takes it."""
    return f"{type(error).__name__}: {error}".encode()[:REASON_BYTES].decode(errors="ignore")
