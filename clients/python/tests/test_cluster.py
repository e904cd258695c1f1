"""The client at a real cluster."""

from __future__ import annotations

import asyncio
import base64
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
    """Return the client of a partner that was declared as the guide says, and has nothing but a token."""
    resources = [{"apiVersion": "revolve/v1", **resource} for resource in RESOURCES]
    changes = cluster.admin.apply(resources, secrets={"PASSWORD": "canary"})
    assert [change["action"] for change in changes] == ["created"] * len(resources)
    declare, *_ = blocks("sh")
    subprocess.run(["bash", "-ec", declare], cwd=cluster.folder, env=cluster.environment("admin"), check=True)
    with Client(cluster.addresses, token_file=cluster.folder / "partner.token") as client:
        yield client


def enforced_up_to(admin: Client) -> int:
    """Return the revision up to which the partner says that it has acted."""
    return int(admin.get("consumers", "partner")["status"]["enforcedUpTo"])


def blocks(language: str) -> list[str]:
    """Return what the guide says in a language."""
    guide = Path(__file__).parents[3] / "docs/guides/python.md"
    return re.findall(rf"^```{language}\n(.*?)^```$", guide.read_text(), re.DOTALL | re.MULTILINE)


def hold_and_lift(admin: Client, times: int = 1) -> Sequence[int]:
    """Make two events each time, and return their revisions, which follow each other."""
    revisions: list[int] = []
    for _ in range(times):
        hold = admin.revoke(CREDENTIAL, version=1, reason_code="hold", reason="test")
        lift(admin, hold.id)
        (revision,) = hold.revisions
        revisions += [revision, revision + 1]
    return revisions


def lift(admin: Client, hold: str) -> None:
    """Lift a hold, also when the node that is asked dies before it answers."""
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
    made: list[int] = []
    making = threading.Thread(target=lambda: made.extend(hold_and_lift(cluster.admin, EVENTS // 2)))
    making.start()
    leader = eventually(cluster.leader)
    seen: list[Update] = []
    for update in partner.follow(place=place, max_events=EVENTS // 2):
        seen.append(update)
        if len(seen) == EVENTS // 4:
            cluster.kill(leader)
    making.join()
    # Another program goes on where that one has ended; the node that it asks first is still away.
    dead_first = sorted(cluster.addresses, key=lambda address: address != cluster.addresses[leader - 1])
    with Client(dead_first, token_file=cluster.folder / "partner.token") as successor:
        seen.extend(successor.follow(place=place, until_caught_up=True, checkpoints=Checkpoints()))
    cluster.restart(leader)

    assert [update.revision for update in seen] == made == list(range(1, EVENTS + 1))
    assert {receipt["state"] for receipt in cluster.admin.get("revocations", "rev-1")["receipts"]} == {"ok"}
    assert enforced_up_to(cluster.admin) == made[-1]


def test_an_admin_reads_the_events_of_others(cluster: Cluster, partner: Client) -> None:
    hold_and_lift(cluster.admin)
    last = enforced_up_to(cluster.admin)
    theirs, all_events = (
        [update.revision for update in cluster.admin.follow(observe=whose, until_caught_up=True)]
        for whose in ("partner", "*")
    )
    assert theirs == all_events
    assert theirs[-1] > last
    assert enforced_up_to(cluster.admin) == last, "reading acknowledges nothing"
    assert [update.revision for update in partner.follow(until_caught_up=True)] == theirs


def test_a_failure_is_told_and_the_event_comes_again(cluster: Cluster, partner: Client, tmp_path: Path) -> None:
    place = FilePlace(tmp_path / "place.json")
    list(partner.follow(place=place, until_caught_up=True))
    revisions = hold_and_lift(cluster.admin)
    seen: list[int] = []

    def handler(update: Update) -> None:
        seen.append(update.revision)
        if len(seen) == 1:
            raise ValueError("the cache is away")
        if len(seen) == 2:
            (hold,) = (row for row in cluster.admin.list("revocations") if revisions[0] in row["revisions"])
            (receipt,) = cluster.admin.get("revocations", hold["id"])["receipts"]
            assert receipt["failed"] == "ValueError: the cache is away"

    partner.handle(handler, place=place, max_events=2)
    assert seen == [revisions[0], *revisions]


def test_the_same_in_an_event_loop(cluster: Cluster, partner: Client, tmp_path: Path) -> None:
    place = FilePlace(tmp_path / "place.json")
    list(partner.follow(place=place, until_caught_up=True))

    async def follow() -> tuple[Sequence[int], list[int]]:
        async with AsyncClient(cluster.addresses, token_file=cluster.folder / "partner.token") as client:
            making = asyncio.create_task(asyncio.to_thread(hold_and_lift, cluster.admin, 2))
            seen = [update.revision async for update in client.follow(place=place, max_events=4)]
            assert (await client.secret(CREDENTIAL)).password == "canary"
            return await making, seen

    made, seen = asyncio.run(follow())
    assert seen == made


def test_a_revocation_counts_here_at_once_and_without_news_everything_is_refused(
    cluster: Cluster, partner: Client
) -> None:
    with partner.revocation_set(stale_after=3, acknowledge=True) as revoked:
        assert revoked.wait_until_ready(10)
        assert not revoked.is_revoked(CREDENTIAL, 1)
        hold = cluster.admin.revoke(CREDENTIAL, version=1, reason_code="hold", reason="test")
        eventually(lambda: revoked.standing(CREDENTIAL, 1) == "held", within=2)
        assert revoked.is_revoked(CREDENTIAL, 1)
        cluster.admin.lift(hold.id, reason="test")
        eventually(lambda: not revoked.is_revoked(CREDENTIAL, 1), within=2)
        eventually(lambda: enforced_up_to(cluster.admin) == revoked.health().revision, within=2)
        for number in (1, 2):
            cluster.kill(number)
        eventually(lambda: not revoked.health().ready, within=10)
        assert revoked.standing(CREDENTIAL, 1) == "active"
        assert revoked.is_revoked(CREDENTIAL, 1)
        for number in (1, 2):
            cluster.restart(number)
        eventually(lambda: revoked.health().ready)
        assert not revoked.is_revoked(CREDENTIAL, 1)


def test_the_program_of_the_guide_is_told_of_a_revocation(cluster: Cluster, partner: Client, tmp_path: Path) -> None:
    program, *_ = blocks("python")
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


def test_the_cron_job_of_the_examples_handles_each_event_once(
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


def test_webhooks_of_the_cluster_are_taken_and_acknowledged(cluster: Cluster, partner: Client, tmp_path: Path) -> None:
    list(partner.follow(until_caught_up=True))
    place = enforced_up_to(cluster.admin)
    revisions = hold_and_lift(cluster.admin)
    secret = tmp_path / "secret"
    secret.touch(mode=0o600)
    secret.write_text("whsec_" + base64.b64encode(os.urandom(32)).decode())
    webhooks = Webhooks(secret.read_text())
    seen: list[int] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            answer = webhooks.answer(self.headers, body, lambda update: seen.append(update.revision))
            self.send_response(answer.status)
            self.end_headers()
            self.wfile.write(answer.body.encode())

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        words = ["listen", "--forward", url, "--secret-file", str(secret), "--after", str(place), "--count", "2"]
        run("--addr", ",".join(cluster.addresses), "--token-file", str(cluster.folder / "partner.token"), *words)
        server.shutdown()
    assert seen == revisions
    assert enforced_up_to(cluster.admin) == revisions[-1]


def test_ed25519_webhooks_are_verified_by_the_published_keys(cluster: Cluster, partner: Client) -> None:
    del partner  # It has declared the credential.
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
