"""Event orderings that the shared scenarios cannot produce with real servers."""

import asyncio
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest
from cluster import eventually
from sqlalchemy import StaticPool, create_engine
from sqlalchemy.ext.asyncio import create_async_engine

from revolve_client import Client, FilePlace, RevolveError, Watcher
from revolve_client.psycopg import AsyncConnectionPool, ConnectionPool
from revolve_client.sqlalchemy import follow_credential


class Node:
    """Serves only the latest event of one credential."""

    def __init__(self) -> None:
        self.refuses_reads, self.reads, self.polls, self.acknowledged = False, 0, 0, 0
        self.instances: set[str] = set()
        self.receipts: set[tuple[str, int, int]] = set()
        self.basis = ""
        self.has_secret = True
        self.publish(0, "rotated", 1)

    def publish(self, revision: int, kind: str, version: int) -> None:
        position = {"revision": revision, "previousRevision": revision - 1}
        self.event: dict[str, Any] = {**position, "kind": f"credential-{kind}", "credential": "db", "version": version}

    def respond(self, request: httpx.Request) -> httpx.Response:
        event = self.event | {"at": datetime.now(UTC).isoformat(), "state": "active"}
        match request.url.path.split("/")[-1]:
            case "secret":
                self.reads += 1
                if not self.has_secret:
                    return httpx.Response(409, json={"code": "no_secret", "message": "none"})
                return httpx.Response(500 if self.refuses_reads else 200, json=event)
            case "feed":
                self.polls += 1
                self.instances.add(request.headers.get("revolve-instance", ""))
            case "acknowledgements":
                receipt = json.loads(request.content)
                self.basis = receipt.get("detail", "")
                self.receipts |= {(receipt["stage"], it["first"], it["last"]) for it in receipt["ranges"]}
                self.acknowledged = receipt["ranges"][-1]["last"]
        return httpx.Response(200, json=event | {"events": [event], "versions": [event], "upTo": event["revision"]})


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    node = Node()
    monkeypatch.setattr(
        "revolve_client._transport._connection", lambda *_: {"transport": httpx.MockTransport(node.respond)}
    )
    return node


@pytest.fixture
def watcher(node: Node) -> Iterator[Watcher]:
    with Client("https://node.invalid", token="token") as client, client.watch("db") as watcher:
        watcher.set_login_check(node, "db", lambda _: asyncio.sleep(0))
        eventually(lambda: node.polls > 0)
        yield watcher


@pytest.fixture
def restarted(node: Node) -> Iterator[Watcher]:
    """A watcher that has started during a rotation, and has no pool yet."""
    node.publish(3, "rotated", 2)
    with Client("https://node.invalid", token="token") as client, client.watch("db") as watcher:
        eventually(lambda: node.polls > 0)
        yield watcher


@pytest.mark.parametrize("create", [ConnectionPool, AsyncConnectionPool, create_engine, create_async_engine])
def test_an_unused_pool_tries_its_first_login(node: Node, restarted: Watcher, tmp_path: Path, create: Any) -> None:
    address = {"host": str(tmp_path)}
    if isinstance(create, type):
        create(restarted, "db", kwargs=address, open=False)
    else:
        engine = create("postgresql+psycopg://", connect_args=address)
        follow_credential(restarted, "db", getattr(engine, "sync_engine", engine))
    eventually(lambda: node.receipts)
    assert node.receipts == {("failed", 1, 3)}


def test_a_failing_login_is_retried_and_does_not_block_a_revocation(node: Node, restarted: Watcher) -> None:
    async def refuse(_secret: object) -> None:
        raise PermissionError

    restarted.set_login_check(node, "db", refuse)
    # The node then serves version 2 as its own replacement.
    node.publish(4, "revoked", 2)
    eventually(lambda: ("enforced", 4, 4) in node.receipts)
    assert node.receipts == {("failed", 1, 3), ("enforced", 4, 4)}
    restarted.set_login_check(node, "db", lambda _: asyncio.sleep(0))
    eventually(lambda: ("enforced", 1, 3) in node.receipts)
    assert node.basis == "pool-closed"


