"""A real node, PostgreSQL, and an OpenTofu project that has installed the provider from its zip."""

import json
import os
import re
import secrets
import shutil
import subprocess
import tempfile
import textwrap
import zipfile
from pathlib import Path

import pytest
from servers import eventually, free_ports

ROOT = Path(__file__).parents[3]
PG_BIN = Path(os.environ["REVOLVE_TEST_PG_BIN"])
REVOLVE = os.environ["REVOLVE_BIN"]


def run(*command, status=0, **options):
    """Runs a command, and checks its exit status unless `status` is None."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False, **options)
    assert status in (None, done.returncode), done.stdout + done.stderr
    return done


def guide_blocks(language):
    guide = (ROOT / "docs/guides/terraform.md").read_text()
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?)```", guide, re.DOTALL)]


class Project:
    def __init__(self, home, port, postgres):
        self.home, self.postgres = home, postgres
        self.directory = home / "project"
        self.directory.mkdir()
        blocks = [block.replace("5432", str(postgres.port)) for block in guide_blocks("hcl")]
        self.quick_start, self.logins, self.consumer = blocks
        self.preamble = self.quick_start.split("resource ")[0]
        self.secrets = {postgres.password, (home / "cluster/admin.token").read_text().strip()}
        self.artifacts = []
        self.env = {
            "HOME": str(home),
            "PATH": f"{PG_BIN}:{os.environ['PATH']}",
            # Nothing listens at the first address, so every run has to fail over.
            "REVOLVE_ADDR": f"http://127.0.0.1:{port + 2},http://127.0.0.1:{port}",
            "REVOLVE_TOKEN_FILE": str(home / "cluster/admin.token"),
            "TF_VAR_admin_password": postgres.password,
            "TF_CLI_ARGS": "-no-color",
            "TF_INPUT": "0",
            "TF_LOG": "trace",
            "TF_LOG_PATH": str(home / "tofu.log"),
        }

    def use_mutual_tls(self):
        self.env["REVOLVE_ADDR"] = self.env["REVOLVE_ADDR"].replace("http:", "https:")
        for variable, name in {"CACERT": "ca.pem", "CLIENT_CERT": "admin.pem", "CLIENT_KEY": "admin.key"}.items():
            self.env[f"REVOLVE_{variable}"] = str(self.home / "cluster" / name)
        self.secrets.add((self.home / "cluster/admin.key").read_text().splitlines()[1])

    def write(self, *blocks):
        (self.directory / "main.tf").write_text("\n".join(blocks))

    def edit(self, old, new):
        text = self.read("main.tf")
        assert old in text
        self.write(text.replace(old, new))

    def read(self, name):
        return (self.directory / name).read_text().strip()

    def tofu(self, *arguments, status=0):
        """Returns the output on one line, and keeps it, the state and the plan for the search for secrets."""
        done = run(os.environ["REVOLVE_TEST_TOFU"], *arguments, status=status, env=self.env, cwd=self.directory)
        output = " ".join((done.stdout + done.stderr).split())
        self.artifacts.append((f"the output of {arguments}", output.encode()))
        self.artifacts += [(path.name, path.read_bytes()) for path in self.directory.glob("*.tfstate*")]
        if "-out=plan" in arguments:
            with zipfile.ZipFile(self.directory / "plan") as plan:
                self.artifacts += [(f"plan/{name}", plan.read(name)) for name in plan.namelist()]
        return output

    def plan(self):
        """Saves a plan, and returns its actions by address."""
        self.tofu("plan", "-out=plan")
        changes = json.loads(self.tofu("show", "-json", "plan"))["resource_changes"]
        actions = {item["address"]: item["change"]["actions"] for item in changes if item["mode"] == "managed"}
        return {address: "+".join(action) for address, action in actions.items() if action != ["no-op"]}

    def apply(self, status=0):
        return self.tofu("plan", "-out=plan") + self.tofu("apply", "plan", status=status)

    def destroy(self, status=0):
        return self.tofu("destroy", "-auto-approve", status=status)

    def assert_empty_plan(self):
        self.tofu("plan", "-detailed-exitcode")

    def revolve(self, *arguments, **options):
        return run(REVOLVE, *arguments, env=self.env, cwd=self.directory, **options).stdout

    def query(self, *arguments):
        return json.loads(self.revolve(*arguments, "-o", "json"))

    def login(self, credential="orders-db"):
        secret = self.query("secret", "get", credential)
        self.secrets.add(secret["password"])
        return secret["username"], secret["password"]

    def change_outside(self, noun, name, **spec):
        document = self.query(noun, "get", name)
        document["spec"].update(spec)
        self.revolve("apply", "-f", "-", input=json.dumps(document))

    def assert_no_secret_was_written(self):
        log = (self.home / "tofu.log").read_bytes()
        assert b"tf_rpc=" in log, "the provider's own log is included"
        files = [*self.artifacts, ("TF_LOG", log)]
        assert not {name for name, content in files for secret in self.secrets if secret.encode() in content}


class Postgres:
    def __init__(self, directory):
        self.directory, self.port, self.password = directory, free_ports(1), secrets.token_hex(16)

    def sql(self, statements):
        options = ["-h", self.directory, "-p", str(self.port), "-U", "postgres", "-v", "ON_ERROR_STOP=1"]
        run(PG_BIN / "psql", "-X", *options, input=statements)

    def accepts(self, username, password):
        address = f"host=127.0.0.1 port={self.port} user={username} dbname=postgres"
        done = run(PG_BIN / "psql", "-Xwc", "SELECT 1", address, env={"PGPASSWORD": password}, status=None)
        return done.returncode == 0


@pytest.fixture
def postgres():
    """A server with the roles that the README creates."""
    with tempfile.TemporaryDirectory() as directory:
        server = Postgres(directory)
        options = {"cwd": directory, "user": "nobody" if os.geteuid() == 0 else None}
        if options["user"]:
            shutil.chown(directory, options["user"])
        run(PG_BIN / "initdb", "--no-sync", "-U", "postgres", "--auth-host=scram-sha-256", "data", **options)
        settings = f"-F -h 127.0.0.1 -p {server.port} -k {directory}"
        run(PG_BIN / "pg_ctl", "start", "-D", "data", "-l", "log", "-o", settings, **options)
        try:
            statements = re.findall(r' -q?c "(.*?)"', (ROOT / "README.md").read_text())
            server.sql(";".join(statements).replace("change-me", server.password))
            yield server
        finally:
            run(PG_BIN / "pg_ctl", "stop", "-D", "data", "-m", "immediate", **options)


@pytest.fixture
def project(request, tmp_path, postgres):
    """Every test ends with a search for secrets in all states, plans, outputs and logs."""
    port = free_ports(3)
    uses_tls = getattr(request, "param", None) == "mutual-tls"
    if uses_tls:
        listeners = ["--listen-client", f"127.0.0.1:{port}", "--listen-peer", f"127.0.0.1:{port + 1}"]
        run(REVOLVE, "cluster", "init", "--dir", tmp_path / "cluster", *listeners)
    else:
        run(REVOLVE, "server", "init", "--dir", tmp_path / "cluster", "--nodes", "1", "--port", str(port))
    config = tmp_path / "cluster/node-1.toml"
    config.write_text(config.read_text() + '\n[webhooks]\nallow = ["127.0.0.0/8"]\n')
    command = [REVOLVE, "server", "--config", config, "--until-stdin-closes"]
    with (tmp_path / "node.log").open("w") as log, subprocess.Popen(command, stdin=subprocess.PIPE, stderr=log):
        project = Project(tmp_path, port, postgres)
        if uses_tls:
            project.use_mutual_tls()
        run("sh", "-ec", guide_blocks("sh")[0], env=project.env, cwd=os.environ["PROVIDER_DIST"])
        project.write(project.quick_start)
        project.tofu("init")
        status = ["cluster", "status", "-o", "json"]
        eventually(lambda: json.loads(project.revolve(*status, status=None) or "{}").get("level", 0) >= 4)
        yield project
        project.assert_no_secret_was_written()
