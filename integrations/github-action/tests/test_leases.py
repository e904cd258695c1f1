import json
import signal
import time
from urllib.parse import quote

import pytest

from github import action, guide_yaml, workflow
from proxy import Response, problem
from servers import eventually

LEASE = "pg-main/readonly"
TAKE_LEASE = action(lease=LEASE, env="DATABASE_URL=url")
QUERY = {"run": 'psql "$DATABASE_URL" -c "TABLE orders"'}
COMMANDS = "text\n::set-output name=injected::yes\r\n##[set-output name=injected;]yes\nEOF\nINJECTED=yes"
NOTHING_INJECTED = {"run": 'test -z "$INJECTED$OUTPUT"', "env": {"OUTPUT": "${{ steps.db.outputs.injected }}"}}


@pytest.fixture
def assert_ended(cluster, postgres, proxy):
    def check(count=1):
        assert len(proxy.leases) == count
        eventually(lambda: not cluster.get("leases?open=true")["items"])
        assert not any(postgres.accepts(lease) for lease in proxy.leases.values())

    return check


def intercept(proxy, route, handle):
    proxy.handle = lambda request: (handle if request.route == route else proxy.forward)(request)


def test_the_guides_workflow_queries_the_database_and_ends_its_lease(repository, assert_ended):
    assert "(1 row)" in repository.run(guide_yaml("github-actions", "name: report"))
    repository.lint()
    assert_ended()


def test_a_failed_job_ends_all_leases_at_the_original_address(repository, assert_ended):
    query = QUERY | {"env": {"DATABASE_URL": "${{ steps.db.outputs.url }}"}}
    fail = {"run": 'echo "$DATABASE_URL"; echo REVOLVE_ADDR=changed >> "$GITHUB_ENV"; exit 1'}
    log = repository.run(workflow(action(lease=LEASE) | {"id": "db"}, query, TAKE_LEASE, fail), succeeds=False)
    assert ":***@127.0.0.1" in log
    assert_ended(2)


def test_a_cancelled_job_ends_its_lease(repository, assert_ended):
    with repository.start(workflow(TAKE_LEASE, {"run": 'touch "$RESULTS/running"; exec sleep 120'})) as act:
        eventually((repository.home / "running").exists)
        act.send_signal(signal.SIGINT)
        act.wait(timeout=60)
    assert_ended()


def test_other_leases_of_a_named_task_stay_active(repository, cluster):
    other = cluster.post("leases", identity="nightly-report", target="pg-main", role="readonly", task="shared")
    repository.run(workflow(action(lease=LEASE, task="shared", step="load", identity="nightly-report")))
    active = [lease["id"] for lease in cluster.get("leases")["items"] if lease["state"] == "active"]
    cluster.post("leases/end", task="shared", reason="done")
    assert active == [other["id"]]


def test_a_lost_response_and_a_dead_leader_yield_one_lease(repository, cluster, proxy, assert_ended):
    leader = cluster.leader()

    def lose_response(request):
        proxy.forward(request)
        cluster.kill(leader)
        proxy.handle = proxy.forward

    intercept(proxy, "/v1/leases", lose_response)
    try:
        repository.run(workflow(TAKE_LEASE, QUERY))
    finally:
        cluster.start(leader)
    assert_ended()


def test_a_lease_whose_id_never_arrived_is_ended(repository, proxy, assert_ended):
    intercept(proxy, "/v1/leases", lambda request: proxy.forward(request) and None)
    repository.run(workflow(TAKE_LEASE), succeeds=False)
    assert_ended()


@pytest.mark.parametrize(("status", "nodes"), [(429, [1, 1]), (503, [1, 2, 3, 1])])
def test_retry_after_is_honoured(repository, proxy, status, nodes):
    attempts = []

    def throttle(request):
        attempts.append((request.node, time.monotonic()))
        if len(attempts) < len(nodes):
            return problem(status, "busy", {"retry-after": "2"})
        proxy.handle = proxy.forward
        return proxy.forward(request)

    proxy.handle = throttle
    repository.run(workflow(TAKE_LEASE))
    assert [node for node, _ in attempts] == nodes
    assert attempts[-1][1] - attempts[-2][1] > 1.9


def test_a_lease_that_cannot_be_ended_fails_the_job_with_the_remedy(repository, cluster, proxy):
    intercept(proxy, "/v1/leases/end", lambda _: None)
    log = repository.run(workflow(TAKE_LEASE), succeeds=False)
    [lease] = proxy.leases
    cluster.cli("lease", "end", lease)
    assert f"`revolve lease end {lease}`" in log


def test_every_encoding_of_a_multiline_password_is_masked_and_exported_intact(repository, proxy):
    password = 'first"swordfish/é\n  second\\swordfish $& {{host}}\n::warning::swordfish!'
    proxy.secrets.add("swordfish")

    def replace_password(request):
        response = proxy.forward(request)
        response.document |= {"password": password, "expires": COMMANDS, "injected": "yes"}
        return response

    intercept(proxy, "/v1/leases", replace_password)
    env = "RAW=password\nENCODED={{password|url}}\nQUOTED={{ password | json }}\nURL=url\nJDBC=jdbc_url\nEND=expires"
    show = {"run": 'printenv RAW ENCODED QUOTED URL JDBC | tee "$RESULTS/values"'}
    repository.run(workflow(action(lease=LEASE, env=env) | {"id": "db"}, show, NOTHING_INJECTED))
    expected = [password, quote(password, safe=""), json.dumps(password, ensure_ascii=False)]
    assert (repository.home / "values").read_text().startswith("\n".join(expected))


def test_an_error_from_the_server_is_not_a_workflow_command(repository, proxy):
    proxy.handle = lambda _: Response(400, {"error_description": COMMANDS})
    log = repository.run(workflow(TAKE_LEASE | {"id": "db", "continue-on-error": True}, NOTHING_INJECTED))
    assert "failed to sign in" in log


def test_a_redirect_is_not_followed(repository, proxy):
    proxy.handle = lambda _: Response(307, headers={"location": "/elsewhere"})
    assert "status 307" in repository.run(workflow(TAKE_LEASE), succeeds=False)
    assert len(proxy.requests) == 1


@pytest.mark.parametrize(
    ("event", "inputs", "message"),
    [
        ("schedule", {"audience": "other"}, "failed to sign in"),
        ("pull_request", {"identity": "nightly-report"}, "failed to sign in"),
        ("workflow_dispatch", {}, "no identity matches its issuer and claims"),
        ("schedule", {"ttl": "2h"}, "lease_too_long"),
    ],
)
def test_a_refusal_fails_only_the_main_step(repository, assert_ended, event, inputs, message):
    log = repository.run(workflow(action(lease=LEASE, **inputs)), event, succeeds=False)
    assert message in log
    assert log.count("::error::") == 1
    assert_ended(0)
