"""Pools for psycopg 3 that follow a credential. Needs `revolve-client[psycopg]`."""

# Options pass through to psycopg.
# ruff: noqa: ANN401

import asyncio
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

import psycopg_pool
from psycopg import AsyncConnection, Connection
from psycopg_pool.abc import ACT, CT

from ._calls import Secret
from ._error import RevolveError
from ._watcher import LoginRef, Watcher, with_login

__all__ = ["AsyncConnectionPool", "ConnectionPool"]

_RECONNECT_SECONDS = 2.0


class ConnectionPool(psycopg_pool.ConnectionPool[CT]):
    """Logs in with the watcher's current login, and closes connections with an old one once they are idle."""

    def __init__(self, watcher: Watcher, credential: str, conninfo: str = "", **options: Any) -> None:
        self._watcher, self._credential = watcher, credential
        base = options.pop("connection_class", Connection)

        async def check(args: Any, kwargs: Any, secret: Secret) -> None:
            await asyncio.to_thread(lambda: base.connect(*args, **with_login(kwargs, secret)).close())

        def evict(connection: Any) -> None:
            if _expire(connection):
                self.drain()

        class TrackedConnection(base):  # type: ignore[valid-type,misc]
            @classmethod
            def connect(cls, *args: Any, **kwargs: Any) -> Any:
                watcher.set_login_check(self, credential, partial(check, args, kwargs))
                login = watcher.acquire_login(credential)
                with login.releasing_on_error():
                    connection = super().connect(*args, **with_login(kwargs, login.secret))
                _track(connection, login, evict)
                return connection

        options["connection_class"] = TrackedConnection
        super().__init__(conninfo, **options)
        if _has_static_arguments(self):
            watcher.set_login_check(self, credential, partial(check, [conninfo], self.kwargs or {}))

    def getconn(self, timeout: float | None = None) -> CT:
        """Borrow a connection, or raise `no_secret` at once while there is no valid login."""
        self._watcher.secret(self._credential)
        return super().getconn(timeout)

    def schedule_task(self, task: Any, delay: float) -> None:
        """Limit the pool's backoff during a revocation, so that it recovers soon afterwards."""
        super().schedule_task(task, _limit_delay(self._watcher, self._credential, delay))


class AsyncConnectionPool(psycopg_pool.AsyncConnectionPool[ACT]):
    """The same as `ConnectionPool`, for asyncio."""

    def __init__(self, watcher: Watcher, credential: str, conninfo: str = "", **options: Any) -> None:
        self._watcher, self._credential = watcher, credential
        base = options.pop("connection_class", AsyncConnection)

        async def check(args: Any, kwargs: Any, secret: Secret) -> None:
            await (await base.connect(*args, **with_login(kwargs, secret))).close()

        async def evict(connection: Any) -> None:
            if _expire(connection):
                await self.drain()

        class TrackedConnection(base):  # type: ignore[valid-type,misc]
            @classmethod
            async def connect(cls, *args: Any, **kwargs: Any) -> Any:
                watcher.set_login_check(self, credential, partial(check, args, kwargs))
                login, loop = watcher.acquire_login(credential), asyncio.get_running_loop()
                with login.releasing_on_error():
                    connection = await super().connect(*args, **with_login(kwargs, login.secret))
                _track(connection, login, lambda old: asyncio.run_coroutine_threadsafe(evict(old), loop))
                return connection

        options["connection_class"] = TrackedConnection
        super().__init__(conninfo, **options)
        if _has_static_arguments(self):
            watcher.set_login_check(self, credential, partial(check, [conninfo], self.kwargs or {}))

    async def getconn(self, timeout: float | None = None) -> ACT:  # noqa: ASYNC109 - psycopg's signature
        """Borrow a connection, or raise `no_secret` at once while there is no valid login."""
        self._watcher.secret(self._credential)
        return await super().getconn(timeout)

    async def schedule_task(self, task: Any, delay: float) -> None:
        """Limit the pool's backoff during a revocation, so that it recovers soon afterwards."""
        await super().schedule_task(task, _limit_delay(self._watcher, self._credential, delay))


def _has_static_arguments(pool: Any) -> bool:
    """Whether a login can be tried before the first connection. A callable may need the application's event loop."""
    return not callable(pool.conninfo) and not callable(pool.kwargs)


def _track(connection: Any, login: LoginRef, evict: Callable[[Any], object]) -> None:
    # The pool drops some connections without closing them, which a strong reference would keep open.
    login.connection = reference = weakref.ref(connection)
    connection.revolve_login = login

    def release_or_evict() -> None:
        old = reference()
        if old is None or old.closed:
            login.release()
        else:
            evict(old)

    login.evict = release_or_evict


def _expire(connection: Any) -> bool:
    """Make the pool close the connection when it is returned. Returns whether it is idle instead."""
    # `drain` alone would miss a connection that was still being opened.
    connection._expire_at = 0  # noqa: SLF001
    return not connection.closed and getattr(connection, "_pool", None) is None


def _limit_delay(watcher: Watcher, credential: str, delay: float) -> float:
    try:
        watcher.secret(credential)
    except RevolveError:
        return min(delay, _RECONNECT_SECONDS)
    return delay
