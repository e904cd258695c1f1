"""Atlas's database users, after `openapi/atlas-api-transformed.yaml` of mongodb/atlas-sdk-go.

Passwords reach a real MongoDB server after a delay, as in hashicorp/vault-plugin-database-mongodbatlas#10. This needs
`REVOLVE_TEST_MONGOD` and `REVOLVE_TEST_MONGODB_PYTHON`, as the suite `mongodb` does.
"""

import atexit
import json
import os
import socket
import tempfile
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen

from mocking import LAG_SECONDS, Json, Key, Request, Response, ServiceError, route
from services.mongodb_atlas_client_secret import AtlasService

PROJECT = "d" * 24
USER = f"/api/atlas/v2/groups/{PROJECT}/databaseUsers/admin/{{name}}"
CLIENT = Path(__file__).resolve().parents[2] / "conformance/mongodb/client.py"
RIGHTS = {
    "roles": [{"databaseName": "shop", "collectionName": "orders", "roleName": "readWrite"}],
    "scopes": [{"name": "shop", "type": "CLUSTER"}],
}


class Cluster:
    """A replica set of one member. It checks the password of a login, but does not require one."""

    def __init__(self) -> None:
        self.cleanup = ExitStack()
        atexit.register(self.cleanup.close)
        directory = self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="revolve-atlas-"))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
        options = f"--bind_ip=127.0.0.1 --port={self.port} --nounixsocket --replSet=atlas --oplogSize=50"
        self.start([os.environ["REVOLVE_TEST_MONGOD"], f"--dbpath={directory}", *options.split()], DEVNULL)
        self.client = self.start([os.environ["REVOLVE_TEST_MONGODB_PYTHON"], "-u", str(CLIENT)], PIPE)
        self.run("replSetInitiate", {"_id": "atlas", "members": [{"_id": 0, "host": f"127.0.0.1:{self.port}"}]})
        deadline = time.monotonic() + 60
        while not self.run("hello", 1)["isWritablePrimary"]:
            assert time.monotonic() < deadline, "MongoDB has elected no primary"
            time.sleep(0.1)

    def start(self, command: list[str], output: int) -> Popen[str]:
        environment = {"CLIENT_SETTINGS": json.dumps({"port": self.port, "serverSelectionTimeoutMS": 120_000})}
        process = self.cleanup.enter_context(Popen(command, stdin=PIPE, stdout=output, env=environment, text=True))
        self.cleanup.callback(process.kill)
        return process

    def run(self, command: str, value: Json, **options: Json) -> Json:
        assert self.client.stdout
        print(json.dumps(["admin", command, value, options]), file=self.client.stdin, flush=True)
        response = json.loads(self.client.stdout.readline())
        assert "result" in response, response
        return response["result"]


class Mock(AtlasService):
    accounts = ("orders-a", "orders-b")
    media_type = "application/vnd.atlas.2023-01-01+json"

    def set_up(self) -> None:
        self.cluster, self.deployer = Cluster(), ThreadPoolExecutor(1)
        self.deployments: list[Future[None]] = []
        for name in (*self.accounts, "reports"):
            key = self.add_key(Key(name, id=name, rights=RIGHTS))
            self.cluster.run("createUser", name, pwd=key.secret, roles=[])
        super().set_up()
        self.params |= {"project_id": PROJECT, "host": "127.0.0.1", "port": str(self.cluster.port)}

    def deploy(self, name: str, password: str, due: float) -> None:
        time.sleep(max(0, due - time.monotonic()))
        # Many Atlas clusters offer only SCRAM-SHA-1 (percona/mongodb_exporter#771), so each user tests one mechanism.
        mechanism = "SCRAM-SHA-1" if name == self.accounts[0] else "SCRAM-SHA-256"
        self.cluster.run("updateUser", name, pwd=password, mechanisms=[mechanism])

    def verify(self) -> None:
        for deployment in self.deployments:
            deployment.result()
        self.cluster.cleanup.close()

    @route("GET", USER)
    @route("PATCH", USER)
    def get_or_update(self, request: Request, name: str) -> Response:
        self.authenticate(request)
        key = self.find_key(name, ServiceError(404, {"error": 404, "errorCode": "USERNAME_NOT_FOUND"}))
        if request.method == "PATCH":
            # Atlas's own CLI once erased both with a new password (mongodb/mongodb-atlas-cli#3726).
            assert {right: request.json[right] for right in RIGHTS} == key.rights
            key.secret = request.json["password"]
            self.deployments.append(self.deployer.submit(self.deploy, name, key.secret, time.monotonic() + LAG_SECONDS))
        return Response(
            200, {"username": name, "databaseName": "admin"} | key.rights, {"Content-Type": self.media_type}
        )
