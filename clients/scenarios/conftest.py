"""Builds each language's programs, and runs every test for each driver or service."""

import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

pytest.register_assert_rewrite("application")

from application import Application, Driver, Service  # noqa: E402
from servers import Cluster, run, start_postgres  # noqa: E402

LANGUAGES = ["go", "java", "python", "typescript"]
BUILDS = pytest.StashKey[list[Path]]()


def pytest_addoption(parser):
    parser.addoption("--language", action="append", choices=LANGUAGES, help="test only this language; may be repeated")
    parser.addoption("--build-dir", type=Path, help="keep the builds in this directory, and reuse them")
    parser.addoption("--all-rollouts", action="store_true", help="run every disturbed rollout instead of a sample")


def pytest_sessionstart(session):
    """Builds before the tests are collected, because a build determines which services there are."""
    config = session.config
    root = config.getoption("build_dir")
    if root is None:
        root = Path(tempfile.mkdtemp(prefix="revolve-scenarios-"))
        config.add_cleanup(lambda: _remove(root))
    config.stash[BUILDS] = [root.resolve() / language for language in config.getoption("language") or LANGUAGES]
    for build in config.stash[BUILDS]:
        if build.exists():
            continue
        build.mkdir(parents=True)
        try:
            run(config.rootpath.parent / build.name / "scenarios/build.sh", build)
        except (AssertionError, OSError) as error:
            _remove(build)
            pytest.exit(f"failed to build the programs for {build.name}:\n{error}", returncode=1)


def pytest_generate_tests(metafunc):
    for fixture, pattern in [("driver", "driver"), ("service", "service-*")]:
        if fixture in metafunc.fixturenames:
            paths = _executables(metafunc.config, pattern)
            metafunc.parametrize(fixture, paths, indirect=True, ids=lambda path: f"{path.parent.name}-{path.name}")


@pytest.fixture(scope="session")
def postgres():
    with start_postgres() as server:
        yield server


@pytest.fixture(scope="session")
def cluster(tmp_path_factory, postgres):
    with closing(Cluster(tmp_path_factory.mktemp("cluster"))) as cluster:
        params = {"host": "127.0.0.1", "port": postgres.port, "admin_user": "revolve"}
        target = {"provider": "postgres", "params": params, "adminPassword": {"env": "SECRET"}}
        cluster.declare("Target", "pg-main", secret=postgres.admin_password, **target)
        cluster.declare("Target", "partner", provider="manual")
        yield cluster


@pytest.fixture
def app(cluster, postgres, tmp_path):
    """Every scenario ends with a search for secrets in the logs and URLs."""
    with Application(cluster, postgres, tmp_path) as app:
        yield app
    texts = {str(log): log.read_text() for log in app.logs}
    texts["requests"] = "\n".join(f"node {request.node}: {request.requestline}" for request in app.proxy.requests)
    for name, text in texts.items():
        print(f"--- {name}\n{text[-2000:]}")
    assert not [name for name, text in texts.items() if any(secret in text for secret in app.secrets)]


@pytest.fixture
def driver(request, app):
    return Driver(app, request.param)


@pytest.fixture
def service(request, app):
    return Service(app, request.param)


@pytest.fixture
def service_executables(request):
    return _executables(request.config, "service-*")


def _executables(config, pattern):
    paths = [path for build in config.stash[BUILDS] for path in sorted(build.glob(pattern))]
    assert {path.parent for path in paths} == set(config.stash[BUILDS]), f"a build has no `{pattern}`"
    return paths


def _remove(directory):
    # Go's module cache is read-only.
    run("chmod", "-R", "u+w", directory)
    shutil.rmtree(directory)
