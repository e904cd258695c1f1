"""The package's only exception type."""

import re

MAX_REASON_BYTES = 1024
"""Maximum length of a failure reason that the cluster accepts."""


class RevolveError(Exception):
    """An error from the cluster or from this client.

    `code` is stable and machine-readable. It comes from the cluster, such as `unknown_credential`, or from this
    package, such as `unreachable`. `remedy` suggests a fix. `retryable` is true if the same call may succeed later and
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
    """Format an exception as a failure reason, with only the length and characters that the cluster accepts."""
    reason = re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", f"{type(error).__name__}: {error}")
    return reason.encode(errors="replace")[:MAX_REASON_BYTES].decode(errors="ignore")
