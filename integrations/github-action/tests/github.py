"""What GitHub provides: an OIDC issuer, and a repository whose workflows `act` runs on this host."""

import base64
import json
import os
import re
import secrets
import subprocess
import time
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from proxy import Response
from servers import run


def guide_yaml(page, containing):
    text = (Path(__file__).parents[3] / f"docs/guides/{page}.md").read_text()
    return next(block for block in re.findall(r"```yaml\n(.*?)```", text, re.DOTALL) if containing in block)


def action(**inputs):
    return {"uses": "./.github/actions/revolve", "with": {k.replace("_", "-"): v for k, v in inputs.items()}}


def workflow(*steps):
    job = {"runs-on": "self-hosted", "steps": [{"uses": "actions/checkout@v6"}, *steps]}
    return json.dumps(
        {
            "on": ["schedule", "push", "pull_request", "workflow_dispatch"],
            "env": {"REVOLVE_ADDR": "${{ vars.REVOLVE_ADDR }}"},
            "jobs": {"test": job},
        }
    )


class Issuer:
    def __init__(self):
        self.key, self.bearer = rsa.generate_private_key(65537, 2048), secrets.token_hex(16)
        self.address, self.tokens = None, []

    def respond(self, request):
        if request.route == "/.well-known/openid-configuration":
            return Response(200, {"issuer": self.address, "jwks_uri": f"{self.address}/keys"})
        if request.route == "/keys":
            modulus = _base64url(self.key.public_key().public_numbers().n.to_bytes(256))
            return Response(200, {"keys": [{"kty": "RSA", "alg": "RS256", "kid": "1", "n": modulus, "e": "AQAB"}]})
        assert request.headers["authorization"] == f"Bearer {self.bearer}"
        query, now = dict(parse_qsl(urlsplit(request.path).query)), int(time.time())
        claims = {"iss": self.address, "aud": query["audience"], "iat": now, "exp": now + 300}
        claims |= {"sub": "repo:shop/reports:ref:refs/heads/main", "jti": secrets.token_hex(16)}
        claims |= {"repository_id": "456789", "ref": "refs/heads/main", "event_name": query["event"]}
        signed = ".".join(_base64url(json.dumps(part).encode()) for part in [{"alg": "RS256", "kid": "1"}, claims])
        signature = self.key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        self.tokens.append(f"{signed}.{_base64url(signature)}")
        return Response(200, {"value": self.tokens[-1]})


class Repository:
    """Steps can leave files for the test in `$RESULTS`, which is `home`."""

    def __init__(self, home, issuer, addr):
        self.home, self.root, self.issuer, self.addr = home, home / "repository", issuer, addr
        self.log = home / "act.log"
        for directory in [".github/actions/revolve", ".github/workflows", "revolve", "../bin"]:
            (self.root / directory).mkdir(parents=True)
        (home / "bin/revolve").symlink_to(os.environ["REVOLVE_BIN"])
        run("tar", "-xzf", os.environ["ACTION_ARCHIVE"], "-C", self.root / ".github/actions/revolve")
        run("git", "init", "--initial-branch=main", self.root)
        author = ["-c", "user.name=test", "-c", "user.email=test@revolve.invalid", "-c", "commit.gpgsign=false"]
        run("git", *author, "commit", "--allow-empty", "--message=Start", cwd=self.root)

    def lint(self):
        run(os.environ["REVOLVE_TEST_ACTIONLINT"], cwd=self.root)

    def run(self, text, event="schedule", succeeds=True):
        offset = len(self.log.read_text()) if self.log.exists() else 0
        with self.start(text, event) as process:
            try:
                process.wait(timeout=180)
            finally:
                process.kill()
        log = self.log.read_text()[offset:]
        assert (process.returncode == 0) == succeeds
        assert ("Job succeeded" if succeeds else "Job failed") in log
        return log

    def start(self, text, event="schedule"):
        (self.root / ".github/workflows/test.yml").write_text(text)
        environment = {
            "PATH": f"{self.home}/bin:{os.environ['REVOLVE_TEST_PG_BIN']}:{os.environ['PATH']}",
            "HOME": self.home,
            "RESULTS": self.home,
            # Unlike GitHub's runner, act gives each step a terminal, on which psql would start a pager.
            "PAGER": "cat",
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"{self.issuer.address}/token?event={event}",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": self.issuer.bearer,
            # Keep act away from the internet and from the host's Docker daemon.
            "ACT_DISABLE_VERSION_CHECK": "1",
            "DOCKER_HOST": f"unix://{self.home}/no-docker.sock",
        }
        command = [os.environ["REVOLVE_TEST_ACT"], event, "--platform=self-hosted=-self-hosted"]
        command += ["--action-offline-mode", "--no-cache-server", "--secret=GITHUB_TOKEN=unused-token"]
        command += [f"--var=REVOLVE_ADDR={self.addr}"]
        with self.log.open("a") as log:
            return subprocess.Popen(
                command, cwd=self.root, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )


def _base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
