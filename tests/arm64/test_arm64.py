"""The packages for arm64, and their program under QEMU."""

import json
import os
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import linux
import pack
import pytest
from release import DEPLOY, Addresses, Release, run

NATIVE = [os.environ["REVOLVE_TEST_NATIVE"]]
TIMEOUT_S = 300


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    work, out = tmp_path_factory.mktemp("w"), tmp_path_factory.mktemp("out")
    version, commit = run(*NATIVE, "--version").split()[1].split("+")
    release = Release(Path(NATIVE[0]), version, commit, 1, Addresses.read(), quick=True, work=work, out=out)
    pack.pack_arm64(release, linux.lay_out(release, DEPLOY), Path(os.environ["REVOLVE_TEST_ARM64"]))
    return out


@pytest.fixture(scope="module")
def arm64(packages: Path, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Return the command that runs the image's program with the image's libraries."""
    saved, root = tmp_path_factory.mktemp("image"), tmp_path_factory.mktemp("root")
    run("tar", "-xf", next(packages.glob("*-image-arm64.tar")), "-C", saved)
    [manifest] = json.loads((saved / "manifest.json").read_text())
    assert json.loads((saved / manifest["Config"]).read_text())["architecture"] == "arm64"
    for layer in manifest["Layers"]:
        run("tar", "-xf", saved / layer, "-C", root)
    return ["qemu-aarch64", "-L", str(root), str(root / "usr/bin/revolve")]


@contextmanager
def demo(program: Sequence[str], data: Path) -> Iterator[list[str]]:
    """Run the demo's node without its schedule until the block ends, and yield the options that reach it."""
    options = ["--addr", "http://127.0.0.1:7800", "--token-file", str(data / "admin.token"), "--request-timeout", "1m"]
    is_new, output = not data.exists(), data.with_suffix(".out")
    with output.open("w") as stdout, subprocess.Popen([*program, "dev", "--data", data], stdout=stdout) as node:
        try:
            # The demo rotates once at each start, and then says how to reach it.
            wait_until(node, lambda: "export REVOLVE_ADDR" in output.read_text())
            if is_new:
                run(*NATIVE, *options, "schedule", "pause", "demo", "--reason", "the test rotates by hand")
            list_open = ["rotation", "list", "--credential", "demo", "--open", "-o", "name"]
            wait_until(node, lambda: not run(*NATIVE, *options, *list_open).strip())
            yield options
        finally:
            node.terminate()


def wait_until(node: subprocess.Popen[bytes], condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert node.poll() is None
        assert time.monotonic() < deadline
        time.sleep(0.5)


def rotate(program: Sequence[str], options: Sequence[str]) -> dict[str, object]:
    """Rotate the demo's credential, and return its new value."""
    run(*program, *options, "rotate", "demo")
    return read_secret(program, options)


def read_secret(program: Sequence[str], options: Sequence[str]) -> dict[str, object]:
    return dict(json.loads(run(*program, *options, "secret", "get", "demo", "-o", "json")))


def test_the_archive_and_the_deb_have_the_program_for_arm64(packages: Path, arm64: list[str], tmp_path: Path) -> None:
    deb = next(packages.glob("*_arm64.deb"))
    assert run("dpkg-deb", "--field", deb, "Architecture") == "arm64\n"
    run("dpkg-deb", "--extract", deb, tmp_path)
    assert (
        run(*arm64[:-1], tmp_path / "usr/bin/revolve", "--version").split()[:2] == run(*NATIVE, "--version").split()[:2]
    )
    with tarfile.open(next(packages.glob("*-aarch64-linux.tar.gz"))) as archive:
        program = archive.extractfile(next(name for name in archive.getnames() if name.endswith("/bin/revolve")))
        assert program
        assert program.read() == (tmp_path / "usr/bin/revolve").read_bytes()


def test_the_demo_rotates_and_exec_passes_the_new_password(arm64: list[str], tmp_path: Path) -> None:
    with demo(arm64, tmp_path / "data") as options:
        before, after = read_secret(arm64, options), rotate(arm64, options)
        assert after["password"] != before["password"]
        passed = run(*arm64, *options, "exec", "--credential", "demo", "--", "/usr/bin/printenv", "DEMO_PASSWORD")
        assert passed.strip() == after["password"]


def test_each_architecture_opens_the_data_of_the_other(arm64: list[str], tmp_path: Path) -> None:
    written: list[object] = []
    for program in (NATIVE, arm64, NATIVE):
        # At its start, the demo decrypts the value that the last program wrote, and logs in with it.
        with demo(program, tmp_path / "data") as options:
            rotate(program, options)
            listed = json.loads(run(*program, *options, "rotation", "list", "--credential", "demo", "-o", "json"))
            assert len(listed) >= len(written) + 2
            assert listed[len(listed) - len(written) :] == written
            written = listed
            run(*program, *options, "audit", "verify")
