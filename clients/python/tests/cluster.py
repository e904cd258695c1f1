"""A real cluster of three nodes on loopback."""

import os
import random
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from revolve_client import Client, RevolveError

BINARY = os.environ.get("REVOLVE_BIN", "revolve")
STARTUP_TIMEOUT = 60.0
"""How long the cluster may take to become ready, in seconds."""


def eventually[T](check: Callable[[], T | None], timeout: float = STARTUP_TIMEOUT) -> T:
    """Poll until `check` returns a truthy value, and return that value."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        if found := check():
            return found
        time.sleep(0.05)
    raise AssertionError(f"condition not met within {timeout} s")


class Cluster:
    """Three nodes, which exit with this process even if it crashes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        port = free_ports(6)
        self.addresses = [f"http://127.0.0.1:{port + 2 * index}" for index in range(3)]
        run("server", "init", "--dir", str(directory), "--nodes", "3", "--port", str(port))
        for configuration in directory.glob("node-*.toml"):
            configuration.write_text(configuration.read_text() + '\n[webhooks]\nallow = ["127.0.0.0/8"]\n')
        self._nodes = {number: self._start(number) for number in (1, 2, 3)}
        self.admin = Client(self.addresses, token_file=directory / "admin.token")
        eventually(self.leader)

    def leader(self) -> int | None:
        """Return the leader's node number, once all nodes support the required feature level."""
        try:
            cluster = self.admin.call("GET", "/v1/cluster")
        except RevolveError:
            return None
        return int(cluster["leader"]) or None if cluster["level"] >= 3 else None

    def kill(self, number: int) -> None:
        """Kill a node without a clean shutdown."""
        self._nodes[number].kill()
        self._nodes[number].communicate()

    def restart(self, number: int) -> None:
        """Restart a killed node."""
        self._nodes[number] = self._start(number)

    def environment(self, token: str) -> dict[str, str]:
        """Return the environment for a process that uses this token and has `revolve` on its PATH."""
        (self.directory / "bin").mkdir(exist_ok=True)
        link = self.directory / "bin" / "revolve"
        if not link.exists():
            link.symlink_to(shutil.which(BINARY) or BINARY)
        return {
            "PATH": f"{link.parent}:{os.environ['PATH']}",
            "REVOLVE_ADDR": ",".join(self.addresses),
            "REVOLVE_TOKEN_FILE": str(self.directory / f"{token}.token"),
        }

    def stop(self) -> None:
        """Stop all nodes."""
        self.admin.close()
        for node in self._nodes.values():
            node.kill()
            node.communicate()

    def _start(self, number: int) -> subprocess.Popen[bytes]:
        return start(self.directory / f"node-{number}.toml")


def start(configuration: Path) -> subprocess.Popen[bytes]:
    """Start a node, which exits when its standard input closes."""
    args = [BINARY, "server", "--config", str(configuration), "--until-stdin-closes"]
    with configuration.with_suffix(".log").open("ab") as log:
        return subprocess.Popen(args, stdin=subprocess.PIPE, stdout=log, stderr=log)


def run(*args: str) -> None:
    """Run a `revolve` command, and assert that it succeeds."""
    result = subprocess.run([BINARY, *args], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr


def free_ports(count: int) -> int:
    """Return the first of `count` consecutive free ports, below the ephemeral range."""
    for _ in range(100):
        first = random.randrange(20_000, 32_000)
        if all_free(range(first, first + count)):
            return first
    raise AssertionError("no free ports")


def all_free(ports: Sequence[int]) -> bool:
    for port in ports:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True
