"""A podman that shares nothing with the one of this machine."""

import os
from collections.abc import Iterator

import pytest
from release import run, write
from surroundings import WORK

# Podman's default limits are higher than a sandbox may set.
CONTAINERS = """
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
http_proxy = false
# Nobody answers for the name of a container that is away.
dns_options = ["timeout:1", "attempts:1"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
STORAGE = """
[storage]
driver = "overlay"
graphroot = "/run/store"
runroot = "/run/containers"
"""


@pytest.fixture(scope="session")
def podman() -> Iterator[None]:
    assert os.getppid() == 1, "run test.sh, which makes the namespaces"
    # In memory, a slow disk costs no elections, and overlays work whatever the machine's file system is.
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    with pytest.MonkeyPatch.context() as patch:
        for variable, text in (("CONTAINERS_CONF", CONTAINERS), ("CONTAINERS_STORAGE_CONF", STORAGE)):
            write(WORK / variable, text)
            patch.setenv(variable, str(WORK / variable))
        yield
        run("podman", "rm", "--all", "--force", "--time=0")
