"""Tests of the client against a real cluster."""

import asyncio
import base64
import json
import os
import re
import runpy
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from cluster import Cluster, eventually, run

from revolve_client import AsyncClient, Checkpoints, Client, FilePlace, RevolveError, Update, Webhooks

CREDENTIAL = "orders-db"
EVENTS = 40
"""How many events happen while the leader is killed."""

IDENTITY = {
    "owner": "team-payments",
    "purpose": "orders",
    "workload": "orders-api",
    "environment": "test",
    "reviewBy": "2099-01-01",
}
RESOURCES = [
    {"kind": "Identity", "metadata": {"name": "orders"}, "spec": IDENTITY},
    {"kind": "Target", "metadata": {"name": "pg-main"}, "spec": {"provider": "manual"}},
    {
        "kind": "Credential",
        "metadata": {"name": CREDENTIAL},
        "spec": {
            "identity": "orders",
            "target": "pg-main",
            "usernames": ["orders"],
            "adoptPassword": {"env": "PASSWORD"},
        },
    },
]


@pytest.fixture(scope="module")
def partner(cluster: Cluster) -> Iterator[Client]:
    """Return the client of a partner that is registered as in the guide, and has only a token."""
    resources = [{"apiVersion": "revolve/v1", **resource} for resource in RESOURCES]
    changes = cluster.admin.apply(resources, secrets={"PASSWORD": "canary"})
    assert [change["action"] for change in changes] == ["created"] * len(resources)
    declare, *_ = guide_code_blocks("sh")
    subprocess.run(["bash", "-ec", declare], cwd=cluster.directory, env=cluster.environment("admin"), check=True)
    with Client(cluster.addresses, token_file=cluster.directory / "partner.token") as client:
        yield client


def enforced_up_to(admin: Client) -> int:
    """Return the revision up to which the partner has acknowledged events as enforced."""
    return int(admin.get("consumers", "partner")["status"]["enforcedUpTo"])


def guide_code_blocks(language: str) -> list[str]:
    """Return the guide's code blocks in `language`."""
    guide = Path(__file__).parents[3] / "docs/guides/python.md"
    return re.findall(rf"^```{language}\n(.*?)^```$", guide.read_text(), re.DOTALL | re.MULTILINE)


def hold_and_lift(admin: Client, times: int = 1) -> Sequence[int]:
    """Produce two events per iteration, and return their consecutive revisions."""
    revisions: list[int] = []
    for _ in range(times):
        hold = admin.revoke(CREDENTIAL, version=1, reason_code="hold", reason="test")
        lift(admin, hold.id)
        (revision,) = hold.revisions
        revisions += [revision, revision + 1]
    return revisions


def lift(admin: Client, hold: str) -> None:
    """Lift a hold, retrying if the node dies before it responds."""
    try:
        admin.lift(hold, reason="test")
    except RevolveError as error:
        if error.code == "outcome_unknown":
            lift(admin, hold)
        elif error.code != "already_lifted":
            raise


