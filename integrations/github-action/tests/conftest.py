"""A cluster with the declarations of the guides, and a new repository for each test."""

from contextlib import ExitStack, closing
from functools import partial

import pytest

from github import Issuer, Repository, guide_yaml
from proxy import Proxy, serve
from servers import Cluster, run, start_postgres


class RecordingProxy(Proxy):
    def __init__(self, ports):
        super().__init__(ports, set())
        self.leases = {}

    def forward(self, request):
        response = super().forward(request)
        document = (response and response.document) or {}
        if "access_token" in document:
            self.secrets.add(document["access_token"])
        if "password" in document:
            self.leases[document["id"]] = dict(document)
        return response


class GuideCluster(Cluster):
    @property
    def addr(self):
        return ",".join(f"http://127.0.0.1:{port}" for port in self.ports.values())

    def cli(self, *arguments, **options):
        run(self.binary, "--addr", self.addr, "--token-file", self.directory / "admin.token", *arguments, **options)


@pytest.fixture(scope="session")
def postgres():
    with start_postgres() as server:
        server.sql("ALTER ROLE orders RENAME TO readonly")
        yield server


@pytest.fixture(scope="session")
def issuer():
    issuer = Issuer()
    with serve(issuer.respond) as issuer.address:
        yield issuer


@pytest.fixture(scope="session")
def cluster(tmp_path_factory, postgres, issuer):
    with closing(GuideCluster(tmp_path_factory.mktemp("cluster"))) as cluster:
        params = {"host": "127.0.0.1", "port": postgres.port, "admin_user": "revolve"}
        target = {"provider": "postgres", "params": params, "adminPassword": {"env": "SECRET"}}
        cluster.declare("Target", "pg-main", secret=postgres.admin_password, **target)
        github = "https://token.actions.githubusercontent.com"
        for page in ["leases", "gitops", "github-actions"]:
            cluster.cli("apply", "-f", "-", input=guide_yaml(page, github).replace(github, issuer.address))
        yield cluster


@pytest.fixture
def proxy(cluster):
    proxy = RecordingProxy(cluster.ports)
    with ExitStack() as stack:
        proxy.addr = ",".join(stack.enter_context(serve(partial(proxy.respond, node))) for node in cluster.ports)
        yield proxy


@pytest.fixture
def repository(tmp_path, issuer, proxy):
    """Every test ends with a search for secrets in the runner's log."""
    repository = Repository(tmp_path, issuer, proxy.addr)
    yield repository
    log = repository.log.read_text()
    print(log)
    assert not [secret for secret in [*proxy.secrets, *issuer.tokens, issuer.bearer] if secret in log]
