"""The container image: the last stage of the Containerfile around a program that is built already."""

from collections.abc import Sequence
from pathlib import Path

from release import AMD64, DEPLOY, Release, run, write


def pack(release: Release) -> None:
    """Make the archive that `podman load` and `docker load` take."""
    work = release.work / "image"
    # A store of its own leaves the user's images alone.
    store = [f"--root={work}/store", f"--runroot={work}/run", f"--tmpdir={work}/state", "--storage-driver=vfs"]
    podman = ["podman", *store, "--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=none"]
    name = f"{release.addresses.image}:{release.version}"
    labels = {
        "version": release.version,
        "revision": release.commit,
        "licenses": "Apache-2.0",
        "source": release.addresses.repository,
    }
    options = [f"--label=org.opencontainers.image.{key}={value}" for key, value in labels.items() if value]
    options.append(f"--platform=linux/{release.architecture.debian}")
    build(podman, release.program, work, [f"--tag={name}", f"--timestamp={release.committed_at}", *options])
    # Not compressed: the podman of Debian 12 cannot load it with gzip.
    suffix = "" if release.architecture == AMD64 else f"-{release.architecture.debian}"
    archive = release.out / f"revolve-{release.version}-image{suffix}.tar"
    run(*podman, "save", "--output", archive, name)
    # Some of its files belong to the user of the image, and only podman may remove those.
    run(*podman, "rmi", name)


def build(podman: Sequence[str], program: Path, work: Path, options: Sequence[str]) -> None:
    """Build the image of `program` without pulling anything."""
    stage = work / "stage"
    run(DEPLOY / "container/rootfs.sh", program, stage / "rootfs")
    recipe = (DEPLOY / "container/Containerfile").read_text()
    write(stage / "Containerfile", recipe[recipe.index("FROM scratch") :])
    run(*podman, "build", "--format=docker", "--layers=false", f"--build-context=build={stage}", *options, stage)
