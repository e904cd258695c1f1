"""What all packages of a release have in common."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Self

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
SUMMARY = "Rotation and revocation of machine credentials"


class PackError(Exception):
    """A program has failed, or a check does not hold."""


@dataclass(frozen=True)
class Addresses:
    """Where things are published: deploy/addresses.json."""

    repository: str | None
    image: str
    pages: str | None
    maintainer: str

    @classmethod
    def read(cls) -> Self:
        """Read those of this checkout."""
        return cls(**json.loads((DEPLOY / "addresses.json").read_text()))


@dataclass(frozen=True)
class Architecture:
    """A processor, under the names that the formats have for it."""

    debian: str
    gnu: str
    elf: str
    loader: str

    def tool(self, name: str) -> str:
        """Return the program of binutils for this processor."""
        return f"{self.gnu}-linux-gnu-{name}"


AMD64 = Architecture("amd64", "x86_64", "elf64-x86-64", "ld-linux-x86-64.so.2")
ARM64 = Architecture("arm64", "aarch64", "elf64-littleaarch64", "ld-linux-aarch64.so.1")


@dataclass(frozen=True)
class Release:
    """A program, and the folders in which it is packed."""

    program: Path
    version: str
    commit: str
    committed_at: int
    addresses: Addresses
    quick: bool
    work: Path
    out: Path
    architecture: Architecture = AMD64

    @property
    def revision(self) -> str:
        """Orders builds of one version for apt and dnf, which a commit alone does not."""
        return f"{self.committed_at}.g{re.sub(r'[^0-9a-zA-Z]', '.', self.commit)}"

    def archive(self, folder: Path) -> None:
        """Pack `folder` into a file of its name."""
        same = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", f"--mtime=@{self.committed_at}"]
        gzip = f"--use-compress-program=gzip -n{1 if self.quick else 9}"
        run("tar", *same, gzip, "-cf", self.out / f"{folder.name}.tar.gz", "-C", folder.parent, folder.name)


def run(*command: str | Path, cwd: Path = ROOT, timeout_s: int = 900) -> str:
    """Return what `command` prints; a failure raises with both of its streams."""
    ended = subprocess.run(
        command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s, check=False
    )
    if ended.returncode != 0:
        raise PackError(f"`{' '.join(map(str, command))}` ended with {ended.returncode}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def write(path: Path, content: str | bytes, mode: int = 0o644) -> None:
    """Write a file, and the folders above it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    path.chmod(mode)


def copy_tracked(folder: Path, to: Path) -> Path:
    """Copy the files that git knows, so that keys left in a checkout never get into a package."""
    for name in run("git", "ls-files", "-z", cwd=folder).split("\0")[:-1]:
        source = folder / name
        write(to / name, source.read_bytes(), 0o755 if source.stat().st_mode & 0o100 else 0o644)
    return to
