"""How a subscription handles responses that a healthy cluster does not send."""

import json
from collections.abc import Sequence
from typing import Any

import pytest
from script import NODES, Script, json_response

from revolve_client import Event, FilePlace, FollowOptions, RevolveError, Snapshot
from revolve_client._feed import Feed
from revolve_client._steps import TLS, UNREACHABLE, Response, Servers


def page(*revisions: tuple[int, int], up_to: int, second: int = 0, **more: str) -> Response:
    """Build a feed response from pairs of previous revision and revision."""
    events = [
        {"previousRevision": previous, "revision": revision, "at": "2026-01-01T00:00:00Z", "kind": "credential-rotated"}
        for previous, revision in revisions
    ]
    return json_response(200, {"events": events, "upTo": up_to, "at": f"2026-01-01T00:00:{second:02}.000Z", **more})


def revisions(script: Script, feed: Feed, count: int) -> Sequence[int]:
    seen = []
    for _ in range(count):
        update = script.run(feed.next())
        assert update is not None
        seen.append(update.revision)
        script.run(feed.enforced())
    return seen


def test_a_gap_is_retried_on_another_server_and_never_skipped() -> None:
    missing, complete = page((4, 5), up_to=5), page((0, 4), (4, 5), up_to=5)
    script = Script(missing, complete)
    assert revisions(script, Feed(Servers(NODES), {}), 2) == [4, 5]
    assert [request.server for request in script.requests[:2]] == NODES


def test_a_persistent_gap_is_an_error() -> None:
    script = Script(page((4, 5), up_to=5), page((4, 5), up_to=5))
    with pytest.raises(RevolveError, match="event 5 follows 4, but the last revision received is 0") as raised:
        script.run(Feed(Servers(NODES), {}).next())
    assert raised.value.code == "gap"


def test_a_snapshot_replaces_lost_history_and_acknowledges_all_of_it() -> None:
    row = {"credential": "orders-db", "version": 2, "state": "active"}
    script = Script(
        json_response(410, {"code": "history_gone", "snapshot": "/v1/feed/snapshot"}),
        json_response(200, {"revision": 9, "versions": [row]}),
        json_response(200, {"enforcedUpTo": 9}),
        page((9, 10), up_to=10),
    )
    feed = Feed(Servers(NODES), {})
    snapshot = script.run(feed.next())
    assert isinstance(snapshot, Snapshot)
    assert snapshot.valid == {("orders-db", 2)}
    script.run(feed.enforced())
    assert isinstance(script.run(feed.next()), Event)
    instance = script.requests[0].headers["revolve-instance"]
    assert script.requests[2].body == {"stage": "enforced", "ranges": [{"first": 1, "last": 9}], "instance": instance}
    assert script.requests[3].query["after"] == "9"


def test_a_changed_subscription_yields_a_snapshot() -> None:
    script = Script(
        page(up_to=3, subscription="one"),
        page(up_to=3, second=1, subscription="two"),
        json_response(200, {"revision": 3, "versions": [], "subscription": "two"}),
    )
    assert isinstance(script.run(Feed(Servers(NODES), {}).next()), Snapshot)


def test_the_feed_fails_over_from_a_partitioned_server() -> None:
    script = Script(*[page(up_to=3)] * 4, page((3, 4), up_to=4, second=1))
    assert script.run(Feed(Servers(NODES), {}).next()) is not None
    assert [request.server for request in script.requests] == [NODES[0]] * 4 + [NODES[1]]


@pytest.mark.parametrize(
    "failure",
    [
        RevolveError("refused", code=UNREACHABLE, retryable=True),
        json_response(503, {"code": "no_leader", "retryable": True}),
        Response(502, b"<html>bad gateway</html>"),
        Response(200, b"<html>maintenance</html>"),
    ],
)
def test_a_transient_error_is_retried_on_another_server_with_backoff(failure: Response | RevolveError) -> None:
    script = Script(*[failure] * 5, page((0, 1), up_to=1))
    assert script.run(Feed(Servers(NODES), {}).next()) is not None
    assert [request.server for request in script.requests] == NODES * 3
    delays = [request.delay for request in script.requests]
    assert delays[0] == 0
    assert delays[1] < delays[3] < delays[5]


def test_a_permanent_error_stops_the_subscription() -> None:
    refusal = {"code": "unauthenticated", "detail": "the token has expired", "remedy": "request a new one"}
    script = Script(json_response(401, refusal))
    with pytest.raises(RevolveError, match=r"the token has expired \[unauthenticated\]; next: request a new one"):
        script.run(Feed(Servers(NODES), {}).next())


