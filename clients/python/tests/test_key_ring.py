"""Tests of key rings against a real cluster."""

import subprocess

import pytest
from cluster import Cluster, eventually
from test_cluster import IDENTITY

from revolve_client import Client, RevolveError

NAME = "data-key"
SPECS = {
    "Identity": IDENTITY,
    "Target": {"provider": "signing-key"},
    "Credential": {"identity": NAME, "target": NAME, "keyRing": {"tokenLifetime": "1s", "encryptsData": True}},
    "Schedule": {"credential": NAME, "timing": {"every": "30d"}, "policy": {"overlapMin": "0s"}},
    "Consumer": {"owner": "team", "required": True, "keyRole": "both", "subscription": {"credentials": [NAME]}},
}


def test_a_key_rotates_only_with_a_handler_that_loads_the_ring(cluster: Cluster) -> None:
    eventually(lambda: cluster.admin.call("GET", "/v1/cluster")["level"] >= 4)
    header = {"apiVersion": "revolve/v1", "metadata": {"name": NAME}}
    cluster.admin.apply({**header, "kind": kind, "spec": spec} for kind, spec in SPECS.items())
    issue = f"revolve token issue {NAME} --role consumer --consumer {NAME} --out key.token"
    subprocess.run(issue.split(), cwd=cluster.directory, env=cluster.environment("admin"), check=True)
    with (
        Client(cluster.addresses, token_file=cluster.directory / "key.token") as client,
        client.revocation_set() as revoked,
    ):
        empty = client.key_ring(NAME)
        assert (empty.version, empty.key, empty.keys) == (None, None, ())
        assert revoked.wait_until_ready(60)
        cluster.admin.trigger(NAME)
        with pytest.raises(RevolveError, match="is a key ring"):
            client.handle(lambda _: None, max_events=1)
        eventually(lambda: not revoked.is_revoked(NAME, 1))
        assert client.call("GET", "/v1/feed/snapshot")["versions"][0]["state"] == "tainted"

        *_, first = (client.key_ring(NAME) for _ in client.follow(key_rings=True, max_events=2))
        eventually(lambda: not cluster.admin.get("credentials", NAME)["status"].get("rotation"))
        cluster.admin.trigger(NAME)
        *_, second = (client.key_ring(NAME) for _ in client.follow(key_rings=True, max_events=4))
        assert second.keys == (second.key, first.key)
        assert str(second.key) not in repr(second)
        client.report_reencryption(NAME, 2)
        eventually(lambda: client.key_ring(NAME).versions == (2,))
