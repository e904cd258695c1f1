"""Makes everything that people install, from one program. `cargo xtask package` runs it."""

import argparse
import dataclasses
import hashlib
import os
import re
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import image
import libraries
import linux
import manifests
import sbom
from release import ARM64, ROOT, Addresses, PackError, Release, run, write


def pack(program: Path, arm64: Path | None, out: Path | None, *, quick: bool) -> Path:
    """Return the folder with the packages."""
    said = run(program, "--version").strip()
    named = re.fullmatch(r"revolve (\d+\.\d+\.\d+)\+(\S+)", said)
    if not named:
        raise PackError(f"`{program}` calls itself `{said}`, not `revolve VERSION+COMMIT`")
    version, commit = named.groups()
    if out is None:
        out = ROOT / "target/dist" / version
        if out.exists():
            shutil.rmtree(out)
    out.mkdir(parents=True, exist_ok=True)
    if any(out.iterdir()):
        raise PackError(f"`{out}` is not empty")
    committed_at = int(run("git", "log", "-1", "--format=%ct"))
    os.environ["SOURCE_DATE_EPOCH"] = str(committed_at)
    with tempfile.TemporaryDirectory(prefix="revolve-") as folder:
        work = Path(folder)
        run("strip", "--strip-debug", "-o", work / "revolve", program)
        release = Release(work / "revolve", version, commit, committed_at, Addresses.read(), quick, work, out)
        files = linux.lay_out(release, manifests.pack(release))
        if arm64:
            pack_arm64(release, files, arm64)
        _make(release, files)
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(out.iterdir())]
    write(out / "SHA256SUMS", "".join(sums))
    return out


def pack_arm64(native: Release, native_files: Path, program: Path) -> None:
    """Make the archive, the .deb and the image of `program`."""
    if native.commit.encode() not in program.read_bytes():
        raise PackError(f"`{program}` was not built from {native.commit}, like the other program")
    work = native.work / ARM64.debian
    work.mkdir()
    run(ARM64.tool("strip"), "--strip-debug", "-o", work / "revolve", program)
    release = dataclasses.replace(native, program=work / "revolve", work=work, architecture=ARM64)
    files = linux.lay_out_like(release, native_files)
    linux.deb(release, files)
    linux.tar(release, files)
    image.pack(release)


def _make(release: Release, files: Path) -> None:
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        jobs = [pool.submit(make, release, files) for make in (linux.tar, linux.deb, linux.rpm)]
        others = (libraries.scripted, image.pack, libraries.wheel, libraries.npm, sbom.pack)
        jobs += [pool.submit(make, release) for make in others]
    for job in jobs:
        job.result()


def _main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--arm64", type=Path)
    parser.add_argument("--out", type=Path)
    parser.add_argument("--quick", action="store_true")
    given = parser.parse_args()
    os.umask(0o022)
    arm64 = given.arm64 and given.arm64.resolve()
    out = pack(given.program.resolve(), arm64, given.out and given.out.resolve(), quick=given.quick)
    for file in sorted(out.iterdir()):
        print(f"{file.stat().st_size / 1e6:7.2f} MB  {file}")


if __name__ == "__main__":
    try:
        _main()
    except (PackError, OSError) as error:
        sys.exit(f"error: {error}")
