"""The clients and integrations, each built in a copy of its directory."""

import shutil
import sys

from release import ROOT, Release, copy_tracked, run


def wheel(release: Release) -> None:
    """Make the wheel."""
    folder = copy_tracked(ROOT / "clients/python", release.work / "clients/python")
    if repository := release.addresses.repository:
        with (folder / "pyproject.toml").open("a") as project:
            project.write(f'\n[project.urls]\nRepository = "{repository}"\n')
    run(sys.executable, "-m", "hatchling", "build", "--target=wheel", "--directory", release.out, cwd=folder)


def npm(release: Release) -> None:
    """Make the package for npm."""
    folder = copy_tracked(ROOT / "clients/typescript", release.work / "clients/typescript")
    if repository := release.addresses.repository:
        run("npm", "pkg", "set", f"repository={repository}", cwd=folder)
    run("npm", "ci", "--prefer-offline", "--no-audit", "--no-fund", cwd=folder)
    run("npm", "pack", "--pack-destination", release.out, cwd=folder)


def scripted(release: Release) -> None:
    """Build the packages that have their own `package.sh`."""
    root = release.work / "scripted"
    for directory in ("clients", "integrations"):
        copy_tracked(ROOT / directory, root / directory)
    for name in ("Cargo.toml", "LICENSE"):
        shutil.copy(ROOT / name, root)
    for script in sorted(root.glob("*/*/package.sh")):
        run(script, release.out)