@pytest.mark.usefixtures("restarted")
def test_a_watcher_without_a_pool_acknowledges_after_waiting(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    assert not node.receipts
    monkeypatch.setattr("revolve_client._watcher.POOL_WAIT_SECONDS", 0)
    eventually(lambda: ("enforced", 1, 3) in node.receipts)
    assert node.basis == "process-alive"


def test_a_revocation_applies_during_a_drain_even_if_reads_fail(node: Node, watcher: Watcher) -> None:
    first = watcher.acquire_login("db")
    node.publish(1, "rotated", 2)
    eventually(lambda: first.is_retired)
    second = watcher.acquire_login("db")
    node.refuses_reads = True
    node.publish(2, "revoked", 2)
    eventually(lambda: second.is_retired)
    with pytest.raises(RevolveError, match="no_secret"):
        watcher.secret("db")
    assert node.acknowledged == 0
    first.release()
    second.release()
    eventually(lambda: node.acknowledged == 2)


def test_revoking_the_new_version_does_not_interrupt_the_old_one(node: Node, watcher: Watcher) -> None:
    first = watcher.acquire_login("db")
    node.publish(1, "rotated", 2)
    eventually(lambda: first.is_retired)
    second, reads = watcher.acquire_login("db"), node.reads
    node.has_secret = False
    node.publish(2, "revoked", 2)
    eventually(lambda: node.reads > reads)
    polls = node.polls
    eventually(lambda: node.polls > polls)
    assert (first.is_revoked, second.is_revoked) == (False, True)
    second.release()
    eventually(lambda: node.receipts)
    assert node.receipts == {("enforced", 2, 2)}


@pytest.mark.parametrize(("instance", "expected"), [(None, "pod"), ("own", "own")])
def test_a_follower_is_named_by_the_environment(
    node: Node, monkeypatch: pytest.MonkeyPatch, instance: str | None, expected: str
) -> None:
    monkeypatch.setenv("REVOLVE_INSTANCE", "pod")
    node.publish(1, "rotated", 2)
    with Client("https://node.invalid", token="token") as client:
        next(client.follow(instance=instance))
    assert node.instances == {expected}


def test_a_rotation_is_not_acknowledged_until_its_login_is_read(node: Node, watcher: Watcher) -> None:
    node.refuses_reads = True
    node.publish(1, "rotated", 2)
    eventually(lambda: node.reads > 3)
    assert (watcher.secret("db").version, node.acknowledged) == (1, 0)
    node.refuses_reads = False
    eventually(lambda: node.acknowledged == 1)


def test_a_snapshot_repairs_a_gap(node: Node, watcher: Watcher) -> None:
    node.publish(5, "rotated", 3)
    eventually(lambda: node.acknowledged == 5)
    assert watcher.secret("db").version == 3


def test_open_watchers_do_not_share_an_instance_name(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REVOLVE_INSTANCE", "pod")
    with Client("https://node.invalid", token="token") as client:
        client.watch("db").close()
        with client.watch("db"), client.watch("db"):
            eventually(lambda: node.instances == {"pod", "pod:2"})


def test_misuse_is_explained(watcher: Watcher) -> None:
    with pytest.raises(RevolveError, match="not watched"):
        watcher.secret("other")
    with pytest.raises(RevolveError, match="StaticPool"):
        follow_credential(watcher, "db", create_engine("sqlite://", poolclass=StaticPool))
    watcher.close()
    with pytest.raises(RevolveError, match="closed"):
        watcher.secret("db")


def test_unnamed_followers_get_names_of_their_own_and_keep_them_with_their_place(
    node: Node, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("REVOLVE_INSTANCE", raising=False)
    node.publish(1, "rotated", 2)
    with Client("https://node.invalid", token="token") as client:
        for replica in ["one", "two", "one"]:
            next(client.follow(place=FilePlace(tmp_path / replica)))
    assert len(node.instances) == 2
