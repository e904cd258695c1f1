"""The cluster and the database that all scenarios share."""

import os
import random
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

import httpx
import psycopg

TIMEOUT_S = 60
BLOCKED_ORDER = 2

# An order's status is the user who reads it, and reading it waits for the advisory lock with its id.
SCHEMA = """
CREATE ROLE orders;
GRANT pg_signal_backend, pg_read_all_stats TO revolve;
GRANT orders TO revolve WITH ADMIN OPTION;
CREATE FUNCTION order_status(id bigint) RETURNS text STABLE LANGUAGE sql
    AS 'SELECT session_user::text FROM pg_advisory_xact_lock_shared(id)';
CREATE VIEW orders AS SELECT id, order_status(id) AS status FROM generate_series(1, 2) AS id;
GRANT SELECT ON orders TO orders;
"""


def eventually(condition, timeout_s=TIMEOUT_S):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"the condition was not met within {timeout_s} s"
        time.sleep(0.1)
    return result


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=900, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr


def free_ports(count):
    """Returns the first of `count` consecutive free ports, below the range that the system assigns."""
    while True:
        first = random.randrange(20_000, 32_000)
        try:
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return first


class Cluster:
    """Three nodes, which exit when this process does."""

    def __init__(self, directory):
        self.directory, self.binary, self.nodes = directory, os.environ["REVOLVE_BIN"], {}
        port = free_ports(6)
        self.ports = {1: port, 2: port + 2, 3: port + 4}
        run(self.binary, "server", "init", "--dir", directory, "--nodes", "3", "--port", str(port))
        for node in self.ports:
            with (directory / f"node-{node}.toml").open("a") as config:
                config.write('\n[webhooks]\nallow = ["127.0.0.0/8"]\n')
            self.start(node)
        token = (directory / "admin.token").read_text().strip()
        self.http = httpx.Client(headers={"authorization": f"Bearer {token}"}, timeout=TIMEOUT_S, trust_env=False)
        eventually(lambda: self.get("cluster")["level"] >= 4)

    def start(self, node):
        config = self.directory / f"node-{node}.toml"
        with config.with_suffix(".log").open("a") as log:
            command = [self.binary, "server", "--config", config, "--until-stdin-closes"]
            self.nodes[node] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill(self, node):
        with self.nodes.pop(node) as process:
            process.kill()

    def close(self):
        for node in list(self.nodes):
            self.kill(node)

    def leader(self):
        return eventually(lambda: self.get("cluster")["leader"])

    def get(self, path):
        return self._call("GET", path)

    def post(self, path, **body):
        return self._call("POST", path, json=body or None, headers={"idempotency-key": secrets.token_hex(16)})

    def declare(self, kind, name, secret=None, **spec):
        """Applies one resource, in which `{"env": "SECRET"}` stands for `secret`."""
        resource = {"apiVersion": "revolve/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        self.post("apply", resources=[resource], secrets={"SECRET": secret} if secret else {})

    def _call(self, method, path, **options):
        url = f"http://127.0.0.1:{self.ports[next(iter(self.nodes))]}/v1/{path}"

        def attempt():
            try:
                response = self.http.request(method, url, **options)
            except httpx.ConnectError:
                return None
            return None if response.status_code == 503 else response

        response = eventually(attempt)
        assert response.is_success, response.text
        return response.json() if response.content else None


class Postgres:
    def __init__(self, port, connection):
        self.port, self.sql, self.admin_password = port, connection.execute, secrets.token_hex(16)
        self.sql(f"CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '{self.admin_password}'; {SCHEMA}")

    def accepts(self, login):
        address = f"host=127.0.0.1 port={self.port} dbname=postgres"
        try:
            psycopg.connect(address, user=login["username"], password=login["password"]).close()
        except psycopg.OperationalError:
            return False
        return True

    def sessions(self, username):
        """Returns what each session of the user is waiting for."""
        return [row[0] for row in self.sql("SELECT wait_event FROM pg_stat_activity WHERE usename = %s", [username])]

    @contextmanager
    def blocking_order(self):
        self.sql("SELECT pg_advisory_lock(%s)", [BLOCKED_ORDER])
        try:
            yield
        finally:
            self.sql("SELECT pg_advisory_unlock_all()")


@contextmanager
def start_postgres():
    binaries, port = Path(os.environ["REVOLVE_TEST_PG_BIN"]), free_ports(1)
    with tempfile.TemporaryDirectory() as directory:
        options = {"cwd": directory, "user": "nobody" if os.geteuid() == 0 else None}
        if options["user"]:
            shutil.chown(directory, options["user"])
        settings = ["--no-sync", "--encoding=UTF8", "--username=postgres", "--auth-host=scram-sha-256"]
        run(binaries / "initdb", *settings, "data", **options)
        flags = f"-F -N 300 -h 127.0.0.1 -p {port} -k {directory}"
        run(binaries / "pg_ctl", "start", "-D", "data", "-l", "log", "-o", flags, **options)
        try:
            with psycopg.connect(host=directory, port=port, user="postgres", autocommit=True) as connection:
                yield Postgres(port, connection)
        finally:
            run(binaries / "pg_ctl", "stop", "-D", "data", "-m", "immediate", **options)
