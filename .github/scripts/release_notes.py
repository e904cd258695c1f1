"""Checks that a tag matches the version in the manifests, and prints that version's section of the changelog."""

import argparse
import json
import os
import re
import sys
import tomllib
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[2]


def read(path: str) -> str:
    """Return the text of a file in the repository."""
    return (ROOT / path).read_text(encoding="utf-8")


def maven_version(path: str) -> str:
    """Return the version of a Maven project, which a module inherits from its parent."""
    project = ElementTree.fromstring(read(path))
    return project.findtext("{*}version") or project.findtext("{*}parent/{*}version", "no version")


def declared_versions() -> dict[str, str]:
    """Return the version that each manifest declares."""
    chart = dict(re.findall(r"^(\w+): (\S+)$", read("deploy/helm/revolve/Chart.yaml"), re.MULTILINE))
    poms = [f"clients/java/{module}pom.xml" for module in ("", "client/", "starter/")]
    return {
        "Cargo.toml": tomllib.loads(read("Cargo.toml"))["workspace"]["package"]["version"],
        "clients/python/pyproject.toml": tomllib.loads(read("clients/python/pyproject.toml"))["project"]["version"],
        "clients/typescript/package.json": json.loads(read("clients/typescript/package.json"))["version"],
        **{pom: maven_version(pom) for pom in poms},
        "deploy/helm/revolve/Chart.yaml (version)": chart["version"],
        "deploy/helm/revolve/Chart.yaml (appVersion)": chart["appVersion"],
    }


def changelog_section(version: str) -> str | None:
    """Return the version's section, if its heading has a release date."""
    pattern = rf"^## {re.escape(version)} \(\d{{4}}-\d\d-\d\d\)\n(.*?)(?=^## |\Z)"
    section = re.search(pattern, read("CHANGELOG.md"), re.MULTILINE | re.DOTALL)
    return section[1].strip() if section else None


def with_absolute_links(notes: str, tag: str) -> str:
    """Point relative links at the tagged files, because a release page is not part of the source tree."""
    server, repository = os.environ.get("GITHUB_SERVER_URL"), os.environ.get("GITHUB_REPOSITORY")
    if not (server and repository):
        return notes
    return re.sub(r"\]\((?!https?://)", lambda _: f"]({server}/{repository}/blob/{tag}/", notes)


def main() -> None:
    """Print the release notes, or exit with every mismatch."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tag", help="such as v1.2.3")
    tag = parser.parse_args().tag
    if not re.fullmatch(r"v\d+\.\d+\.\d+", tag):
        sys.exit(f"error: the tag `{tag}` does not have the form vMAJOR.MINOR.PATCH")
    version = tag.removeprefix("v")
    problems = [
        f"{manifest} declares {declared}, but the tag is {tag}"
        for manifest, declared in declared_versions().items()
        if declared != version
    ]
    notes = changelog_section(version)
    if not notes:
        problems.append(f"CHANGELOG.md has no section `## {version} (YYYY-MM-DD)`")
    if problems:
        sys.exit("\n".join(f"error: {problem}" for problem in problems))
    print(with_absolute_links(notes, tag))


if __name__ == "__main__":
    main()
