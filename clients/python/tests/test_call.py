"""When a call is retried, and which error is raised if the retries fail."""

import json

import pytest
from script import NODES, Script, json_response

from revolve_client import RevolveError
from revolve_client._calls import Calls
from revolve_client._steps import OUTCOME_UNKNOWN, UNREACHABLE, Response, Servers

CONNECTION_LOST = RevolveError("connection reset", code=OUTCOME_UNKNOWN)
REFUSED = RevolveError("connection refused", code=UNREACHABLE, retryable=True)
ELECTING = json_response(503, {"code": "no_leader", "retryable": True})
CREATED = json_response(200, {"id": "rev-1", "revisions": [7]})


def test_a_revocation_is_retried_with_the_same_key_until_a_leader_is_elected() -> None:
    script = Script(CONNECTION_LOST, ELECTING, ELECTING, ELECTING, CREATED)
    revocation = script.run(Calls(Servers(NODES)).revoke({"credential": "orders-db"}, None))
    assert revocation.revisions == (7,)
    assert len({request.headers["idempotency-key"] for request in script.requests}) == 1
    assert [request.delay > 0 for request in script.requests] == [False, False, True, False, True]


def test_leaving_ignores_only_a_server_that_does_not_track_instances() -> None:
    script = Script(json_response(404, {}), json_response(403, {"code": "permission_denied"}))
    script.run(Calls(Servers(NODES)).leave("pod-1"))
    assert (script.requests[0].path, script.requests[0].body) == ("/v1/feed/leave", {"instance": "pod-1"})
    with pytest.raises(RevolveError):
        script.run(Calls(Servers(NODES)).leave("pod-1"))


def test_a_non_idempotent_call_is_not_retried() -> None:
    for steps in (Calls(Servers(NODES)).delete("schedules", "orders-db"), Calls(Servers(NODES)).lift("rev-1", "test")):
        with pytest.raises(RevolveError) as raised:
            Script(CONNECTION_LOST).run(steps)
        assert (raised.value.code, raised.value.retryable) == (OUTCOME_UNKNOWN, False)


def test_an_unknown_outcome_is_reported_even_if_later_attempts_cannot_connect() -> None:
    with pytest.raises(RevolveError) as raised:
        Script(CONNECTION_LOST, REFUSED).run(Calls(Servers(NODES)).trigger("orders-db"))
    assert raised.value.code == OUTCOME_UNKNOWN
    with pytest.raises(RevolveError) as raised:
        Script(CONNECTION_LOST, REFUSED).run(Calls(Servers(NODES)).get("credentials", "orders-db"))
    assert (raised.value.code, raised.value.retryable) == (UNREACHABLE, True)


def test_a_lease_is_revoked_by_id_and_hides_its_password() -> None:
    login = {
        "id": "lease-7",
        "username": "u",
        "password": "canary",
        "expires": "2026-01-01T00:00:00Z",
        "connection": {},
    }
    script = Script(json_response(200, login), CONNECTION_LOST, Response(204, b""))
    lease = script.run(Calls(Servers(NODES)).lease({"target": "pg-main", "role": "readonly", "task": "t", "ttl": None}))
    assert (lease.username, lease.password) == ("u", "canary")
    assert "canary" not in repr(lease)
    script.run(Calls(Servers(NODES)).revoke_lease(lease.id))
    issued, *revoked = [json.loads(json.dumps(request.body)) for request in script.requests]
    assert issued == {"target": "pg-main", "role": "readonly", "task": "t"}
    assert [body["id"] for body in revoked] == ["lease-7", "lease-7"]


@pytest.mark.parametrize("header", ["3600", "Fri, 01 Jan 2100 00:00:00 GMT"])
def test_a_retry_after_beyond_the_timeout_is_capped_and_fails_the_call(header: str) -> None:
    with pytest.raises(RevolveError) as raised:
        Script(Response(429, b"", header)).run(Calls(Servers(NODES)).secret("db"))
    assert raised.value.retry_after == 60


@pytest.mark.parametrize("header", ["soon", "-1", "²", "Sat, 01 Jan 2000 00:00:00 GMT"])
def test_an_invalid_or_past_retry_after_is_ignored(header: str) -> None:
    script = Script(Response(429, b"", header), CREATED)
    script.run(Calls(Servers(NODES)).get("revocations", "rev-1"))
    assert 0 < script.requests[1].delay < 1
