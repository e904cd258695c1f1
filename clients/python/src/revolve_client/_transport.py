"""Runs steps over HTTP, either synchronously or in an event loop."""

import asyncio
import ssl
import time
from collections.abc import Iterator
from typing import Any

import httpx

from ._error import RevolveError
from ._options import Options
from ._steps import OUTCOME_UNKNOWN, REQUEST_TIMEOUT, TLS, UNREACHABLE, BlockingCall, Request, Response, Steps

CONNECT_TIMEOUT = 3.0
"""Timeout for connecting to one server, in seconds."""


class Transport:
    """Runs steps synchronously. It is safe to share between threads."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._tls = options.tls()
        self._http = httpx.Client(**_connection(options, self._tls))

    def run[T](self, steps: Steps[T]) -> T:
        """Run the steps and return their result."""
        step_result: object = None
        while True:
            try:
                step = steps.send(step_result)
            except StopIteration as stop:
                result: T = stop.value
                return result
            step_result = step.function() if isinstance(step, BlockingCall) else self._send(step)

    def close(self) -> None:
        """Close the connections."""
        self._http.close()

    def _send(self, request: Request) -> Response | RevolveError:
        time.sleep(request.delay)
        self.run(_maintain_access(request, self._options))
        try:
            response = self._http.request(**_arguments(request, self._options))
            if _used_replaced_token(response, self._options):
                response = self._http.request(**_arguments(request, self._options))
        except httpx.HTTPError as error:
            return _convert_error(error, request, self._options, self._tls)
        return Response(response.status_code, response.content, response.headers.get("retry-after", ""))


class AsyncTransport:
    """Runs steps without blocking the event loop."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._tls = options.tls()
        self._http = httpx.AsyncClient(**_connection(options, self._tls))

    async def run[T](self, steps: Steps[T]) -> T:
        """Run the steps and return their result."""
        step_result: object = None
        while True:
            try:
                step = steps.send(step_result)
            except StopIteration as stop:
                result: T = stop.value
                return result
            if isinstance(step, BlockingCall):
                step_result = await asyncio.to_thread(step.function)
            else:
                step_result = await self._send(step)

    async def close(self) -> None:
        """Close the connections."""
        await self._http.aclose()

    async def _send(self, request: Request) -> Response | RevolveError:
        await asyncio.sleep(request.delay)
        await self.run(_maintain_access(request, self._options))
        try:
            response = await self._http.request(**_arguments(request, self._options))
            if _used_replaced_token(response, self._options):
                response = await self._http.request(**_arguments(request, self._options))
        except httpx.HTTPError as error:
            return _convert_error(error, request, self._options, self._tls)
        return Response(response.status_code, response.content, response.headers.get("retry-after", ""))


def _maintain_access(request: Request, options: Options) -> Steps[None]:
    """Renew the client certificate before a poll of the feed, which every long-running mode makes."""
    if options.certificate is not None and request.path == "/v1/feed":
        yield from options.certificate.renew_if_due(request.server)


def _used_replaced_token(response: httpx.Response, options: Options) -> bool:
    # A long poll can outlast its token, which is revoked once it has been replaced.
    sent: str | None = response.request.headers.get("authorization")
    return response.status_code == httpx.codes.UNAUTHORIZED and sent != options.authorization().get("authorization")


def _connection(options: Options, tls: ssl.SSLContext) -> dict[str, Any]:
    # Plain HTTP is limited to loopback, and a proxy set in the environment would see its token.
    is_encrypted = all(address.startswith("https://") for address in options.addresses)
    return {"verify": tls, "trust_env": is_encrypted}


def _arguments(request: Request, options: Options) -> dict[str, Any]:
    return {
        "method": request.method,
        "url": request.server + request.path,
        "params": request.query,
        "headers": {**request.headers, **options.authorization()},
        "json": request.body,
        "timeout": httpx.Timeout(REQUEST_TIMEOUT, connect=CONNECT_TIMEOUT),
    }


def _convert_error(error: httpx.HTTPError, request: Request, options: Options, tls: ssl.SSLContext) -> RevolveError:
    """Convert an HTTP error, with a code that shows whether the server may have processed the request."""
    message = f"`{request.server}`: {str(error) or type(error).__name__}"
    if any(_is_tls_error(cause) for cause in _causes(error)):
        options.load_client_certificate(tls)
        return RevolveError(message, code=TLS, remedy="check REVOLVE_CACERT and REVOLVE_CLIENT_CERT")
    if isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)):
        return RevolveError(message, code=UNREACHABLE, remedy="check REVOLVE_ADDR", retryable=True)
    return RevolveError(message, code=OUTCOME_UNKNOWN, remedy="check whether it took effect before you repeat it")


def _is_tls_error(error: BaseException) -> bool:
    # These indicate a closed connection rather than a TLS failure.
    closed = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError)
    return isinstance(error, ssl.SSLError) and not isinstance(error, closed)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
