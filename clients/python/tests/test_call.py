"""When a call is repeated, and what is said when that does not help."""

from __future__ import annotations

import json

import pytest
from script import NODES, Script, answer

from revolve_client import RevolveError
from revolve_client._calls import Calls
from revolve_client._steps import OUTCOME_UNKNOWN, UNREACHABLE, Answer, Servers

LOST = RevolveError("connection reset", code=OUTCOME_UNKNOWN)
REFUSED = RevolveError("connection refused", code=UNREACHABLE, retryable=True)
ELECTING = answer(503, {"code": "no_leader", "retryable": True})
MADE = answer(200, {"id": "rev-1", "revisions": [7]})


def test_a_revocation_is_repeated_with_the_same_key_until_a_leader_is_there() -> None:
    script = Script(LOST, ELECTING, ELECTING, ELECTING, MADE)
    revocation = script.run(Calls(Servers(NODES)).revoke({"credential": "orders-db"}, None))
    assert revocation.revisions == (7,)
    assert len({request.headers["idempotency-key"] for request in script.requests}) == 1
    assert [request.delay > 0 for request in script.requests] == [False, False, True, False, True]


def test_leaving_ignores_only_a_server_that_does_not_track_instances() -> None:
    script = Script(answer(404, {}), answer(403, {"code": "permission_denied"}))
    script.run(Calls(Servers(NODES)).leave("pod-1"))
    assert (script.requests[0].path, script.requests[0].body) == ("/v1/feed/leave", {"instance": "pod-1"})
    with pytest.raises(RevolveError):
        script.run(Calls(Servers(NODES)).leave("pod-1"))


def test_what_might_take_effect_twice_is_not_repeated() -> None:
    for steps in (Calls(Servers(NODES)).delete("schedules", "orders-db"), Calls(Servers(NODES)).lift("rev-1", "test")):
        with pytest.raises(RevolveError) as raised:
            Script(LOST).run(steps)
        assert (raised.value.code, raised.value.retryable) == (OUTCOME_UNKNOWN, False)


def test_a_lost_change_is_not_forgotten_when_nobody_answers_later() -> None:
    with pytest.raises(RevolveError) as raised:
        Script(LOST, REFUSED).run(Calls(Servers(NODES)).trigger("orders-db"))
    assert raised.value.code == OUTCOME_UNKNOWN
    with pytest.raises(RevolveError) as raised:
        Script(LOST, REFUSED).run(Calls(Servers(NODES)).get("credentials", "orders-db"))
    assert (raised.value.code, raised.value.retryable) == (UNREACHABLE, True)


def test_a_lease_is_ended_under_its_id_and_hides_its_password() -> None:
    login = {
        "id": "lease-7",
        "username": "u",
        "password": "canary",
        "expires": "2026-01-01T00:00:00Z",
        "connection": {},
    }
    script = Script(answer(200, login), LOST, Answer(204, b""))
    lease = script.run(Calls(Servers(NODES)).lease({"target": "pg-main", "role": "readonly", "task": "t", "ttl": None}))
    assert (lease.username, lease.password) == ("u", "canary")
    assert "canary" not in repr(lease)
    script.run(Calls(Servers(NODES)).end_lease(lease.id))
    issued, *ended = [json.loads(json.dumps(request.body)) for request in script.requests]
    assert issued == {"target": "pg-main", "role": "readonly", "task": "t"}
    assert [body["id"] for body in ended] == ["lease-7", "lease-7"]


@pytest.mark.parametrize("header", ["3600", "Fri, 01 Jan 2100 00:00:00 GMT"])
def test_a_retry_after_beyond_the_timeout_is_capped_and_fails_the_call(header: str) -> None:
    with pytest.raises(RevolveError) as raised:
        Script(Answer(429, b"", header)).run(Calls(Servers(NODES)).secret("db"))
    assert raised.value.retry_after == 60


@pytest.mark.parametrize("header", ["soon", "-1", "²", "Sat, 01 Jan 2000 00:00:00 GMT"])
def test_an_invalid_or_past_retry_after_is_ignored(header: str) -> None:
    script = Script(Answer(429, b"", header), MADE)
    script.run(Calls(Servers(NODES)).get("revocations", "rev-1"))
    assert 0 < script.requests[1].delay < 1
