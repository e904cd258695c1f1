"""Makes a SQLAlchemy engine follow a credential. Needs `revolve-client[sqlalchemy]`."""

import asyncio
import weakref
from collections.abc import Awaitable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from sqlalchemy import Dialect, Engine, event
from sqlalchemy.exc import DisconnectionError
from sqlalchemy.pool import ConnectionPoolEntry, NullPool, Pool, QueuePool
from sqlalchemy.pool.base import _ConnectionRecord
from sqlalchemy.util import greenlet_spawn, queue

from ._calls import Secret
from ._error import RevolveError
from ._watcher import LoginRef, Watcher, with_login

__all__ = ["follow_credential"]

_LOGIN = "revolve.login"
_TRIAL = "revolve.trial"


def follow_credential(watcher: Watcher, credential: str, engine: Engine) -> None:
    """Log in with the watcher's current login, and close connections with an old one once they are idle.

    Call it before the engine's first connection. For an `AsyncEngine`, pass its `sync_engine`.
    """
    if not isinstance(engine.pool, (QueuePool, NullPool)):
        message = f"a {type(engine.pool).__name__} cannot replace its connections"
        raise RevolveError(message, code="invalid_options", remedy="use the default pool or a NullPool")
    # A detached connection has no pool entry when it closes.
    logins: weakref.WeakValueDictionary[int, LoginRef] = weakref.WeakValueDictionary()

    @event.listens_for(engine, "do_connect")
    def connect(dialect: Dialect, entry: ConnectionPoolEntry, args: list[Any], kwargs: dict[str, Any]) -> object:
        if secret := entry.info.get(_TRIAL):
            return dialect.connect(*args, **with_login(kwargs, secret))
        login, pool = watcher.acquire_login(credential), engine.pool
        with login.releasing_on_error():
            connection = dialect.connect(*args, **with_login(kwargs, login.secret))
        entry.info[_LOGIN] = logins[id(connection)] = login
        if dialect.driver in {"psycopg", "psycopg2"}:
            login.connection = weakref.ref(dialect.get_driver_connection(connection))
        if dialect.is_async:
            loop = asyncio.get_running_loop()
            login.evict = lambda: asyncio.run_coroutine_threadsafe(greenlet_spawn(_evict_idle, pool), loop)
        else:
            login.evict = lambda: _evict_idle(pool)
        return connection

    @event.listens_for(engine, "checkout")
    def replace_if_retired(_connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
        if _LOGIN not in entry.info or entry.info[_LOGIN].is_retired:
            raise DisconnectionError("the connection does not use the current login from Revolve")

    @event.listens_for(engine, "close")
    @event.listens_for(engine, "close_detached")
    def release(connection: object, *_entry: object) -> None:
        if login := logins.pop(id(connection), None):
            login.release()

    watcher.set_login_check(engine, credential, partial(_check_login, engine))


def _check_login(engine: Engine, secret: Secret) -> Awaitable[None]:
    # Only the pool's creator knows the `connect_args` of an engine that has not connected yet.
    entry = _ConnectionRecord(engine.pool, connect=False)
    entry.info[_TRIAL] = secret
    run = greenlet_spawn if engine.dialect.is_async else asyncio.to_thread
    return run(lambda: engine.pool._invoke_creator(entry).close())  # noqa: SLF001


def _evict_idle(pool: Pool) -> None:
    # No public method fits: `connect` may block, and `dispose` loses count of the borrowed connections.
    if not isinstance(pool, QueuePool):
        return
    with ExitStack() as borrowed, suppress(queue.Empty):
        for _ in range(pool.checkedin()):
            entry = pool._pool.get(block=False)  # noqa: SLF001
            borrowed.callback(pool._return_conn, entry)  # noqa: SLF001
            if (login := entry.info.get(_LOGIN)) and login.is_retired:
                entry.invalidate()
                # There is no `close` event if the application's `connect` listener had failed.
                login.release()
