"""Makes everything that people install, from one program. `cargo xtask package` runs it."""

import argparse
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
from release import ROOT, Addresses, PackError, Release, run, write


def pack(program: Path, out: Path | None, *, quick: bool) -> Path:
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
        _make(Release(work / "revolve", version, commit, committed_at, Addresses.read(), quick, work, out))
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(out.iterdir())]
    write(out / "SHA256SUMS", "".join(sums))
    return out


def _make(release: Release) -> None:
    files = linux.lay_out(release, manifests.pack(release))
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        jobs = [pool.submit(make, release, files) for make in (linux.tar, linux.deb, linux.rpm)]
        others = (libraries.scripted, image.pack, libraries.wheel, libraries.npm, sbom.pack)
        jobs += [pool.submit(make, release) for make in others]
    for job in jobs:
        job.result()


def _main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--out", type=Path)
    parser.add_argument("--quick", action="store_true")
    given = parser.parse_args()
    os.umask(0o022)
    out = pack(given.program.resolve(), given.out and given.out.resolve(), quick=given.quick)
    for file in sorted(out.iterdir()):
        print(f"{file.stat().st_size / 1e6:7.2f} MB  {file}")


if __name__ == "__main__":
    try:
        _main()
    except (PackError, OSError) as error:
        sys.exit(f"error: {error}")