def test_events_arrive_once_and_in_order_while_the_leader_is_killed(
    cluster: Cluster, partner: Client, tmp_path: Path
) -> None:
    place = FilePlace(tmp_path / "place.json")
    produced: list[int] = []
    producer = threading.Thread(target=lambda: produced.extend(hold_and_lift(cluster.admin, EVENTS // 2)))
    producer.start()
    leader = eventually(cluster.leader)
    seen: list[Update] = []
    for update in partner.follow(place=place, max_events=EVENTS // 2):
        seen.append(update)
        if len(seen) == EVENTS // 4:
            cluster.kill(leader)
    producer.join()
    # A second client resumes from the saved position. The first node that it tries is still down.
    dead_first = sorted(cluster.addresses, key=lambda address: address != cluster.addresses[leader - 1])
    with Client(dead_first, token_file=cluster.directory / "partner.token") as successor:
        seen.extend(successor.follow(place=place, until_caught_up=True, checkpoints=Checkpoints()))
    cluster.restart(leader)

    assert [update.revision for update in seen] == produced == list(range(1, EVENTS + 1))
    assert {receipt["state"] for receipt in cluster.admin.get("revocations", "rev-1")["receipts"]} == {"ok"}
    assert enforced_up_to(cluster.admin) == produced[-1]


def test_an_admin_reads_the_events_of_others(cluster: Cluster, partner: Client) -> None:
    hold_and_lift(cluster.admin)
    last = enforced_up_to(cluster.admin)
    partner_events, all_events = (
        [update.revision for update in cluster.admin.follow(observe=consumer, until_caught_up=True)]
        for consumer in ("partner", "*")
    )
    assert partner_events == all_events
    assert partner_events[-1] > last
    assert enforced_up_to(cluster.admin) == last, "reading acknowledges nothing"
    assert [update.revision for update in partner.follow(until_caught_up=True)] == partner_events


def test_a_handler_failure_is_reported_and_the_event_is_retried(
    cluster: Cluster, partner: Client, tmp_path: Path
) -> None:
    place = FilePlace(tmp_path / "place.json")
    list(partner.follow(place=place, until_caught_up=True))
    revisions = hold_and_lift(cluster.admin)
    seen: list[int] = []

    def handler(update: Update) -> None:
        seen.append(update.revision)
        if len(seen) == 1:
            raise ValueError("the cache is unavailable")
        if len(seen) == 2:
            (hold,) = (row for row in cluster.admin.list("revocations") if revisions[0] in row["revisions"])
            (receipt,) = cluster.admin.get("revocations", hold["id"])["receipts"]
            assert receipt["failed"] == "ValueError: the cache is unavailable"

    partner.handle(handler, place=place, max_events=2)
    assert seen == [revisions[0], *revisions]


def test_the_async_client_follows_the_feed_and_reads_a_secret(
    cluster: Cluster, partner: Client, tmp_path: Path
) -> None:
    place = FilePlace(tmp_path / "place.json")
    list(partner.follow(place=place, until_caught_up=True))

    async def follow() -> tuple[Sequence[int], list[int]]:
        async with AsyncClient(cluster.addresses, token_file=cluster.directory / "partner.token") as client:
            producer = asyncio.create_task(asyncio.to_thread(hold_and_lift, cluster.admin, 2))
            seen = [update.revision async for update in client.follow(place=place, max_events=4)]
            assert (await client.secret(CREDENTIAL)).password == "canary"
            return await producer, seen

    produced, seen = asyncio.run(follow())
    assert seen == produced


def test_a_revocation_set_applies_revocations_promptly_and_denies_everything_when_stale(
    cluster: Cluster, partner: Client
) -> None:
    with partner.revocation_set(stale_after=3, acknowledge=True) as revoked:
        assert revoked.wait_until_ready(10)
        with pytest.MonkeyPatch.context() as forked:
            forked.setattr("os.getpid", lambda: 0)
            assert "fork" in str(revoked.health().problem)
            assert revoked.is_revoked(CREDENTIAL, 1)
        assert not revoked.is_revoked(CREDENTIAL, 1)
        hold = cluster.admin.revoke(CREDENTIAL, version=1, reason_code="hold", reason="test")
        eventually(lambda: revoked.standing(CREDENTIAL, 1) == "held", timeout=2)
        assert revoked.is_revoked(CREDENTIAL, 1)
        cluster.admin.lift(hold.id, reason="test")
        eventually(lambda: not revoked.is_revoked(CREDENTIAL, 1), timeout=2)
        eventually(lambda: enforced_up_to(cluster.admin) == revoked.health().revision, timeout=2)
        for number in (1, 2):
            cluster.kill(number)
        eventually(lambda: not revoked.health().ready, timeout=10)
        assert revoked.standing(CREDENTIAL, 1) == "active"
        assert revoked.is_revoked(CREDENTIAL, 1)
        for number in (1, 2):
            cluster.restart(number)
        eventually(lambda: revoked.health().ready)
        assert not revoked.is_revoked(CREDENTIAL, 1)


def test_the_example_in_the_guide_receives_a_revocation(cluster: Cluster, partner: Client, tmp_path: Path) -> None:
    program, *_ = guide_code_blocks("python")
    place = FilePlace(tmp_path / "place.json")
    list(partner.follow(place=place, until_caught_up=True))
    with subprocess.Popen(
        [sys.executable, "-c", program],
        cwd=tmp_path,
        env=cluster.environment("partner"),
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        hold_and_lift(cluster.admin)
        assert process.stdout is not None
        assert process.stdout.readline() == f"no longer accept {CREDENTIAL} 1\n"
        process.terminate()
    partner.leave(json.loads((tmp_path / "place.json").read_text())["instance"])


def test_the_cron_example_handles_each_event_once(
    cluster: Cluster,
    partner: Client,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert partner
    monkeypatch.chdir(tmp_path)
    for name, value in cluster.environment("partner").items():
        monkeypatch.setenv(name, value)
    example = str(Path(__file__).parent.parent / "examples" / "cron.py")
    runpy.run_path(example)
    (_, last) = hold_and_lift(cluster.admin)
    capsys.readouterr()
    runpy.run_path(example)
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 2
    assert f"revision={last}" in lines[1]
    runpy.run_path(example)
    assert not capsys.readouterr().out


def test_webhooks_from_the_cluster_are_accepted_and_acknowledged(
    cluster: Cluster, partner: Client, tmp_path: Path
) -> None:
    list(partner.follow(until_caught_up=True))
    position = enforced_up_to(cluster.admin)
    revisions = hold_and_lift(cluster.admin)
    secret = tmp_path / "secret"
    secret.touch(mode=0o600)
    secret.write_text("whsec_" + base64.b64encode(os.urandom(32)).decode())
    webhooks = Webhooks(secret.read_text())
    seen: list[int] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            response = webhooks.answer(self.headers, body, lambda update: seen.append(update.revision))
            self.send_response(response.status)
            self.end_headers()
            self.wfile.write(response.body.encode())

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        args = ["listen", "--forward", url, "--secret-file", str(secret), "--after", str(position), "--count", "2"]
        run("--addr", ",".join(cluster.addresses), "--token-file", str(cluster.directory / "partner.token"), *args)
        server.shutdown()
    assert seen == revisions
    assert enforced_up_to(cluster.admin) == revisions[-1]


def test_ed25519_webhooks_are_verified_by_the_published_keys(cluster: Cluster, partner: Client) -> None:
    del partner  # The fixture creates the credential.
    webhooks = Webhooks(f"{cluster.addresses[0]}/.well-known/webhook-keys/hook")
    seen: set[int] = set()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            self.send_response(webhooks.answer(self.headers, body, lambda update: seen.add(update.revision)).status)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        webhook = {"url": f"http://127.0.0.1:{server.server_port}/"}
        spec = {"owner": "partners", "subscription": {"all": True}, "required": False, "webhook": webhook}
        consumer = {"apiVersion": "revolve/v1", "kind": "Consumer", "metadata": {"name": "hook"}, "spec": spec}
        cluster.admin.apply([consumer])
        revisions = hold_and_lift(cluster.admin)
        eventually(lambda: seen == set(revisions))
        server.shutdown()
