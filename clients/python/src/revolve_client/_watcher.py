"""Keeps logins current for connection pools."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import threading
import uuid
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ._calls import Calls, Secret
from ._error import RevolveError
from ._feed import Feed, logger
from ._options import Options
from ._steps import Backoff, Servers
from ._transport import AsyncTransport, Transport
from ._update import Snapshot, Update

if TYPE_CHECKING:
    from typing_extensions import Self

NO_SECRET = "no_secret"  # noqa: S105
REVOKED_READ_SECONDS = 2.0
"""How long a revoked login stays in use while its replacement is read."""


@dataclass(eq=False)
class LoginRef:
    """One connection's use of a login. It ends with `release`, or when it is garbage collected."""

    credential: str
    secret: Secret
    evict: Callable[[], object] | None = None
    """Closes the connection if it is idle. The watcher's thread calls it repeatedly from retirement until release."""
    is_retired: bool = False
    is_released: bool = False

    @property
    def connect_arguments(self) -> dict[str, str | None]:
        """The login as keyword arguments for a database driver."""
        return {"user": self.secret.username, "password": self.secret.password}

    def release(self) -> None:
        """Report that the connection is closed."""
        self.is_released = True

    @contextmanager
    def releasing_on_error(self) -> Iterator[None]:
        """Wrap the attempt to connect."""
        try:
            yield
        except BaseException:
            self.release()
            raise


