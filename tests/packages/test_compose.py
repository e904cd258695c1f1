"""Three nodes of the image, by the compose file that is shipped."""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import image
import pytest
from release import run, write
from surroundings import PROGRAM, eventually, packed

PORTS = {"node-1": 7800, "node-2": 7810, "node-3": 7820}
PREVIOUS = "localhost/revolve:previous"

pytestmark = pytest.mark.usefixtures("podman")


@dataclass
class Cluster:
    """The folder with compose.yaml and the keys."""

    folder: Path

    def compose(self, *arguments: str, image: str = "") -> str:
        return run("env", f"REVOLVE_IMAGE={image}", "podman-compose", "--in-pod=false", *arguments, cwd=self.folder)

    def ask(self, node: str, *arguments: str) -> str:
        access = ["--token-file=admin.token", "--cacert=ca.pem", "--client-cert=admin.pem", "--client-key=admin.key"]
        return run(PROGRAM, f"--addr=https://localhost:{PORTS[node]}", *access, *arguments, cwd=self.folder / "keys")

    def write(self, node: str, name: str) -> None:
        eventually(lambda: self.ask(node, "consumer", "register", name, "--owner=tests", "--all"))

    def wait_for(self, node: str) -> None:
        eventually(lambda: run("podman", "healthcheck", "run", container(node)))
        eventually(lambda: self.ask(node, "cluster", "status"))


def test_three_nodes_survive_the_loss_of_one_and_are_upgraded_one_by_one(cluster: Cluster) -> None:
    cluster.compose("up", "--detach", image=PREVIOUS)
    cluster.wait_for("node-1")
    cluster.write("node-1", "before")

    for node in reversed(PORTS):
        others = [container(other) for other in PORTS if other != node]
        started = run("podman", "inspect", "--format={{.State.StartedAt}}", *others)
        cluster.compose("up", "--detach", "--no-deps", "--force-recreate", node)
        cluster.wait_for(node)
        cluster.write(node, f"after-{node}")
        assert PREVIOUS not in run("podman", "inspect", "--format={{.ImageName}}", container(node))
        assert run("podman", "inspect", "--format={{.State.StartedAt}}", *others) == started

    def have_one_version() -> None:
        members = cluster.ask("node-1", "cluster", "members")
        assert members.count(run(PROGRAM, "--version").split()[1]) == 3, members

    eventually(have_one_version)

    [leader] = re.findall(r"(?m)^leader +(node-\d)", eventually(lambda: cluster.ask("node-1", "cluster", "status")))
    run("podman", "rm", "--force", "--time=0", container(leader))
    cluster.write(next(node for node in PORTS if node != leader), "without-the-leader")
    cluster.compose("up", "--detach", "--no-deps", leader)
    cluster.wait_for(leader)
    held = eventually(lambda: cluster.ask(leader, "consumer", "list")).split()
    assert {"before", "after-node-1", "after-node-2", "after-node-3", "without-the-leader"} < set(held)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    run("podman", "load", "--input", packed("*-image.tar"))
    write(tmp_path / "previous", Path(os.environ["REVOLVE_TEST_PREVIOUS"]).read_bytes(), 0o755)
    image.build(["podman"], tmp_path / "previous", tmp_path, [f"--tag={PREVIOUS}"])
    run("tar", "-xf", packed("*-deploy.tar.gz"), "-C", tmp_path, "--strip-components=1")
    cluster = Cluster(tmp_path / "compose")
    run(PROGRAM, "cluster", "init", "--dir", "keys", cwd=cluster.folder)
    run("chown", "65532", "keys/root.key", "keys/admin.token", cwd=cluster.folder)
    yield cluster
    # pytest shows the logs after a failure.
    for name in run("podman", "ps", "--all", "--format={{.Names}}").split():
        print(name, run("sh", "-c", f"podman logs --tail=30 {name} 2>&1"))
        run("podman", "rm", "--force", "--time=0", name)


def container(node: str) -> str:
    return f"revolve_{node}_1"
