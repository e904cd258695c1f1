"""Each disturbance at each moment of a rollout over two pools."""

import pytest

from application import Service
from proxy import problem
from servers import TIMEOUT_S, eventually
from test_pools import traffic

DISTURBANCES = ["crash", "deployment", "scale-up", "abort", "hold", "revocation"]
TABLE = [(disturbance, switched) for disturbance in DISTURBANCES for switched in (0, 1, 2)]
SAMPLE = [("crash", 1), ("abort", 1)]


def pytest_generate_tests(metafunc):
    metafunc.parametrize(("disturbance", "switched"), TABLE if metafunc.config.getoption("all_rollouts") else SAMPLE)


@pytest.fixture
def pools(app, service_executables, disturbance, switched):
    """The helpers take turns, because the table is too slow to run for each one."""
    app.declare("Consumer", owner="team", subscription={"credentials": [app.name]}, instances=2)
    row, count = TABLE.index((disturbance, switched)), len(service_executables)
    return [Service(app, service_executables[(row + index) % count], name=f"web-{index}") for index in (0, 1)]


def test_a_disturbed_rollout_keeps_serving_and_finishes(app, pools, postgres, disturbance, switched):
    old = app.login()
    with traffic(pools[1:] if disturbance in ("crash", "deployment") else pools) as results:
        rotation = pause_rollout(app, pools, switched)
        disturb(app, pools, rotation, disturbance)
        app.proxy.handle = app.proxy.forward
        if disturbance == "revocation":
            eventually(lambda: not postgres.accepts(old))
        else:
            app.wait_for_stage(rotation, "aborted" if disturbance == "abort" else "settled")
        app.wait_for_acknowledgement(app.last_revision())
        eventually(lambda: {pool.query() for pool in pools} == {app.login()["username"]})
    # A hold or revocation is meant to interrupt the pools that still use the old login.
    interrupted = pools[switched:] if disturbance in ("hold", "revocation") else []
    assert {name for name, user in results if user is None} <= {pool.name for pool in interrupted}


def pause_rollout(app, pools, switched):
    """Lets the first `switched` pools receive a rotation, and keeps the last pool from acknowledging it."""
    waiting = [pool.name for pool in pools[switched:]]
    last = pools[-1].name

    def handle(request):
        instance = request.headers["revolve-instance"]
        if instance == last and request.route.endswith("/acknowledgements"):
            return problem(503, "unavailable")
        return problem(503, "unavailable") if instance in waiting else app.proxy.forward(request)

    def polling_instances():
        return {request.headers["revolve-instance"] for request in app.proxy.requests[start:]}

    # Polls that are already waiting would bypass the handler.
    app.proxy.handle, app.proxy.down = handle, {1, 2, 3}
    start = len(app.proxy.requests)
    eventually(lambda: polling_instances() >= set(waiting))
    app.proxy.down = set()
    rotation = app.start_rotation()
    app.wait_for_stage(rotation, "drain")
    eventually(lambda: all(pool.query() == app.login()["username"] for pool in pools[:switched]))
    return rotation


def disturb(app, pools, rotation, disturbance):
    first = pools[0]
    old_version = {"credential": app.name, "version": 1, "reason": "test"}
    match disturbance:
        case "crash":
            first.process.kill()
            # A pool needs the cluster to start.
            app.proxy.handle = app.proxy.forward
            pools[0] = Service(app, first.executable, name=first.name)
        case "deployment":
            first.process.terminate()
            first.process.wait(TIMEOUT_S)
            pools[0] = Service(app, first.executable, name="web-2")
        case "scale-up":
            pools.append(Service(app, first.executable, name="web-2"))
        case "abort":
            app.cluster.post(f"rotations/{rotation}/abort", reason="test")
        case "hold":
            app.lift(app.cluster.post("revocations", **old_version, reasonCode="hold"))
        case "revocation":
            app.cluster.post("revocations", **old_version, reasonCode="key-compromise")