def test_certificates_are_reloaded_before_the_subscription_fails() -> None:
    script = Script(*[RevolveError("expired", code=TLS)] * 3)
    with pytest.raises(RevolveError, match="expired"):
        script.run(Feed(Servers(NODES), {}).next())
    assert len(script.requests) == 3


@pytest.mark.parametrize(
    ("options", "name"), [({}, "pod-1"), ({"until_caught_up": True}, None), ({"observe": "*"}, None)]
)
def test_only_an_instance_that_keeps_acknowledging_polls_under_its_name(
    options: FollowOptions, name: str | None
) -> None:
    script = Script(page((0, 3), up_to=3))
    script.run(Feed(Servers(NODES), {**options, "instance": "pod-1"}).next())
    assert script.requests[0].headers.get("revolve-instance") == name


def test_the_position_is_saved_after_each_handled_event(tmp_path: Any) -> None:
    options: FollowOptions = {"place": FilePlace(tmp_path / "place.json"), "instance": "pod-1"}
    script = Script(page((0, 3), (3, 5), (5, 6), up_to=8))
    feed = Feed(Servers(NODES), options)
    script.run(feed.open())
    assert revisions(script, feed, 2) == [3, 5]

    # Simulate a restart before the events were acknowledged.
    script = Script(json_response(200, {}), page((5, 6), up_to=8), json_response(200, {}), page(up_to=8, second=1))
    feed = Feed(Servers(NODES), {**options, "until_caught_up": True})
    script.run(feed.open())
    assert revisions(script, feed, 1) == [6]
    assert script.run(feed.next()) is None
    receipts = [request.body for request in script.requests if request.method == "POST"]
    assert receipts == [
        {"stage": "enforced", "ranges": [{"first": first, "last": last}], "instance": "pod-1"}
        for first, last in ((3, 5), (6, 6))
    ]
    assert json.loads((tmp_path / "place.json").read_text()) == {"revision": 8}


@pytest.mark.parametrize("pause", [0, 300])
def test_receipts_are_repeated_after_a_restart_and_after_a_long_pause(
    tmp_path: Any, monkeypatch: pytest.MonkeyPatch, pause: int
) -> None:
    (tmp_path / "place.json").write_text('{"revision": 8}')
    feed = Feed(Servers(NODES), {"place": FilePlace(tmp_path / "place.json")})
    snapshot = json_response(200, {"revision": 9, "versions": []})
    script = Script(*[page(up_to=8), snapshot, json_response(200, {})] * 2)
    script.run(feed.open())
    for now in (1_000, 1_000 + pause):
        monkeypatch.setattr("time.time", lambda now=now: now)
        script.run(feed.poll())
        script.run(feed.acknowledge())
    instance = script.requests[0].headers["revolve-instance"]
    receipt = {"stage": "enforced", "ranges": [{"first": 1, "last": 8}], "instance": instance}
    assert [request.body for request in script.requests if request.method == "POST"] == [receipt] * (2 if pause else 1)


def test_a_corrupt_position_is_an_error_instead_of_a_reset(tmp_path: Any) -> None:
    (tmp_path / "place.json").write_text("")
    feed = Feed(Servers(NODES), {"place": FilePlace(tmp_path / "place.json")})
    with pytest.raises(RevolveError, match="remove it to start again"):
        Script().run(feed.open())


def test_another_consumers_feed_is_read_without_acknowledging() -> None:
    script = Script(page((0, 1), up_to=1))
    assert revisions(script, Feed(Servers(NODES), {"observe": "orders-api"}), 1) == [1]
    assert [request.query.get("consumer") for request in script.requests] == ["orders-api"]


def test_only_a_reader_that_may_acknowledge_without_a_name_counts_as_an_unnamed_replica() -> None:
    cases: list[tuple[FollowOptions, bool, bool]] = [
        ({}, False, True),
        ({"instance": "web-1"}, False, True),
        ({"instance": "web-1", "max_events": 1}, True, True),
        ({"max_events": 1}, True, False),
        ({}, True, False),
    ]
    for options, acknowledges, is_marked in cases:
        script = Script(page((0, 1), up_to=1))
        script.run(Feed(Servers(NODES), options, acknowledges=acknowledges).next())
        assert ("revolve-untracked" in script.requests[0].headers) == is_marked
