"""Tests a target or key recipe against its mock, or serves the mock of any recipe. See README.md."""

import argparse
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import deepcopy
from dataclasses import dataclass, field, replace
from pathlib import Path

from mocking import DAY, Json, Key, NamedKeyService, SelfRevokingService, TargetService, format_time, parse_time
from serving import CATALOG, MockServer, load_mock

TIMEOUT_SECONDS = 90
# Replaces the delays that a recipe declares, which are minutes long.
SHORT_DELAY = "3s"


@dataclass
class Trial:
    """One test of a recipe through the `revolve` binary."""

    binary: Path
    directory: Path
    recipe: Json
    service: TargetService
    environment: dict[str, str] = field(init=False)

    def __post_init__(self) -> None:
        # Nothing is inherited: a proxy or a saved context could take the requests off this host.
        home = str(self.directory)
        self.environment = {"HOME": home, "TMPDIR": home, "REVOLVE_RECIPES": f"{home}/recipes"}

    @property
    def is_generated(self) -> bool:
        return bool(self.recipe.get("keys", {}).get("origin") == "generated")

    @property
    def strategy(self) -> str:
        if len(self.service.accounts) == 2:
            return "alternating-users"
        keys = self.recipe.get("keys", {})
        has_one_value = keys.get("replacesInPlace") or keys.get("max", 1 if self.is_generated else None) == 1
        return "single-user" if has_one_value else "overlapping"

    @contextmanager
    def run_cluster(self, port: int) -> Iterator[None]:
        """Run `revolve dev`, and direct the following commands to it."""
        log = self.directory / "dev.log"
        command = [str(self.binary), "dev", f"--port={port}"]
        with log.open("w") as output, subprocess.Popen(command, env=self.environment, stdout=output) as process:
            try:
                wait_until(
                    "the cluster starts", lambda: process.poll() is not None or "revolve adopt" in log.read_text()
                )
                assert process.poll() is None, "`revolve dev` exited"
                self.environment |= re.findall(r"(REVOLVE_\w+)=(\S+)", log.read_text())
                yield
            finally:
                process.kill()

    def read_status(self) -> Json:
        status: Json = json.loads(self.run_revolve("credential", "get", self.recipe["name"], "--output=json"))["status"]
        return status

    def read_version(self, number: int) -> Json:
        return next((it for it in self.read_status()["versions"] if it["number"] == number), {})

    def run_revolve(self, *arguments: str, must_fail: bool = False) -> str:
        result = subprocess.run(
            [self.binary, *arguments],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert bool(result.returncode) == must_fail, f"{arguments}: {result.returncode}\n{result.stdout}{result.stderr}"
        return result.stdout + result.stderr if must_fail else result.stdout

    def write_file(self, name: str, text: str) -> str:
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.touch(0o600)
        path.write_text(text)
        return str(path)

    def declare(self, kind: str, spec: Json) -> str:
        document = {"apiVersion": "revolve/v1", "kind": kind, "metadata": {"name": self.recipe["name"]}, "spec": spec}
        return self.write_file(f"{kind}.yaml", json.dumps(document))

    def declare_target(self) -> str:
        access = {name: {"file": self.write_file(name, secret)} for name, secret in self.service.access.items()}
        return self.declare(
            "Target", {"provider": self.recipe["name"], "params": self.service.params, "access": access}
        )


def check_conformance(trial: Trial) -> None:
    """Run the conformance suite, which includes interrupted requests and lost responses."""
    arguments = [f"--account={account}" for account in trial.service.accounts]
    first_value, keys = trial.service.first_value, trial.recipe.get("keys", {})
    if not first_value and (trial.is_generated or keys.get("keepsLast") or keys.get("replacesInPlace")):
        key = trial.service.create_existing_key() or trial.service.keys_of(trial.service.accounts[0])[0]
        first_value = key.secret
    if first_value:
        arguments += ["--value-file", trial.write_file("first-value", first_value)]
        for account in trial.service.accounts[1:]:
            arguments += ["--value-file", trial.write_file("second-value", trial.service.keys_of(account)[0].secret)]
    print(trial.run_revolve("target", "test", "--yes", "--file", trial.declare_target(), *arguments))


def check_adoption(trial: Trial, port: int) -> None:
    """Adopt a key in a cluster, compare its expiry and last use with the service's, and replace it."""
    service, name = trial.service, trial.recipe["name"]
    key = service.create_existing_key()
    if key is None:
        return
    if "expires" in service.reports:
        key.expires = key.expires or (time.time() // DAY + 90) * DAY
    key.last_used = key.last_used or time.time() - DAY
    adopted = replace(key)
    service.params = {name: value for name, value in service.params.items() if name not in service.rights_params}
    credential = {
        "identity": name,
        "target": name,
        "strategy": trial.strategy,
        "usernames": service.accounts,
        "adoptPassword": {"file": trial.write_file("adopted", key.secret)},
    }
    review_by = time.strftime("%Y-%m-%d", time.gmtime(time.time() + 90 * DAY))
    identity = trial.declare(
        "Identity",
        {"owner": "tests", "purpose": "tests", "workload": name, "environment": "test", "reviewBy": review_by},
    )
    with trial.run_cluster(port):
        trial.run_revolve("apply", "-f", identity, "-f", trial.declare_target())
        if isinstance(service, NamedKeyService):
            # Another credential's key logs in too, but must not be taken for this one's.
            mistaken = credential | {"adoptPassword": {"file": trial.write_file("other", service.keys[0].secret)}}
            refusal = trial.run_revolve("apply", "-f", trial.declare("Credential", mistaken), must_fail=True)
            print(refusal)
            assert "`adoptPassword`" in refusal
        trial.run_revolve("apply", "-f", trial.declare("Credential", credential))
        checked = trial.run_revolve("credential", "check", name)
        assert service.own_expiry is None or str(format_time(service.own_expiry))[:10] in checked, checked
        version = trial.read_version(1)
        for report in service.reports:
            actual = {"expires": key.expires, "lastUsed": adopted.last_used}[report]
            assert format_time(parse_time(version.get(report))) == format_time(actual), (
                f"`{report}` is wrong in {version}"
            )
        check_replacement(trial, adopted)


def check_replacement(trial: Trial, adopted: Key) -> None:
    """Revoke an adopted key and rotate its replacement. The service must give each successor the same rights."""
    service, name = trial.service, trial.recipe["name"]
    policy = {"overlapQuiet": "1s", "overlapMax": "1s"}
    trial.run_revolve(
        "apply", "-f", trial.declare("Schedule", {"credential": name, "timing": {"every": "30d"}, "policy": policy})
    )

    def active_rights() -> list[Json]:
        return [it.rights for it in service.keys_of(adopted.owner) if it.is_active]

    def account_rights() -> dict[str, Json]:
        return {it.owner: deepcopy(it.rights) for it in service.keys if it.owner in service.accounts}

    rights_before = account_rights()
    rotations = 1 if trial.is_generated else 2 if service.rights_params else 0
    # After a revocation, a key that rotates itself has nothing to issue its replacement with.
    first = ["rotate"] if service.first_value else ["revoke", "--yes"]
    for number, command in enumerate([first] + [["rotate"]] * rotations, 2):
        print(trial.run_revolve(*command, name, "--timeout=1m"))
        assert trial.read_version(number), "the key was not replaced"
        assert not any(it.secret == adopted.secret and it.is_active for it in service.keys), "the adopted key works"
        if trial.is_generated:
            assert account_rights() == rights_before, "setting a password changed an account's rights"
        elif service.rights_params:
            assert adopted.rights is not None
            wait_until("one key is left", lambda: len(active_rights()) == 1)
            assert active_rights() == [adopted.rights]
        if rotations:
            wait_until("the rotation ends", lambda: not trial.read_status().get("rotation"))
    wait_until("the refusal is final", lambda: trial.read_version(1).get("refused"))
    # No recipe can show that the password of a retired user has not come back.
    is_unproven = trial.is_generated and trial.strategy == "alternating-users"
    if is_unproven:
        # Until its refusal is final, Revolve keeps the last retired password and tests it.
        wait_until("the last retired password is erased", lambda: trial.read_version(1 + rotations).get("refused"))
    checked = trial.run_revolve("credential", "check", name, must_fail=is_unproven)
    assert ("is still refused" in checked) == is_unproven, checked


def check_self_revocation(trial: Trial, port: int) -> None:
    """Report a key that Revolve does not manage. It must reach the service only on request."""
    service, name = trial.service, trial.recipe["name"]
    assert isinstance(service, SelfRevokingService)
    key = service.create_key()
    file = trial.write_file("build.log", f"building\nexport TOKEN={key.secret}\n")
    revoke, issuer = ("revoke", file, "--reason=test"), f"--at-issuer={name}={service.params['url']}"

    def expect(text: str, *arguments: str, must_fail: bool = True) -> None:
        output = trial.run_revolve("leak", *arguments, f"--recipes={trial.directory}/recipes", must_fail=must_fail)
        print(output)
        assert text in " ".join(output.split())
        assert key.secret not in output

    with trial.run_cluster(port):
        expect(f"--at-issuer {name}", "check", file)
        expect(f"--at-issuer {name}", *revoke, "--yes")
        expect("--yes", *revoke, issuer)
        expect("twice", *revoke, "--yes", issuer, issuer)
        if "default" not in trial.recipe["params"]["url"]:
            expect("the URL is missing", *revoke, "--yes", f"--at-issuer={name}")
        limited = str(trial.directory / "limited.token")
        trial.run_revolve("token", "issue", "limited", "--role=operator", "--environment=test", "--out", limited)
        expect("did not cover the whole cluster", *revoke, "--yes", issuer, "--token-file", limited)
        assert service.request_count == 0
        if service.variant == "ineffective":
            expect("the key still works", *revoke, "--yes", issuer)
            return
        expect("refused so far", *revoke, "--yes", issuer, must_fail=False)
        assert not key.is_active
        audit = trial.run_revolve("audit", "list", "-o", "json")
        assert all(text in audit for text in ("leak.at-issuer", "sending 1 to", "1 of 1 revoked"))
        assert key.secret not in audit
        expect("does not accept it", *revoke, "--yes", issuer)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    """Poll for a state."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def find_free_port() -> int:
    """Choose a port for a run by hand. The Rust tests reserve theirs."""
    for port in range(17800 + os.getpid() % 1000 * 2, 20000, 2):
        with (
            suppress(OSError),
            socket.create_server(("127.0.0.1", port)),
            socket.create_server(("127.0.0.1", port + 1)),
        ):
            return port
    raise OSError("found no two free ports; pass --port")


def run_trial(check: Callable[[Trial], None], server: MockServer, binary: Path) -> None:
    """Run one check, and assert that it did not affect the keys of other accounts."""
    service = server.service
    assert isinstance(service, TargetService), "stores are tested by `cargo xtask test recipes`"
    others = [(key, replace(key)) for key in service.keys if key.owner not in service.accounts]
    with tempfile.TemporaryDirectory(prefix="revolve-recipe-") as directory:
        trial = Trial(binary, Path(directory), server.recipe, service)
        file = f"{server.recipe['name']}.yaml"
        text = re.sub(r"(usableAfter|refusedAfter): \w+", rf"\1: {SHORT_DELAY}", (CATALOG / file).read_text())
        trial.write_file(f"recipes/{file}", text)
        check(trial)
    assert not server.failures, f"unexpected requests: {server.failures}"
    for key, before in others:
        assert key in service.keys, f"a key of `{key.owner}` was deleted"
        assert (key.secret, key.is_active) == (before.secret, before.is_active), f"a key of `{key.owner}` was changed"
    service.verify()


def main() -> None:
    """Parse the command line, and run it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["test", "serve"])
    parser.add_argument("recipe")
    parser.add_argument("--variant", help="only this variant of the mock")
    parser.add_argument("--revolve", type=Path, default=CATALOG.parent / "target/debug/revolve", help="the binary")
    parser.add_argument("--port", type=int, help="the first of two free ports for `revolve dev`")
    parser.add_argument("--relay", type=int, help="the port at which clients reach the served mock")
    options = parser.parse_args()
    variants = [options.variant] if options.variant else load_mock(options.recipe).variants
    if options.action == "serve":
        server = MockServer(options.recipe, variants[0], options.relay)
        names = ("url", "params", "access", "refused_access", "accounts", "first_value")
        settings = {name: getattr(server.service, name, None) for name in names}
        print(json.dumps(settings | {"port": server.port}), flush=True)
        # Python runs its exit handlers only if the signal has a handler.
        signal.signal(signal.SIGTERM, lambda *_: None)
        signal.pause()
        return
    port = options.port or find_free_port()
    is_key = issubclass(load_mock(options.recipe), SelfRevokingService)
    check = (lambda trial: check_self_revocation(trial, port)) if is_key else check_conformance
    for variant in variants:
        print(f"{options.recipe}: {variant}", flush=True)
        run_trial(check, MockServer(options.recipe, variant), options.revolve)
    server = MockServer(options.recipe, variants[0])
    run_trial(lambda trial: check_adoption(trial, port), server, options.revolve)


if __name__ == "__main__":
    main()
