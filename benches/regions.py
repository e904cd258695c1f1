"""Measures a cluster of three nodes whose links are delayed: an election, a rotation and a revocation.

Usage: python3 benches/regions.py PROGRAM ONE_WAY_MS [TIMING_SETTING=VALUE]...
The nodes, the relays between them and a Redis server listen on loopback. Only the links between the nodes are delayed.
"""

import asyncio
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

FIRST_PORT, RELAY_OFFSET, ROUNDS, TIMEOUT_S = 17800, 100, 5, 60
NODES, REDIS_PORT = (1, 2, 3), FIRST_PORT - 1
RESOURCES = {
    "Identity": {"owner": "team", "purpose": "test", "workload": "app", "environment": "test"},
    "Target": {
        "provider": "redis",
        "params": {"host": "127.0.0.1", "port": REDIS_PORT, "admin_user": "default"},
        "adminPassword": {"file": "admin.token"},
    },
    "Credential": {"identity": "app", "target": "app", "strategy": "single-user", "usernames": ["app"]},
    "Schedule": {"credential": "app", "timing": {"every": "30d"}},
}


def client_port(node: int) -> int:
    """Return the client port of a node. Its peer port is the next one."""
    return FIRST_PORT + 2 * (node - 1)


async def copy_delayed(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    """Pass each chunk on after the delay, without limiting the throughput."""
    loop = asyncio.get_running_loop()

    def deliver(chunk: bytes) -> None:
        if not writer.is_closing():
            writer.write(chunk)

    try:
        while chunk := await reader.read(65536):
            loop.call_later(delay_s, deliver, chunk)
    except ConnectionError:
        pass  # A node was killed, and closing the other side passes that on.
    loop.call_later(delay_s, writer.close)


async def start_relay(port: int, delay_s: float) -> asyncio.Server:
    """Listen in front of `port`."""

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            # The handshake of TCP takes a round trip.
            await asyncio.sleep(2 * delay_s)
            from_node, to_node = await asyncio.open_connection("127.0.0.1", port)
        except (ConnectionError, asyncio.CancelledError):
            writer.close()
            return
        await asyncio.gather(copy_delayed(reader, to_node, delay_s), copy_delayed(from_node, writer, delay_s))

    return await asyncio.start_server(relay, "127.0.0.1", port + RELAY_OFFSET)


class Cluster:
    """Three nodes in a directory."""

    def __init__(self, program: str, folder: Path) -> None:
        """Start nothing yet."""
        self.program, self.folder = program, folder
        self.last_error = b""
        self.processes: dict[int, asyncio.subprocess.Process] = {}

    async def call(self, line: str) -> str | None:
        """Return the output of a command, or `None` if it has failed."""
        addresses = ",".join(f"http://127.0.0.1:{client_port(node)}" for node in self.processes)
        variables = {"REVOLVE_ADDR": addresses, "REVOLVE_TOKEN_FILE": "admin.token", "REVOLVE_OUTPUT": "json"}
        pipe = asyncio.subprocess.PIPE
        command = await asyncio.create_subprocess_exec(
            self.program, *line.split(), cwd=self.folder, env=variables, stdout=pipe, stderr=pipe
        )
        output, self.last_error = await command.communicate()
        return output.decode() if command.returncode == 0 else None

    async def retry(self, line: str, is_done: Callable[[str], object] = lambda _: True) -> str:
        """Repeat a command until it succeeds with the wanted output."""
        deadline = time.monotonic() + TIMEOUT_S
        while (output := await self.call(line)) is None or not is_done(output):
            if time.monotonic() > deadline:
                sys.exit(f"`{line}` did not succeed: {output or self.last_error.decode()}")
            await asyncio.sleep(0.02)
        return output

    async def start(self, node: int) -> None:
        """Start a node."""
        arguments = ("server", "--config", f"node-{node}.toml")
        self.processes[node] = await asyncio.create_subprocess_exec(
            self.program, *arguments, cwd=self.folder, stderr=asyncio.subprocess.DEVNULL
        )

    async def status(self) -> dict[str, int]:
        """Return the leader and the term, once all nodes respond."""
        return dict(json.loads(await self.retry("cluster status")))


async def seconds(work: Awaitable[object]) -> float:
    """Return how long `work` takes."""
    started = time.monotonic()
    await work
    return time.monotonic() - started


async def measure(cluster: Cluster) -> None:
    """Print the median and the range of each figure."""
    documents = [
        {"apiVersion": "revolve/v1", "kind": kind, "metadata": {"name": "app"}, "spec": spec}
        for kind, spec in RESOURCES.items()
    ]
    (cluster.folder / "app.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
    await cluster.retry("apply -f app.yaml")
    await cluster.retry("rotate app")
    figures: dict[str, list[float]] = {}
    first_term = (await cluster.status())["term"]
    for _ in range(ROUNDS):
        figures.setdefault("rotation", []).append(await seconds(cluster.retry("rotate app")))
        started = time.monotonic()
        revoke = "revocation create credential app --reason-code key-compromise --reason test --yes"
        revocation = json.loads(await cluster.retry(revoke))["id"]
        figures.setdefault("revocation, accepted", []).append(time.monotonic() - started)
        await cluster.retry(
            f"revocation get {revocation}", lambda it: all(e["refused"] for e in json.loads(it)["evidence"])
        )
        figures.setdefault("revocation, proven", []).append(time.monotonic() - started)
        await cluster.retry("credential get app", lambda it: not json.loads(it)["status"]["rotation"])
    print(f"elections without a failure: {(await cluster.status())['term'] - first_term}")
    for _ in range(ROUNDS):
        leader = (await cluster.status())["leader"]
        process = cluster.processes.pop(leader)
        process.kill()
        figures.setdefault("first write after the leader's death", []).append(
            await seconds(cluster.retry("schedule pause app --reason test"))
        )
        await process.wait()
        await cluster.start(leader)
        await cluster.retry("schedule resume app")
    for name, values in figures.items():
        print(f"{name}: {statistics.median(values):.2f} s ({min(values):.2f} to {max(values):.2f})")


async def main(program: str, delay_s: float, timing: str) -> None:
    """Start the cluster, and measure it."""
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(program, Path(folder))
        await cluster.retry(f"server init --dir . --nodes 3 --port {FIRST_PORT}")
        relays = [await start_relay(client_port(node) + 1, delay_s) for node in NODES]
        password = (cluster.folder / "admin.token").read_text().strip()
        (cluster.folder / "users.acl").write_text(f"user default on >{password} ~* &* +@all\nuser app on ~* +@read\n")
        options = ("--bind", "127.0.0.1", "--port", str(REDIS_PORT), "--aclfile", f"{folder}/users.acl", "--save", "")
        redis = await asyncio.create_subprocess_exec("redis-server", *options, stdout=asyncio.subprocess.DEVNULL)
        try:
            for node in NODES:
                config = cluster.folder / f"node-{node}.toml"
                own = config.read_text().split("[peers]")[0]
                peers = "".join(f'{it} = "127.0.0.1:{client_port(it) + 1 + RELAY_OFFSET}"\n' for it in NODES)
                config.write_text(f"{own}[peers]\n{peers}[timing]\n{timing}\n")
                await cluster.start(node)
            await measure(cluster)
        finally:
            for process in [redis, *cluster.processes.values()]:
                process.kill()
                await process.wait()
            for relay in relays:
                relay.close()


if __name__ == "__main__":
    asyncio.run(main(str(Path(sys.argv[1]).resolve()), float(sys.argv[2]) / 1000, "\n".join(sys.argv[3:])))
