"""A client that follows the feed keeps its access."""

import json
import os
import subprocess
from contextlib import ExitStack

from servers import TIMEOUT_S, eventually, free_ports, run


def test_following_keeps_the_token_valid_and_survives_its_replacement(app, driver):
    def replace_token_during_poll(request):
        if request.route == "/v1/feed":
            app.proxy.handle = app.proxy.forward
            app.issue_token(role="consumer", consumer=app.name)
            app.cluster.post(f"tokens/{name}/revoke", reason="replaced")
        return app.proxy.forward(request)

    def expiry():
        return next(token["expires"] for token in app.cluster.get("tokens")["items"] if token["name"] == name)

    name = app.issue_token(role="consumer", consumer=app.name, ttl="30s")
    original = expiry()
    driver.follow()
    eventually(lambda: expiry() > original)
    app.proxy.handle = replace_token_during_poll
    # The first events may arrive through a poll that is already open.
    for _ in range(2):
        driver.accept(app.create_two_events())


def test_following_outlives_the_first_certificate(driver, tmp_path):
    binary, port = os.environ["REVOLVE_BIN"], free_ports(2)
    shared = {name: os.environ[name] for name in ("PATH", "HOME", "JAVA_HOME") if name in os.environ}
    shared |= {"REVOLVE_ADDR": f"https://127.0.0.1:{port}", "REVOLVE_CACERT": "node/ca.pem"}

    def access(token, certificate, key):
        return shared | {"REVOLVE_TOKEN_FILE": token, "REVOLVE_CLIENT_CERT": certificate, "REVOLVE_CLIENT_KEY": key}

    admin = access("node/admin.token", "node/admin.pem", "node/admin.key")

    def revolve(command, env=admin):
        options = {"cwd": tmp_path, "env": env, "timeout": TIMEOUT_S, "capture_output": True}
        return subprocess.run([binary, *command.split()], check=False, **options).returncode == 0

    listen = ["--listen-client", f"127.0.0.1:{port}", "--listen-peer", f"127.0.0.1:{port + 1}"]
    run(binary, "cluster", "init", "--dir", tmp_path / "node", *listen)
    with ExitStack() as stack:

        def spawn(command, env):
            pipes = {"stdin": subprocess.PIPE, "bufsize": 0}
            process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=env, **pipes))
            stack.callback(process.kill)
            return process

        spawn([binary, "server", "--config", "node/node-1.toml"], shared)
        eventually(lambda: revolve("consumer register app --owner team --all"))
        assert revolve("token issue app --role consumer --consumer app --out app.token")
        assert revolve("certificate issue app --out first --ttl 30s")
        # The renewal must keep a key that is in the same file.
        both = tmp_path / "both.pem"
        both.touch(mode=0o600)
        both.write_text((tmp_path / "first/app.pem").read_text() + (tmp_path / "first/app.key").read_text())
        follower = spawn([driver.executable], access("app.token", "both.pem", "both.pem"))
        follower.stdin.write(json.dumps({"op": "follow", "place": "own.json", "instance": "own"}).encode() + b"\n")

        eventually(lambda: not revolve("token list", access("node/admin.token", "first/app.pem", "first/app.key")))
        assert revolve("token list", access("node/admin.token", "both.pem", "both.pem"))
        assert both.stat().st_mode & 0o777 == 0o600
        # The next renewal can only be requested with the first one.
        renewed = both.read_text()
        eventually(lambda: both.read_text() != renewed, timeout_s=2 * TIMEOUT_S)
        assert follower.poll() is None
