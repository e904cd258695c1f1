"""The pool helpers, when something goes wrong during a rotation."""

import select
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from application import Service
from proxy import Response, problem
from servers import BLOCKED_ORDER, TIMEOUT_S, eventually


def test_a_long_query_does_not_delay_a_revocation(app, service, postgres):
    def is_hold_enforced():
        receipts = app.cluster.get(f"revocations/{hold['id']}")["receipts"]
        return any(receipt["consumer"] == app.name and receipt["enforced"] for receipt in receipts)

    old = app.login()
    with ThreadPoolExecutor() as executor, postgres.blocking_order():
        blocked = executor.submit(service.query, BLOCKED_ORDER)
        eventually(lambda: "advisory" in postgres.sessions(old["username"]))
        app.wait_for_stage(app.start_rotation(), "drain")
        new, rotated = app.login(), app.last_revision()
        eventually(lambda: service.query() == new["username"])
        hold = app.revoke("hold")
        # `enforcedUpTo` cannot show this receipt yet, because it stops before the rotation that is still draining.
        eventually(is_hold_enforced)
        assert service.query() is None
        eventually(lambda: not postgres.sessions(new["username"]), timeout_s=5)
        assert not app.proxy.receipts(rotated)
        assert not blocked.done()
    # Only the new version is on hold.
    assert blocked.result() == old["username"]
    app.wait_for_acknowledgement(hold["revisions"][0])


def test_a_hold_cancels_a_running_query(app, service, postgres):
    """PostgreSQL does not notice a closed socket during a query, which could still commit."""
    user = service.query()
    with ThreadPoolExecutor() as executor, postgres.blocking_order():
        blocked = executor.submit(service.query, BLOCKED_ORDER)
        eventually(lambda: "advisory" in postgres.sessions(user))
        app.wait_for_acknowledgement(app.revoke("hold")["revisions"][0])
        assert blocked.result() is None
        eventually(lambda: "advisory" not in postgres.sessions(user), timeout_s=5)


def test_a_login_that_does_not_work_is_reported_and_not_used(app, service):
    def corrupt_password(request):
        response = app.proxy.forward(request)
        if response and request.route.endswith("/secret"):
            response.document["password"] += "x"
        return response

    user, app.proxy.handle = service.query(), corrupt_password
    rotation = app.start_rotation()
    app.wait_for_stage(rotation, "drain")
    eventually(lambda: app.proxy.receipts(app.last_revision(), "failed"))
    assert service.query() == user
    assert not app.proxy.receipts(app.last_revision())
    app.proxy.handle = app.proxy.forward
    app.wait_for_stage(rotation, "settled")
    assert service.query() == app.login()["username"] != user


@pytest.mark.parametrize("gets_old_login", [True, False])
def test_a_restart_during_a_halt_does_not_end_the_old_login(app, service, postgres, gets_old_login):
    def ignore_start(request):
        del request.headers["revolve-starting-instance"]
        return app.proxy.forward(request)

    old, app.proxy.down = app.login(), {1, 2, 3}
    rotation = app.start_rotation()
    app.wait_for_stage(rotation, "drain")
    new_user, revision = app.login()["username"], app.last_revision()
    postgres.sql(f"ALTER ROLE {new_user} CONNECTION LIMIT 0")
    app.proxy.down = set()
    eventually(lambda: app.proxy.receipts(revision, "failed"))
    service.process.kill()
    service.process.wait()

    # One more report may still arrive from the killed process.
    reports = len(app.proxy.receipts(revision, "failed")) + 1
    app.proxy.handle = app.proxy.forward if gets_old_login else ignore_start
    service = Service(app, service.executable, can_log_in=gets_old_login)
    eventually(lambda: app.proxy.receipts(revision) or len(app.proxy.receipts(revision, "failed")) > reports)
    if gets_old_login:
        assert service.query() == old["username"]
    assert not app.proxy.receipts(revision)
    assert postgres.accepts(old)
    postgres.sql(f"ALTER ROLE {new_user} CONNECTION LIMIT -1")
    app.wait_for_stage(rotation, "settled")
    assert eventually(service.query) == new_user


