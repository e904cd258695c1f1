"""The asyncio client. It has the same methods as `Client`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any

from ._calls import Calls, Lease, Revocation, Secret
from ._error import RevolveError
from ._feed import HANDLER_BACKOFF, Feed, FollowOptions, logger
from ._key_ring import KeyRing
from ._options import Options, StrPath
from ._revocation_set import RevocationSet, WhenStale
from ._steps import Backoff, Document, Servers, call
from ._transport import AsyncTransport
from ._update import Update
from ._watcher import Watcher

if TYPE_CHECKING:
    from typing import Self, Unpack


class AsyncClient:
    """An asyncio client for a Revolve cluster. It takes the same arguments and environment variables as `Client`."""

    def __init__(  # noqa: PLR0913
        self,
        addr: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: StrPath | None = None,
        cacert: StrPath | None = None,
        client_cert: StrPath | None = None,
        client_key: StrPath | None = None,
    ) -> None:
        self._options = Options.read(
            addr=addr,
            token=token,
            token_file=token_file,
            cacert=cacert,
            client_cert=client_cert,
            client_key=client_key,
        )
        self._transport = AsyncTransport(self._options)
        self._calls = Calls(Servers(self._options.addresses))

    async def follow(self, **options: Unpack[FollowOptions]) -> AsyncIterator[Update]:
        """Yield this consumer's updates as they arrive, indefinitely by default.

        When the loop requests the next update, the previous one is acknowledged as enforced and the position is saved.
        If the loop exits first, through an exception or `break`, that update is delivered again at the next start.
        """
        async with self._open_feed(options) as feed:
            while (update := await self._transport.run(feed.next())) is not None:
                yield update
                await self._transport.run(feed.enforced())

    async def handle(self, handler: Callable[[Update], Awaitable[object]], **options: Unpack[FollowOptions]) -> None:
        """Call `handler` with each update as it arrives, indefinitely by default.

        An update is acknowledged as enforced when the handler returns. If the handler raises, the client reports the
        exception's text to the cluster and retries the same update with exponential backoff.
        """
        async with self._open_feed(options) as feed:
            backoff = Backoff(*HANDLER_BACKOFF)
            while (update := await self._transport.run(feed.next())) is not None:
                try:
                    await handler(update)
                except Exception as error:
                    logger.exception("failed to handle revision %d; retrying", update.revision)
                    await self._transport.run(feed.failed(error))
                    await asyncio.sleep(backoff.next_delay())
                else:
                    backoff.reset()
                    await self._transport.run(feed.enforced())

    async def leave(self, instance: str) -> None:
        """Report that an instance has shut down cleanly, so that rotations stop waiting for it.

        Stop following the feed first. Do not call it after a failure: the rollout should stay halted then.
        """
        await self._transport.run(self._calls.leave(instance))

    async def watch(self, *credentials: str, instance: str | None = None) -> Watcher:
        """Read the logins of `credentials`, and keep them current for connection pools.

        `instance` must be unique in the consumer. It defaults to `REVOLVE_INSTANCE`, or else to a generated name.
        """
        return await asyncio.to_thread(Watcher, self._options, credentials, instance)

    def revocation_set(
        self,
        *,
        stale_after: float = 60.0,
        when_stale: WhenStale = "deny",
        acknowledge: bool = False,
        instance: str | None = None,
    ) -> RevocationSet:
        """Cache this consumer's revocations in memory, so that requests can be checked without calling the cluster.

        With `acknowledge`, each event is acknowledged as enforced as soon as it is cached. Enable it only if the
        consumer does nothing but check this set: acknowledging a rotation also confirms that the consumer no longer
        uses the old version.
        """
        return RevocationSet(
            self._options, stale_after=stale_after, when_stale=when_stale, acknowledge=acknowledge, instance=instance
        )

    async def get(self, collection: str, name: str) -> Document:
        """Return one document: `get("credentials", "orders-db")`, `get("revocations", "rev-4")`."""
        return await self._transport.run(self._calls.get(collection, name))

    async def list(self, collection: str) -> AsyncIterator[Document]:
        """Yield all documents of `credentials`, `consumers`, `rotations`, `revocations` and so on, page by page."""
        after = None
        while True:
            items, after = await self._transport.run(self._calls.page(collection, after))
            for item in items:
                yield item
            if after is None:
                return

    async def apply(
        self,
        resources: Iterable[Mapping[str, Any]],
        *,
        secrets: Mapping[str, str] | None = None,
        dry_run: bool = False,
    ) -> Sequence[Document]:
        """Apply resources atomically, and return the changes.

        `{"env": "NAME"}` in a resource refers to `secrets["NAME"]`.
        """
        return await self._transport.run(self._calls.apply(resources, secrets, dry_run=dry_run))

    async def delete(self, collection: str, name: str) -> None:
        """Remove a resource that nothing depends on."""
        await self._transport.run(self._calls.delete(collection, name))

    async def secret(self, credential: str) -> Secret:
        """Return the current value of a credential."""
        return await self._transport.run(self._calls.secret(credential))

    async def key_ring(self, credential: str) -> KeyRing:
        """Return a key ring. Read it at startup and for every update, and follow the feed with `key_rings=True`."""
        return await self._transport.run(self._calls.key_ring(credential))

    async def report_reencryption(self, credential: str, version: int) -> None:
        """Report that all of this consumer's data is encrypted with `version`, so that the old key can be destroyed."""
        await self._transport.run(self._calls.report_reencryption(credential, version))

    @asynccontextmanager
    async def lease(  # noqa: PLR0913
        self,
        target: str,
        role: str,
        *,
        task: str,
        step: str | None = None,
        ttl: str | None = None,
        identity: str | None = None,
    ) -> AsyncIterator[Lease]:
        """Lease a login for one task, and revoke it when the block exits.

        A lease template must offer `role` on `target`. The login expires after `ttl`, such as "15m", or by default
        after the time that the template allows. To renew it, use `call("POST", f"/v1/leases/{lease.id}/renew", {})`.
        """
        fields = {"target": target, "role": role, "task": task, "step": step, "ttl": ttl, "identity": identity}
        lease = await self._transport.run(self._calls.lease(fields))
        try:
            yield lease
        finally:
            try:
                await self._transport.run(self._calls.revoke_lease(lease.id))
            except RevolveError as error:
                logger.warning("failed to revoke %s; it stays valid until it expires: %s", lease.id, error)

    async def revoke(  # noqa: PLR0913
        self,
        credential: str | None = None,
        *,
        reason_code: str,
        reason: str,
        version: int | None = None,
        identity: str | None = None,
        grant: str | None = None,
        ack_within: str | None = None,
        idempotency_key: str | None = None,
    ) -> Revocation:
        """Revoke a credential, one `version` of it, all credentials of an `identity`, or a `grant`.

        Returns once the cluster has recorded the revocation; `get("revocations", id)` shows its progress. After an
        `outcome_unknown` error, it is safe to retry with the same `idempotency_key`.
        """
        fields = {
            "credential": credential,
            "version": version,
            "identity": identity,
            "grant": grant,
            "reasonCode": reason_code,
            "reason": reason,
            "ackWithin": ack_within,
        }
        return await self._transport.run(self._calls.revoke(fields, idempotency_key))

    async def lift(self, revocation: str, *, reason: str) -> Revocation:
        """Lift a hold. Other revocations are permanent."""
        return await self._transport.run(self._calls.lift(revocation, reason))

    async def trigger(self, schedule: str) -> Document:
        """Start a rotation now, without waiting for it."""
        return await self._transport.run(self._calls.trigger(schedule))

    async def call(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        query: Mapping[str, str] | None = None,
        idempotency_key: str | None = None,
    ) -> Document:
        """Call any other endpoint in the cluster's `/openapi.json`, such as `call("GET", "/v1/status")`."""
        steps = call(self._calls.servers, method, path, query=query, body=body, idempotency_key=idempotency_key)
        return await self._transport.run(steps)

    async def close(self) -> None:
        """Close the connections."""
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"AsyncClient({list(self._options.addresses)})"

    @asynccontextmanager
    async def _open_feed(self, options: FollowOptions) -> AsyncIterator[Feed]:
        feed = self._subscribe(options)
        await self._transport.run(feed.open())
        try:
            yield feed
        finally:
            # The client may be closed already. An instance that fails to leave expires by itself.
            with suppress(RevolveError, RuntimeError):
                await self._transport.run(feed.close())

    def _subscribe(self, options: FollowOptions) -> Feed:
        return Feed(Servers(self._options.addresses), options)
