"""Tests against a node with mutual TLS, as `cluster init` configures it."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import eventually, free_ports, run, start

from revolve_client import Client, RevolveError


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Path]]:
    """Return the address of a node, and the directory with its admin's token and certificates."""
    directory, port = tmp_path_factory.mktemp("node"), free_ports(2)
    ports = ["--listen-client", f"127.0.0.1:{port}", "--listen-peer", f"127.0.0.1:{port + 1}"]
    run("cluster", "init", "--dir", str(directory), *ports)
    process = start(directory / "node-1.toml")
    yield f"https://127.0.0.1:{port}", directory
    process.kill()
    process.communicate()


def request_status(node: tuple[str, Path], cacert: str | None, *, has_client_cert: bool) -> str | None:
    """Request the status, and return the error code, or `None` on success."""
    address, directory = node
    with Client(
        address,
        token_file=directory / "admin.token",
        cacert=directory / cacert if cacert else None,
        client_cert=directory / "admin.pem" if has_client_cert else None,
        client_key=directory / "admin.key" if has_client_cert else None,
    ) as client:
        try:
            client.call("GET", "/v1/status")
        except RevolveError as error:
            return error.code
    return None


def test_a_node_is_reachable_only_with_the_right_certificates(node: tuple[str, Path]) -> None:
    eventually(lambda: request_status(node, "ca.pem", has_client_cert=True) is None)
    assert request_status(node, "ca.pem", has_client_cert=False) == "tls"
    assert request_status(node, None, has_client_cert=True) == "tls", "the system does not trust the CA"
    assert request_status(node, "admin.pem", has_client_cert=True) == "tls", "wrong CA"
