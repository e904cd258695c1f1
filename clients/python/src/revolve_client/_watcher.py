"""Keeps logins current for connection pools."""

import asyncio
import errno
import inspect
import os
import re
import socket
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ._calls import Calls, Secret
from ._error import RevolveError
from ._feed import Feed, generate_instance_name, is_transient_error, logger
from ._options import Options
from ._steps import REQUEST_TIMEOUT, Backoff, Servers
from ._transport import AsyncTransport, Transport
from ._update import Snapshot, Update

if TYPE_CHECKING:
    from typing import Self

NO_SECRET = "no_secret"  # noqa: S105
MAX_RECEIPT_RANGES = 1024
CANCEL_SECONDS = 2.0
"""How long a revocation waits for the database to cancel a query."""
POOL_WAIT_SECONDS = 60.0
"""How long a new watcher waits for a credential's pool, before it treats the credential as used without one."""

LoginCheck = Callable[[Secret], Awaitable[object]]

_open_instances: dict[str, Watcher] = {}


@dataclass(eq=False)
class LoginRef:
    """One connection's use of a login. It ends with `release`, or when it is garbage collected."""

    credential: str
    secret: Secret
    evict: Callable[[], object] | None = None
    """Closes the connection if it is idle. The watcher's thread calls it repeatedly from retirement until release."""
    connection: weakref.ref[Any] | None = None
    """The driver's connection, if it has `fileno`, `closed` and `cancel`, so that a revocation can interrupt it."""
    is_retired: bool = False
    is_revoked: bool = False
    is_released: bool = False
    _cancellation: tuple[threading.Thread, float] | None = field(default=None, init=False, repr=False)

    def interrupt(self) -> bool:
        """Cancel the connection's query and shut down its socket, without blocking. Returns whether that is done."""
        connection = self.connection() if self.connection else None
        if connection is None:
            return False
        if self._cancellation is None:
            thread = threading.Thread(target=_cancel, args=(connection,), name="revolve-cancel", daemon=True)
            thread.start()
            self._cancellation = (thread, time.monotonic() + CANCEL_SECONDS)
        thread, deadline = self._cancellation
        if thread.is_alive() and time.monotonic() < deadline:
            return False
        _shut_down(connection)
        return True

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
    """Follows the feed in a thread, and acknowledges once the current login has worked and old ones are out of use.

    After any error, it keeps the last logins and retries. Create it with `Client.watch`.
    """

    def __init__(self, options: Options, credentials: tuple[str, ...], instance: str | None) -> None:
        instance = instance or os.getenv("REVOLVE_INSTANCE") or generate_instance_name()
        if not re.fullmatch("[!-~]{1,253}", instance):
            raise _invalid("an instance name has at most 253 visible ASCII characters", "use a name such as `pod-1`")
        if not credentials:
            raise _invalid("there is no credential to watch", "pass its name to `watch`")
        self._options = options
        self._calls = Calls(Servers(options.addresses))
        with closing(Transport(options)) as transport:
            self._logins = {name: self._read_first(transport, name, instance) for name in credentials}
        self._unchanged = set(credentials)
        """The credentials without an event so far. A halted rollout may have started them with the previous version."""
        self._outdated: set[str] = set()
        """The credentials to read again."""
        self._unlisted: dict[str, int] = {}
        """The versions in use that are newer than all in the last snapshot, until the credential is read again."""
        self._unacknowledged: dict[tuple[int, int], set[str]] = {}
        """Ranges of revisions, each with the credentials whose login must work before it is acknowledged."""
        self._verified: dict[str, Secret] = {}
        self._started_at = time.monotonic()
        self._last_checks: dict[str, LoginCheck] = {}
        """Used when a credential's pools are gone, so that a shutdown does not make a failing login pass."""
        self._checks: weakref.WeakKeyDictionary[object, tuple[str, LoginCheck]] = weakref.WeakKeyDictionary()
        self._refs: weakref.WeakSet[LoginRef] = weakref.WeakSet()
        self._lock = threading.Lock()
        self._backoff = Backoff()
        # An event loop lets `close` interrupt a request, which could otherwise register the instance after it has left.
        self._transport = AsyncTransport(options)
        self._loop = asyncio.SelectorEventLoop()
        self._instance = self._claim_instance(instance)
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

    def set_login_check(self, pool: object, credential: str, check: LoginCheck) -> None:
        """Try each login before it is acknowledged or replaces a valid one. Only a pool's adapter needs this."""
        with self._lock:
            self._checks[pool] = (credential, check)
            self._last_checks[credential] = check

    def acquire_login(self, credential: str) -> LoginRef:
        """Return the login for one new connection. Only a pool's adapter needs this."""
        with self._lock:
            ref = LoginRef(credential, self.secret(credential))
            self._refs.add(ref)
        return ref

    def close(self) -> None:
        """Stop following, and deregister this instance. Close the pools first."""
        if not self._thread.is_alive():
            return
        # The HTTP library can lose a cancellation that coincides with one of its own.
        while self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._task.cancel)
            self._thread.join(1)
        self._loop.close()
        try:
            with closing(Transport(self._options)) as transport:
                transport.run(self._calls.leave(self._instance))
        finally:
            _open_instances.pop(self._instance, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _claim_instance(self, base: str) -> str:
        # Watchers with one name would acknowledge for each other, so further ones in this process get a number.
        name, number = base, 1
        while _open_instances.setdefault(name, self) is not self:
            number += 1
            name = f"{base}:{number}"
        return name

    def _read_first(self, transport: Transport, credential: str, instance: str) -> Secret | None:
        try:
            return transport.run(self._calls.secret(credential, instance))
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
                await asyncio.sleep(self._backoff.next_delay())

    async def _follow(self) -> None:
        # The servers are shared, so that a login is not requested from a node that the feed has found unresponsive.
        servers, run = self._calls.servers, self._transport.run
        headers = {"revolve-instance-credentials": ",".join(self._logins)}
        feed = Feed(servers, {"instance": self._instance}, needs_snapshot=True, headers=headers)
        while True:
            # Polling continues during a drain, so that a long transaction does not delay a revocation.
            await run(feed.poll(wait=not self._unacknowledged and not self._outdated))
            for update in feed.take_updates():
                self._apply(update)
            self._evict()
            delays = [await self._reread(feed, credential) for credential in list(self._outdated)]
            if await self._drain():
                if not await self._acknowledge(feed):
                    delays.append(0)
            elif not any(ref.is_revoked for ref in self._evict()):
                # A revocation does not wait for the connections of another version.
                await self._send_enforced(feed, set(), "pool-closed")
            if retry_afters := [delay for delay in delays if delay is not None]:
                await asyncio.sleep(max(self._backoff.next_delay(), *retry_afters))
            elif feed.refreshed_at is not None:
                self._backoff.reset()

    async def _acknowledge(self, feed: Feed) -> bool:
        """Acknowledge the updates that wait for no login, and return whether none is left."""
        needed = {name for names in self._unacknowledged.values() for name in names}
        # This is read first, because a pool that is added after the tests has not tried the login.
        without_pool = {name for name in needed if name not in self._last_checks}
        ready = {name for name in needed if await self._verify_current(feed, name)}
        # The weaker basis makes the cluster look for the login's use at the target.
        is_untested = any(names <= ready and names & without_pool for names in self._unacknowledged.values())
        await self._send_enforced(feed, ready, "process-alive" if is_untested else "pool-closed")
        return not self._unacknowledged

    async def _send_enforced(self, feed: Feed, ready: set[str], basis: str) -> None:
        """Acknowledge the updates that need only the logins of `ready`."""
        ranges = [revisions for revisions, names in self._unacknowledged.items() if names <= ready][:MAX_RECEIPT_RANGES]
        if len(ranges) > 0 and await self._transport.run(feed.send_receipt(ranges, basis=basis)):
            for revisions in ranges:
                del self._unacknowledged[revisions]

    async def _verify_current(self, feed: Feed, credential: str) -> bool:
        """Return whether the newest login is in use and has worked, or there is nothing to try."""
        if (secret := self._logins[credential]) is None:
            return True
        is_waiting = self._awaits_pool(credential) or credential in self._outdated
        return not is_waiting and await self._try_login(feed, credential, secret)

    def _awaits_pool(self, credential: str) -> bool:
        return credential not in self._last_checks and time.monotonic() - self._started_at < POOL_WAIT_SECONDS

    def _apply(self, update: Update) -> None:
        if isinstance(update, Snapshot):
            self._outdated = set(self._logins)
            self._unacknowledged = {(1, update.revision): set(self._logins)} if update.revision else {}
            # A restored cluster may lack the only login that works. It then withholds its own with a transient error.
            self._unlisted = {
                name: secret.version
                for name, secret in self._logins.items()
                if secret and all(row.version < secret.version for row in update.versions if row.credential == name)
            }
            kept = update.valid | self._unlisted.items()
            self._revoke(lambda name, version: (name, version) not in kept)
            return
        if update.credential:
            if update.credential not in self._logins:
                return
            self._outdated.add(update.credential)
            self._unchanged.discard(update.credential)
        needed = self._unacknowledged[update.revision, update.revision] = set()
        # A version that a rotation or its abort replaces is drained instead.
        if update.kind == "credential-revoked" and (update.reason_code != "superseded" or update.revocation):
            self._revoke(lambda name, version: (name, version) == (update.credential, update.version))
        elif update.credential:
            needed.add(update.credential)

    def _revoke(self, matches: Callable[[str, int], bool]) -> None:
        for credential, secret in self._logins.items():
            if secret and matches(credential, secret.version):
                self._replace_login(credential, None)
        with self._lock:
            for ref in self._refs:
                ref.is_revoked |= matches(ref.credential, ref.secret.version)

    def _revoke_unlisted(self, credential: str) -> None:
        unlisted = self._unlisted.pop(credential, None)
        self._revoke(lambda name, version: (name, version) == (credential, unlisted))

    async def _reread(self, feed: Feed, credential: str) -> float | None:
        """Return the `Retry-After` of a failure, or `None` on success."""
        try:
            secret = await self._transport.run(self._calls.secret(credential))
            self._revoke_unlisted(credential)
            if self._logins[credential] not in (None, secret):
                must_wait = credential in self._unchanged and self._awaits_pool(credential)
                if must_wait or not await self._try_login(feed, credential, secret):
                    return 0
            self._replace_login(credential, secret)
        except RevolveError as error:
            if not is_transient_error(error):
                self._revoke_unlisted(credential)
            if error.code != NO_SECRET:
                logger.warning("failed to update `%s`; retrying: %s", credential, error)
                return error.retry_after
            # An older version may still be valid. Each revoked one has its own event.
            self._replace_login(credential, None)
        self._outdated.remove(credential)
        return None

    async def _try_login(self, feed: Feed, credential: str, secret: Secret) -> bool:
        """Return whether every pool can log in, and report a failure to the cluster."""
        if credential not in self._last_checks or self._verified.get(credential) == secret:
            return True
        with self._lock:
            checks = [check for name, check in self._checks.values() if name == credential]
        try:
            for check in checks or [self._last_checks[credential]]:
                await asyncio.wait_for(check(secret), REQUEST_TIMEOUT)
        except Exception as error:
            # Some drivers quote their connection string.
            cause = str(error).replace(secret.password, "[redacted]") if secret.password else str(error)
            failure = RevolveError(f"failed to log in with version {secret.version}: {cause or type(error).__name__}")
        else:
            self._verified[credential] = secret
            return True
        logger.warning("failed to update `%s`; retrying: %s", credential, failure)
        if ranges := [revisions for revisions, names in self._unacknowledged.items() if credential in names]:
            await self._transport.run(feed.send_receipt(ranges[-MAX_RECEIPT_RANGES:], failure))
        return False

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
            if not self._evict():
                return True
            await asyncio.sleep(0.1)
        logger.debug("waiting for connections with an old login to close")
        return False

    def _evict(self) -> list[LoginRef]:
        """Close the old connections that are idle or revoked, and return those that are left."""
        with self._lock:
            old = [ref for ref in self._refs if ref.is_retired and not ref.is_released]
        for ref in old:
            if ref.evict:
                ref.evict()
        return [ref for ref in old if not (ref.is_released or (ref.is_revoked and ref.interrupt()))]


def _cancel(connection: Any) -> None:  # noqa: ANN401
    """PostgreSQL does not notice a closed socket during a query, which could still commit."""
    try:
        has_timeout = hasattr(connection, "cancel_safe")
        result = connection.cancel_safe(timeout=CANCEL_SECONDS) if has_timeout else connection.cancel()
        if inspect.iscoroutine(result):
            asyncio.run(result)
        # The application must have no time to repeat the query.
        _shut_down(connection)
    except Exception as error:
        if not connection.closed:
            logger.warning("failed to cancel the query of a revoked login: %s", error)


def _shut_down(connection: Any) -> None:  # noqa: ANN401
    """Unlike closing the connection, this is safe during a query."""
    try:
        with socket.socket(fileno=socket.dup(connection.fileno())) as duplicate:
            # The descriptor of a connection that has closed meanwhile may belong to something else.
            if not connection.closed:
                duplicate.shutdown(socket.SHUT_RDWR)
    except Exception as error:
        if not connection.closed and getattr(error, "errno", None) != errno.ENOTCONN:
            raise


def with_login(arguments: dict[str, Any], secret: Secret) -> dict[str, Any]:
    """Add a login to the keyword arguments of a database driver."""
    return arguments | {"user": secret.username, "password": secret.password}


def _invalid(message: str, remedy: str) -> RevolveError:
    return RevolveError(message, code="invalid_options", remedy=remedy)
