"""The pool helpers, in each language's example services."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from application import Service
from servers import BLOCKED_ORDER, TIMEOUT_S, eventually


def test_a_rotation_is_acknowledged_only_after_draining(app, service, postgres):
    old_user = service.query()
    with ThreadPoolExecutor() as executor, postgres.blocking_order():
        blocked = executor.submit(service.query, BLOCKED_ORDER)
        eventually(lambda: "advisory" in postgres.sessions(old_user))
        assert service.query() == old_user
        expect_no_session_at_acknowledgement(app, postgres, old_user)
        rotation = app.start_rotation()
        app.wait_for_stage(rotation, "drain")
        new_user = app.login()["username"]
        eventually(lambda: service.query() == new_user)
        with traffic([service]) as results:
            eventually(lambda: len(results) >= 80)
        assert set(results) == {(service.name, new_user)}
        assert not app.proxy.receipts(app.last_revision())
    assert blocked.result() == old_user
    app.wait_for_stage(rotation, "settled")

    # An idle pool has no request that would make it replace its connections.
    expect_no_session_at_acknowledgement(app, postgres, new_user)
    app.wait_for_stage(app.start_rotation(), "settled")
    assert service.query() == app.login()["username"]


def test_the_last_login_is_used_while_the_cluster_is_away(app, service, postgres):
    user = service.query()
    app.proxy.down, attempts = {1, 2, 3}, len(app.proxy.requests)
    rotation = app.start_rotation()
    app.wait_for_stage(rotation, "drain")
    eventually(lambda: {request.node for request in app.proxy.requests[attempts:]} == {1, 2, 3})
    assert service.query() == user
    postgres.sql("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s", [user])
    assert eventually(service.query) == user
    app.proxy.down = set()
    app.wait_for_stage(rotation, "settled")
    assert service.query() == app.login()["username"] != user


def test_a_hold_closes_the_pool_until_it_is_lifted(app, service, postgres):
    """PostgreSQL still accepts a login that is on hold, so only the client can have closed the connections."""
    user = service.query()
    hold = app.revoke("hold")
    app.wait_for_acknowledgement(hold["revisions"][0])
    eventually(lambda: not postgres.sessions(user), timeout_s=5)
    assert service.query() is None
    app.lift(hold)
    app.wait_for_acknowledgement(app.last_revision())
    assert eventually(service.query) == user


def test_an_aborted_rotation_returns_to_the_old_login(app, service):
    # The rotation waits for a second instance, which never starts.
    app.declare("Consumer", owner="team", subscription={"credentials": [app.name]}, instances=2)
    user = service.query()
    with traffic([service]) as results:
        rotation = app.start_rotation()
        app.wait_for_stage(rotation, "drain")
        eventually(lambda: app.proxy.receipts(app.last_revision()))
        assert service.query() == app.login()["username"] != user
        app.cluster.post(f"rotations/{rotation}/abort", reason="test")
        eventually(lambda: service.query() == user)
        app.declare("Consumer", owner="team", subscription={"credentials": [app.name]})
        app.wait_for_stage(rotation, "aborted")
    assert (service.name, None) not in results
    assert service.query() == user


def test_traffic_survives_ten_rotations_and_a_leader_change_until_a_revocation(app, service_executables, postgres):
    """All services run together, as instances of one consumer."""
    cluster, leader = app.cluster, app.cluster.leader()
    # The services connect directly, and first to the node that will be killed.
    nodes = sorted(cluster.ports, key=lambda node: node != leader)
    app.addresses = {node: f"http://127.0.0.1:{cluster.ports[node]}" for node in nodes}
    services = [Service(app, executable) for executable in service_executables]
    with traffic(services) as results:
        for number in range(10):
            rotation = app.start_rotation()
            if number == 4:
                app.wait_for_stage(rotation, "drain")
                replace_leader(cluster)
            app.wait_for_stage(rotation, "settled")
            login = app.login()
            assert [service.name for service in services if service.query() != login["username"]] == []
    assert Counter(name for name, user in results if user is None) == {}
    assert min(Counter(name for name, _ in results).values()) >= 100
    print(f"{len(results)} queries, none failed")

    with traffic(services):
        revocation = app.revoke("key-compromise")
        eventually(lambda: cluster.get(f"revocations/{revocation['id']}")["acked"])
        eventually(lambda: app.last_revision() > revocation["revisions"][-1])
        app.wait_for_acknowledgement(app.last_revision())
        eventually(lambda: not postgres.accepts(login))
        eventually(lambda: {service.query() for service in services} == {app.login()["username"]})

    for service in services:
        service.process.terminate()
        service.process.wait(TIMEOUT_S)
        assert service.name not in app.running_instances()


def replace_leader(cluster):
    leader = cluster.leader()
    cluster.kill(leader)
    eventually(lambda: cluster.leader() != leader)
    cluster.start(leader)


def expect_no_session_at_acknowledgement(app, postgres, user):
    """Checks before the cluster receives the acknowledgement, after which it would close the sessions itself."""
    revision = app.cluster.get(f"feed/snapshot?consumer={app.name}")["revision"] + 1

    def handle(request):
        if request.acknowledges(revision):
            # PostgreSQL lists a session for a moment after the client has closed it.
            eventually(lambda: not postgres.sessions(user), timeout_s=3)
        return app.proxy.forward(request)

    app.proxy.handle = handle


@contextmanager
def traffic(services):
    """Queries each service from two threads, and yields a growing list of (service, user or None)."""
    results, stopped = [], threading.Event()

    def send_queries(service):
        while not stopped.wait(0.05):
            results.append((service.name, service.query()))

    with ThreadPoolExecutor(2 * len(services)) as executor:
        senders = executor.map(send_queries, 2 * services)
        try:
            yield results
        finally:
            stopped.set()
        list(senders)
