"""Following the feed."""

from application import Driver
from proxy import Response, problem
from servers import eventually


def test_an_event_is_acknowledged_only_after_the_handler_succeeds(app, driver):
    first, second = app.create_two_events()
    driver.follow()
    assert driver.receive() == first
    assert driver.call("reject") == first
    assert not app.proxy.receipts(first["revision"])
    assert "rejected by the scenario" in app.proxy.receipts(first["revision"], "failed")[0]["detail"]
    driver.send("accept")
    driver.accept([second])
    assert app.proxy.receipts(first["revision"])[0]["instance"] == "driver"


def test_the_feed_resumes_at_another_node_and_after_a_crash(app, driver):
    driver.follow()
    for node in (1, 3):
        app.proxy.down = {1, 2, 3} - {node}
        driver.accept(app.create_two_events())
    unfinished = app.create_two_events()
    assert driver.receive() == unfinished[0]
    driver.process.kill()
    successor = Driver(app, driver.executable)
    successor.follow()
    successor.accept(unfinished)


def test_a_follower_that_resumes_repeats_its_acknowledgements(app, driver):
    updates = app.create_two_events()
    driver.follow()
    driver.accept(updates)
    driver.process.kill()
    sent = len(app.proxy.receipts(1))
    successor = Driver(app, driver.executable)
    successor.follow()
    eventually(lambda: len(app.proxy.receipts(1)) > sent)
    successor.accept(app.create_two_events())


def test_a_lost_acknowledgement_is_sent_again(app, driver):
    updates = app.create_two_events()

    def drop_one_acknowledgement(request):
        if not request.acknowledges(updates[-1]["revision"]):
            return app.proxy.forward(request)
        app.proxy.handle = app.proxy.forward
        return None

    app.proxy.handle = drop_one_acknowledgement
    driver.follow()
    driver.accept(updates)


def test_the_feed_survives_the_error_pages_of_a_proxy(app, driver):
    updates = app.create_two_events()
    statuses = {"/v1/feed": [302, 404], "/v1/feed/acknowledgements": [403]}

    def respond_with_each_status_once(request):
        remaining = statuses.get(request.route)
        return Response(remaining.pop()) if remaining else app.proxy.forward(request)

    app.proxy.handle = respond_with_each_status_once
    driver.follow()
    driver.accept(updates)


def test_a_gap_at_one_node_is_filled_from_another(app, driver):
    updates = app.create_two_events()
    hide_event(app.proxy, updates[0], at=lambda node: node == app.proxy.requests[0].node)
    driver.follow()
    driver.accept(updates)


def test_a_gap_at_every_node_is_an_error(app, driver):
    first, _ = app.create_two_events()
    hide_event(app.proxy, first, at=lambda _node: True)
    driver.follow()
    assert driver.receive() == {"error": "gap"}
    assert not app.proxy.receipts(first["revision"])


def test_a_snapshot_replaces_events_that_are_gone(app, driver):
    _, last = app.create_two_events()

    def refuse_until_snapshot(request):
        if request.route == "/v1/feed":
            return problem(410, "history_gone")
        app.proxy.handle = app.proxy.forward
        return app.proxy.forward(request)

    app.proxy.handle = refuse_until_snapshot
    driver.follow()
    driver.accept([{"kind": "snapshot", "revision": last["revision"]}])
    driver.accept(app.create_two_events())


def hide_event(proxy, update, at):
    def handle(request):
        response = proxy.forward(request)
        if response and request.route == "/v1/feed" and at(request.node):
            events = response.document["events"]
            events[:] = [event for event in events if event["revision"] != update["revision"]]
        return response

    proxy.handle = handle
