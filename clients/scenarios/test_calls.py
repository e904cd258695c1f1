"""Reading, failover, leases and webhooks."""

import base64
import hmac
import os
import queue
import time

import httpx
import pytest

from proxy import Response, problem, serve
from servers import TIMEOUT_S, eventually

REFUSED = {"error": "webhook_refused"}


def test_read_returns_the_login_and_rereads_the_token(app, driver):
    login = {name: value for name, value in app.login().items() if name in ("username", "password", "version")}
    assert driver.read() == login
    assert app.logs[0].read_text(), "the driver must log the secret in its default formats"
    app.token_file.write_text("invalid")
    assert driver.read() == {"error": "unauthenticated"}
    app.issue_token(role="consumer", consumer=app.name)
    token = app.token_file.read_text().strip()
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        app.token_file.write_bytes(f"{token}\r\n".encode(encoding))
        assert driver.read() == login, encoding
    app.token_file.write_text("")
    assert driver.read() == login
    app.token_file.unlink()
    assert driver.read() == login


def test_a_call_fails_over_to_any_node(app, driver):
    app.proxy.down = {1, 2, 3}
    assert driver.read() == {"error": "unreachable"}
    for node in (3, 2, 1):
        app.proxy.down = {1, 2, 3} - {node}
        assert "password" in driver.read()


@pytest.mark.parametrize(("status", "code", "allowed"), [(429, "rate_limited", 1), (503, "unavailable", 3)])
def test_calls_and_the_feed_honour_retry_after(app, driver, status, code, allowed):
    refused_at = []

    def refuse_for_two_seconds(request):
        # Timers may fire slightly early.
        if refused_at and time.monotonic() - refused_at[0] > 1.9:
            return app.proxy.forward(request)
        refused_at.append(time.monotonic())
        return problem(status, code, {"retry-after": "2"})

    app.proxy.handle = refuse_for_two_seconds
    assert "password" in driver.read()
    assert 1 <= len(refused_at) <= allowed
    refused_at.clear()
    driver.follow()
    driver.accept(app.create_two_events())
    assert 1 <= len(refused_at) <= allowed


def test_a_lease_survives_a_lost_response_and_works_until_it_is_released(app, driver, postgres):
    app.declare("LeaseTemplate", target="pg-main", role="orders", maxTtl="1h", identities=[app.name])
    app.issue_token(role="workload", identity=app.name)
    lost = []

    def lose_one_response(request):
        app.proxy.handle = app.proxy.forward
        lost.append(app.proxy.forward(request).document)

    app.proxy.handle = lose_one_response
    lease = driver.call("lease", target="pg-main", role="orders", task=app.name)
    assert lease.get("id") == lost[0]["id"], lease
    assert postgres.accepts(lease)
    assert driver.call("release") == {}
    eventually(lambda: not postgres.accepts(lease))


def test_webhooks_with_a_shared_secret(app, driver):
    key, name = os.urandom(32), f"{app.name}-hook"
    secret = f"whsec_{encode(key)}"
    app.secrets.add(encode(key))
    login = {"strategy": "overlapping", "usernames": [name], "adoptPassword": {"env": "SECRET"}}
    app.cluster.declare("Credential", name, secret=secret, identity=app.name, target="partner", **login)
    update, headers, body = receive_webhook(app, signWith=name)
    assert driver.call("verify", secret=secret, headers=headers, body=body) == update
    assert driver.call("verify", secret=secret, headers=headers, body=body + " ") == REFUSED
    assert driver.call("verify", secret=secret, headers={}, body=body) == REFUSED
    assert driver.call("verify", secret=f"whsec_{encode(os.urandom(32))}", headers=headers, body=body) == REFUSED
    for offset_s, expected in [(-600, REFUSED), (0, update), (600, REFUSED)]:
        timestamp = str(int(time.time()) + offset_s)
        signature = encode(hmac.digest(key, f"{headers['webhook-id']}.{timestamp}.{body}".encode(), "sha256"))
        # While the secret rotates, a delivery has two signatures.
        headers |= {"webhook-timestamp": timestamp, "webhook-signature": f"v1,{encode(bytes(32))} v1,{signature}"}
        assert driver.call("verify", secret=secret, headers=headers, body=body) == expected


def test_webhooks_with_public_keys(app, driver):
    update, headers, body = receive_webhook(app)
    url = f"{app.addresses[1]}/.well-known/webhook-keys/{app.name}"
    for secret in (url, httpx.get(url, trust_env=False).json()["keys"][0]["whpk"]):
        assert driver.call("verify", secret=secret, headers=headers, body=body) == update
        assert driver.call("verify", secret=secret, headers=headers, body=body + " ") == REFUSED


def receive_webhook(app, **settings):
    """Returns an update, and the headers and body with which the cluster delivered it."""
    deliveries = queue.Queue()
    with serve(lambda request: deliveries.put(request) or Response(200, {"stage": "enforced"})) as url:
        webhook = {"url": url, **settings}
        app.declare("Consumer", owner="team", subscription={"credentials": [app.name]}, webhook=webhook)
        first, second = app.create_two_events()
        app.wait_for_acknowledgement(second["revision"])
    request = deliveries.get(timeout=TIMEOUT_S)
    return first, {name.lower(): value for name, value in request.headers.items()}, request.body.decode()


def encode(data):
    return base64.b64encode(data).decode()