def test_a_hung_node_costs_a_pool_one_timeout(app, service):
    def hang_at_first_node(request):
        if request.node != hung_node:
            return app.proxy.forward(request)
        started = time.monotonic()
        # The connection becomes readable when the client gives up.
        select.select([request.connection], [], [], TIMEOUT_S)
        waits.append(time.monotonic() - started)
        return None

    user, waits, hung_node = service.query(), [], app.proxy.requests[-1].node
    app.proxy.handle = hang_at_first_node
    app.wait_for_stage(app.start_rotation(), "settled")
    assert service.query() == app.login()["username"] != user
    # A timeout takes 10 seconds.
    assert 0 < sum(waits) < 18, waits


def test_a_pool_catches_up_from_a_snapshot(app, service):
    def refuse_once(_request):
        app.proxy.handle = app.proxy.forward
        return problem(410, "history_gone")

    app.proxy.down = {1, 2, 3}
    rotation = app.start_rotation()
    app.wait_for_stage(rotation, "drain")
    app.proxy.handle, app.proxy.down = refuse_once, set()
    app.wait_for_stage(rotation, "settled")
    assert service.query() == app.login()["username"]


def test_a_login_that_a_restore_has_lost_stays_while_the_cluster_withholds_its_own(app, service):
    def act_as_restored(request):
        if request.route.endswith("/secret"):
            reads.append(request)
            return refusal
        if request.route == "/v1/feed" and not snapshots:
            return problem(410, "history_gone")
        response = app.proxy.forward(request)
        if response and request.route == "/v1/feed/snapshot":
            response.document["versions"] = []
            snapshots.append(request)
        return response

    user, reads, snapshots, refusal = service.query(), [], [], problem(503, "key_unavailable")
    requests, app.proxy.down = len(app.proxy.requests), {1, 2, 3}
    eventually(lambda: len(app.proxy.requests) > requests)
    app.proxy.handle, app.proxy.down = act_as_restored, set()
    eventually(lambda: snapshots)
    reads.clear()
    eventually(lambda: len(reads) > 1)
    assert service.query() == user

    # Without a problem document, the response is a proxy's and says nothing about the login.
    refusal = Response(404)
    reads.clear()
    eventually(lambda: len(reads) > 1)
    assert service.query() == user

    refusal = problem(403, "permission_denied")
    eventually(lambda: service.query() is None)
    app.proxy.handle = app.proxy.forward
    assert eventually(service.query) == user


def test_events_about_another_credential_are_not_acknowledged(app, service):
    other = f"{app.name}-other"
    login = {"strategy": "overlapping", "usernames": [other], "adoptPassword": {"env": "SECRET"}}
    app.cluster.declare("Credential", other, secret=3 * other, identity=app.name, target="partner", **login)
    app.declare("Consumer", owner="team", subscription={"credentials": [app.name, other]})
    app.wait_for_acknowledgement(app.create_two_events()[-1]["revision"])
    hold = app.cluster.post("revocations", credential=other, version=1, reasonCode="hold", reason="test")
    app.wait_for_stage(app.start_rotation(), "settled")
    assert not app.proxy.receipts(hold["revisions"][0])
    assert service.query() == app.login()["username"]

    # The snapshot that a pool reads at startup spans the hold.
    service.process.kill()
    Service(app, service.executable)
    app.wait_for_stage(app.start_rotation(), "settled")
    assert app.consumer_status()["enforcedUpTo"] < hold["revisions"][0]


def test_a_pool_keeps_its_token_valid(app, service):
    def expiry():
        return next(token["expires"] for token in app.cluster.get("tokens")["items"] if token["name"] == name)

    name = app.issue_token(role="consumer", consumer=app.name, ttl="30s")
    original = expiry()
    eventually(lambda: expiry() > original)
    assert service.query() == app.login()["username"]
