"""The credential, consumer and processes of one scenario."""

import json
import os
import secrets
import select
import subprocess
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection, HTTPException

from proxy import Proxy, serve
from servers import TIMEOUT_S, eventually, free_ports


class Application(ExitStack):
    """All of its resources have the same name."""

    def __init__(self, cluster, postgres, directory):
        super().__init__()
        self.cluster, self.directory, self.logs = cluster, directory, []
        self.name = name = f"app{secrets.token_hex(4)}"
        users, password = [f"{name}_a", f"{name}_b"], secrets.token_hex(16)
        self.secrets = {password}
        for user in users:
            postgres.sql(f"CREATE ROLE {user} LOGIN IN ROLE orders ADMIN revolve")
        postgres.sql(f"ALTER ROLE {users[0]} PASSWORD '{password}'")
        self.declare("Identity", owner="team", purpose="test", workload=name, environment="test", reviewBy="2099-12-31")
        login = {"strategy": "alternating-users", "usernames": users, "adoptPassword": {"env": "SECRET"}}
        self.declare("Credential", secret=password, identity=name, target="pg-main", **login)
        self.declare("Schedule", credential=name, timing={"every": "365d"}, policy={"overlapQuiet": "1s"})
        self.declare("Consumer", owner="team", subscription={"credentials": [name]})
        self.token_file = directory / "token"
        self.token_file.touch(mode=0o600)
        self.issue_token(role="consumer", consumer=name)
        self.proxy = Proxy(cluster.ports, self.secrets)
        self.addresses = {node: self.enter_context(serve(partial(self.proxy.respond, node))) for node in cluster.ports}

    def declare(self, kind, **spec):
        self.cluster.declare(kind, self.name, **spec)

    def issue_token(self, **scope):
        name = f"token-{secrets.token_hex(4)}"
        token = self.cluster.post("tokens", name=name, **scope)["token"]
        self.secrets.add(token)
        self.token_file.write_text(token + "\n")
        return name

    def login(self):
        login = self.cluster.get(f"credentials/{self.name}/secret")
        self.secrets.add(login["password"])
        return login

    def consumer_status(self):
        return self.cluster.get(f"consumers/{self.name}")["status"]

    def running_instances(self):
        return self.consumer_status().get("runningInstances", [])

    def last_revision(self):
        return self.cluster.get(f"feed?consumer={self.name}&after=0&wait=0s")["events"][-1]["revision"]

    def wait_for_acknowledgement(self, revision):
        eventually(lambda: self.consumer_status()["enforcedUpTo"] >= revision)

    def start_rotation(self):
        return self.cluster.post(f"schedules/{self.name}/trigger")["rotation"]

    def wait_for_stage(self, rotation, stage):
        def has_reached_stage():
            status = self.cluster.get(f"rotations/{rotation}")
            return stage in [step["stage"] for step in [*status["history"], status]]

        try:
            eventually(has_reached_stage)
        except AssertionError as error:
            error.add_note(str(self.cluster.get(f"rotations/{rotation}")))
            raise

    def revoke(self, reason_code):
        subject = {"credential": self.name, "version": self.login()["version"]}
        return self.cluster.post("revocations", **subject, reasonCode=reason_code, reason="test")

    def lift(self, hold):
        self.cluster.post(f"revocations/{hold['id']}/lift", reason="test")

    def create_two_events(self):
        """Returns the updates that a driver should report for them."""
        hold = self.revoke("hold")
        self.lift(hold)
        return [
            {"kind": "credential-revoked", "revision": hold["revisions"][0], "credential": self.name},
            {"kind": "hold-lifted", "revision": self.last_revision(), "credential": self.name},
        ]

    def spawn(self, executable, stdout=None, **variables):
        directory = self.directory / f"{len(self.logs)}-{executable.parent.name}-{executable.name}"
        directory.mkdir()
        self.logs.append(directory.with_suffix(".log"))
        env = {name: os.environ[name] for name in ("PATH", "HOME", "JAVA_HOME") if name in os.environ} | variables
        env |= {"REVOLVE_ADDR": ",".join(self.addresses.values()), "REVOLVE_TOKEN_FILE": self.token_file}
        with self.logs[-1].open("w") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": stdout or log, "stderr": log}
            process = self.enter_context(subprocess.Popen([executable], bufsize=0, cwd=directory, env=env, **streams))
        self.callback(process.kill)
        return process


class Driver:
    def __init__(self, app, executable):
        self.app, self.executable = app, executable
        self.process = app.spawn(executable, stdout=subprocess.PIPE)

    def send(self, op, **arguments):
        self.process.stdin.write(json.dumps({"op": op, **arguments}).encode() + b"\n")

    def receive(self):
        assert select.select([self.process.stdout], [], [], TIMEOUT_S)[0], "the driver did not respond"
        line = self.process.stdout.readline()
        assert line, "the driver has exited"
        return json.loads(line)

    def call(self, op, **arguments):
        self.send(op, **arguments)
        return self.receive()

    def read(self):
        return self.call("read", credential=self.app.name)

    def follow(self):
        self.send("follow", place=str(self.app.directory / "place.json"), instance="driver")

    def accept(self, updates):
        """Expects exactly these updates next, and waits until the cluster has their acknowledgement."""
        for update in updates:
            assert self.receive() == update
            self.send("accept")
        self.app.wait_for_acknowledgement(updates[-1]["revision"])


class Service:
    def __init__(self, app, executable, *, name=None, can_log_in=True):
        self.executable = executable
        self.name, self.port = name or f"{executable.parent.name}-{executable.name}", free_ports(1)
        variables = {"PORT": str(self.port), "REVOLVE_CREDENTIAL": app.name, "REVOLVE_INSTANCE": self.name}
        self.process = app.spawn(executable, **variables)
        if can_log_in:
            eventually(self.query, timeout_s=3 * TIMEOUT_S)
            eventually(lambda: self.name in app.running_instances())

    def query(self, order=1):
        """Returns the database user that ran the query, or None if the request failed."""
        assert self.process.poll() is None, f"{self.name} has exited"
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)) as connection:
            try:
                connection.request("GET", f"/orders/{order}")
                response = connection.getresponse()
                body = response.read().decode().strip()
            except ConnectionError, HTTPException:
                return None
        return body if response.status == 200 else None
