"""What a subscription makes of answers that a healthy cluster does not give."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest
from script import NODES, Script, answer

from revolve_client import Event, FilePlace, FollowOptions, RevolveError, Snapshot
from revolve_client._feed import Feed
from revolve_client._steps import TLS, UNREACHABLE, Answer, Servers


def page(*revisions: tuple[int, int], up_to: int, second: int = 0, **more: str) -> Answer:
    """Return events as pairs of previous revision and revision."""
    events = [
        {"previousRevision": previous, "revision": revision, "at": "2026-01-01T00:00:00Z", "kind": "credential-rotated"}
        for previous, revision in revisions
    ]
    return answer(200, {"events": events, "upTo": up_to, "at": f"2026-01-01T00:00:{second:02}.000Z", **more})


def revisions(script: Script, feed: Feed, count: int) -> Sequence[int]:
    seen = []
    for _ in range(count):
        update = script.run(feed.next())
        assert update is not None
        seen.append(update.revision)
        script.run(feed.enforced())
    return seen


def test_a_gap_is_asked_for_again_at_another_server_and_never_skipped() -> None:
    missing, whole = page((4, 5), up_to=5), page((0, 4), (4, 5), up_to=5)
    script = Script(missing, whole)
    assert revisions(script, Feed(Servers(NODES), {}), 2) == [4, 5]
    assert [request.server for request in script.requests[:2]] == NODES


def test_a_gap_that_stays_is_an_error() -> None:
    script = Script(page((4, 5), up_to=5), page((4, 5), up_to=5))
    with pytest.raises(RevolveError, match="event 5 follows 4, but only 0 is held") as raised:
        script.run(Feed(Servers(NODES), {}).next())
    assert raised.value.code == "gap"


def test_after_lost_history_a_snapshot_is_handed_out_and_acknowledged_as_a_whole() -> None:
    row = {"credential": "orders-db", "version": 2, "state": "active"}
    script = Script(
        answer(410, {"code": "history_gone", "snapshot": "/v1/feed/snapshot"}),
        answer(200, {"revision": 9, "versions": [row]}),
        answer(200, {"enforcedUpTo": 9}),
        page((9, 10), up_to=10),
    )
    feed = Feed(Servers(NODES), {})
    snapshot = script.run(feed.next())
    assert isinstance(snapshot, Snapshot)
    assert snapshot.valid == {("orders-db", 2)}
    script.run(feed.enforced())
    assert isinstance(script.run(feed.next()), Event)
    assert script.requests[2].body == {"stage": "enforced", "ranges": [{"first": 1, "last": 9}]}
    assert script.requests[3].query["after"] == "9"


def test_a_changed_subscription_is_told_by_a_snapshot() -> None:
    script = Script(
        page(up_to=3, subscription="one"),
        page(up_to=3, second=1, subscription="two"),
        answer(200, {"revision": 3, "versions": [], "subscription": "two"}),
    )
    assert isinstance(script.run(Feed(Servers(NODES), {}).next()), Snapshot)


def test_a_server_that_is_cut_off_from_the_others_is_left() -> None:
    script = Script(*[page(up_to=3)] * 4, page((3, 4), up_to=4, second=1))
    assert script.run(Feed(Servers(NODES), {}).next()) is not None
    assert [request.server for request in script.requests] == [NODES[0]] * 4 + [NODES[1]]


@pytest.mark.parametrize(
    "failure",
    [
        RevolveError("refused", code=UNREACHABLE, retryable=True),
        answer(503, {"code": "no_leader", "retryable": True}),
        Answer(502, b"<html>bad gateway</html>"),
        Answer(200, b"<html>maintenance</html>"),
    ],
)
def test_what_may_pass_is_tried_again_elsewhere_after_a_growing_wait(failure: Answer | RevolveError) -> None:
    script = Script(*[failure] * 5, page((0, 1), up_to=1))
    assert script.run(Feed(Servers(NODES), {}).next()) is not None
    assert [request.server for request in script.requests] == NODES * 3
    delays = [request.delay for request in script.requests]
    assert delays[0] == 0
    assert delays[1] < delays[3] < delays[5]


def test_what_does_not_pass_ends_the_subscription() -> None:
    refusal = {"code": "unauthenticated", "detail": "the token has expired", "remedy": "ask for a new one"}
    script = Script(answer(401, refusal))
    with pytest.raises(RevolveError, match=r"the token has expired \[unauthenticated\]; next: ask for a new one"):
        script.run(Feed(Servers(NODES), {}).next())


def test_certificates_are_read_again_before_the_subscription_ends() -> None:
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


def test_the_place_is_saved_behind_what_was_handled(tmp_path: Any) -> None:
    options: FollowOptions = {"place": FilePlace(tmp_path / "place.json"), "instance": "pod-1"}
    script = Script(page((0, 3), (3, 5), (5, 6), up_to=8))
    feed = Feed(Servers(NODES), options)
    script.run(feed.open())
    assert revisions(script, feed, 2) == [3, 5]

    # The program has ended before it could acknowledge them.
    script = Script(answer(200, {}), page((5, 6), up_to=8), answer(200, {}), page(up_to=8, second=1))
    feed = Feed(Servers(NODES), {**options, "until_caught_up": True})
    script.run(feed.open())
    assert revisions(script, feed, 1) == [6]
    assert script.run(feed.next()) is None
    told = [request.body for request in script.requests if request.method == "POST"]
    assert told == [
        {"stage": "enforced", "ranges": [{"first": first, "last": last}], "instance": "pod-1"}
        for first, last in ((3, 5), (6, 6))
    ]
    assert json.loads((tmp_path / "place.json").read_text()) == {"revision": 8}


def test_a_damaged_place_is_an_error_and_no_new_beginning(tmp_path: Any) -> None:
    (tmp_path / "place.json").write_text("")
    feed = Feed(Servers(NODES), {"place": FilePlace(tmp_path / "place.json")})
    with pytest.raises(RevolveError, match="remove it to begin anew"):
        Script().run(feed.open())


def test_someone_elses_feed_is_read_without_acknowledging() -> None:
    script = Script(page((0, 1), up_to=1))
    assert revisions(script, Feed(Servers(NODES), {"observe": "orders-api"}), 1) == [1]
    assert [request.query.get("consumer") for request in script.requests] == ["orders-api"]