class Watcher:
    """Follows the feed in a thread, and acknowledges only when every connection with an old login is closed.

    After any error, it keeps the last logins and retries. Create it with `Client.watch`.
    """

    def __init__(self, options: Options, credentials: tuple[str, ...], instance: str | None) -> None:
        instance = instance or os.getenv("REVOLVE_INSTANCE") or f"{socket.gethostname()}-{uuid.uuid4().hex[:8]}"
        if not re.fullmatch("[!-~]{1,253}", instance):
            raise _invalid("an instance name has at most 253 visible ASCII characters", "use a name such as `pod-1`")
        if not credentials:
            raise _invalid("there is no credential to watch", "pass its name to `watch`")
        self._options, self._instance = options, instance
        self._calls = Calls(Servers(options.addresses))
        with closing(Transport(options)) as transport:
            self._logins = {credential: self._read_first(transport, credential) for credential in credentials}
        self._outdated: dict[str, bool] = {}
        """The credentials to read again, and whether their login is known to be revoked."""
        self._refs: weakref.WeakSet[LoginRef] = weakref.WeakSet()
        self._lock = threading.Lock()
        self._backoff = Backoff()
        # An event loop lets `close` interrupt a request, which could otherwise register the instance after it has left.
        self._transport = AsyncTransport(options)
        self._loop = asyncio.new_event_loop()
        self._task = self._loop.create_task(self._follow_forever())
        self._thread = threading.Thread(target=self._run, name="revolve-watcher", daemon=True)
        self._thread.start()

    def secret(self, credential: str) -> Secret:
        """Return the current login from memory, or raise `no_secret` while there is no valid one."""
        if not self._thread.is_alive():
            raise _invalid("the watcher is closed, or was created before a fork", "call `watch` in this process")
        if credential not in self._logins:
            raise _invalid(f"credential `{credential}` is not watched", "pass its name to `watch`")
        if (secret := self._logins[credential]) is None:
            message = f"no valid login of `{credential}` is available"
            raise RevolveError(message, code=NO_SECRET, remedy="check `revolve status`")
        return secret

    def acquire_login(self, credential: str) -> LoginRef:
        """Return the login for one new connection. Only an adapter for a connection pool needs this."""
        with self._lock:
            ref = LoginRef(credential, self.secret(credential))
            self._refs.add(ref)
        return ref

    def close(self) -> None:
        """Stop following, and leave the consumer's instances. Close the pools first."""
        if not self._thread.is_alive():
            return
        # The HTTP library can lose a cancellation that coincides with one of its own.
        while self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._task.cancel)
            self._thread.join(1)
        self._loop.close()
        with closing(Transport(self._options)) as transport:
            transport.run(self._calls.leave(self._instance))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _read_first(self, transport: Transport, credential: str) -> Secret | None:
        try:
            return transport.run(self._calls.secret(credential))
        except RevolveError as error:
            # A suspended consumer must be able to start, because only its acknowledgement ends the suspension.
            if error.code not in {NO_SECRET, "consumer_suspended"}:
                raise
            logger.warning("starting without a login for `%s`: %s", credential, error)
            return None

    def _run(self) -> None:
        with suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._task)
        self._loop.run_until_complete(self._transport.close())
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())

    async def _follow_forever(self) -> None:
        while True:
            try:
                await self._follow()
            except Exception as error:
                # Only the current state matters, so the next snapshot also repairs a gap.
                logger.warning("failed to follow the feed; keeping the last logins: %s", error)
                await asyncio.sleep(self._backoff.wait())

    async def _follow(self) -> None:
        servers, run = Servers(self._options.addresses), self._transport.run
        feed = Feed(servers, {"instance": self._instance}, needs_snapshot=True, credentials=tuple(self._logins))
        while True:
            # Polling continues during a drain, so that a long transaction does not delay a revocation.
            pending = len(feed.in_hand())
            await run(feed.poll(wait=not pending and not self._outdated))
            for update in feed.in_hand()[pending:]:
                self._mark_outdated(update)
            delays = [await self._reread(credential) for credential in list(self._outdated)]
            if await self._drain() and not any(self._logins[credential] for credential in self._outdated):
                for _ in feed.in_hand():
                    await run(feed.enforced())
            await run(feed.acknowledge())
            if self._outdated:
                await asyncio.sleep(max(self._backoff.wait(), *delays))
            elif feed.heard_at is not None:
                self._backoff.reset()

    def _mark_outdated(self, update: Update) -> None:
        for credential, secret in self._logins.items():
            version = secret.version if secret else None
            if isinstance(update, Snapshot):
                self._outdated[credential] = (credential, version) not in update.valid
            elif update.credential == credential:
                is_revoked = update.kind == "credential-revoked" and update.version == version
                self._outdated[credential] = self._outdated.get(credential) or is_revoked

    async def _reread(self, credential: str) -> float:
        """Return the `Retry-After` of a failure, or 0."""
        is_revoked = self._outdated[credential] and self._logins[credential] is not None
        reading = self._transport.run(self._calls.secret(credential))
        try:
            self._replace_login(
                credential, await asyncio.wait_for(reading, REVOKED_READ_SECONDS if is_revoked else None)
            )
        except asyncio.TimeoutError:
            self._replace_login(credential, None)
            return 0
        except RevolveError as error:
            if is_revoked or error.code == NO_SECRET:
                self._replace_login(credential, None)
            if error.code != NO_SECRET:
                logger.warning("failed to read `%s`; retrying: %s", credential, error)
                return error.retry_after
        del self._outdated[credential]
        return 0

    def _replace_login(self, credential: str, secret: Secret | None) -> None:
        if secret == self._logins[credential]:
            return
        if secret:
            logger.info("using version %d of `%s`", secret.version, credential)
        else:
            logger.warning("no valid login of `%s` is available; refusing connections", credential)
        with self._lock:
            self._logins[credential] = secret
            for ref in self._refs:
                ref.is_retired |= ref.credential == credential

    async def _drain(self) -> bool:
        """Return whether all old connections are closed, and wait up to a second for that."""
        for _ in range(10):
            with self._lock:
                old = [ref for ref in self._refs if ref.is_retired and not ref.is_released]
            if not old:
                return True
            for ref in old:
                if ref.evict:
                    ref.evict()
            await asyncio.sleep(0.1)
        logger.debug("waiting for %d connections with an old login to close", len(old))
        return False


def _invalid(message: str, remedy: str) -> RevolveError:
    return RevolveError(message, code="invalid_options", remedy=remedy)
