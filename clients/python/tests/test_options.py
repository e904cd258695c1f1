import logging
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from revolve_client import AsyncClient, Client, RevolveError

TOKEN = "rvlt_canary"


@pytest.fixture(autouse=True)
def _no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ADDR", "TOKEN", "TOKEN_FILE", "CACERT", "CLIENT_CERT", "CLIENT_KEY"):
        monkeypatch.delenv(f"REVOLVE_{name}", raising=False)


@pytest.fixture
def unreachable_address() -> Iterator[str]:
    """Return an address whose port is bound but does not accept connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.parametrize("address", ["http://127.0.0.1:7800", "http://localhost:7800", "http://[::1]:7800"])
def test_plain_http_is_allowed_only_on_loopback(address: str) -> None:
    Client(address, token=TOKEN).close()
    with pytest.raises(RevolveError) as raised:
        Client([address, "http://node-1.example:7800"], token=TOKEN)
    assert raised.value.code == "plaintext"


@pytest.mark.parametrize(
    "address", ["node-1:7800", "ftp://node-1", "https://", "https://me:canary@node-1", "https://node-1/?token=canary"]
)
def test_an_invalid_address_is_rejected_and_omitted_from_the_error(address: str) -> None:
    with pytest.raises(RevolveError, match="not of the form") as raised:
        Client(address, token=TOKEN)
    assert "canary" not in str(raised.value)


def test_the_environment_variables_of_the_cli_are_used(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("REVOLVE_ADDR", "https://node-1:7800,https://node-2:7800")
    monkeypatch.setenv("REVOLVE_TOKEN_FILE", str(tmp_path / "token"))
    with pytest.raises(RevolveError, match="failed to read the token file"):
        Client()
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    (tmp_path / "token").chmod(0o644)
    with pytest.raises(RevolveError, match="every user of this host can access it"):
        Client()
    (tmp_path / "token").chmod(0o600)
    with Client() as client:
        assert repr(client) == "Client(['https://node-1:7800', 'https://node-2:7800'])"


@pytest.mark.parametrize("token", ["", "two\nlines", "é"])
def test_a_token_that_cannot_be_sent_is_refused(token: str, unreachable_address: str) -> None:
    with pytest.raises(RevolveError, match="characters that cannot be sent"):
        Client(unreachable_address, token=token)


def test_the_token_is_in_no_log_and_no_error(caplog: pytest.LogCaptureFixture, unreachable_address: str) -> None:
    caplog.set_level(logging.DEBUG)
    with Client(unreachable_address, token=TOKEN) as client, pytest.raises(RevolveError) as raised:
        client.get("credentials", "orders-db")
    assert (raised.value.code, raised.value.retryable) == ("unreachable", True)
    assert caplog.text
    assert TOKEN not in caplog.text + str(raised.value) + repr(vars(client)) + repr(
        vars(AsyncClient(unreachable_address, token=TOKEN))
    )


@pytest.mark.parametrize("name", ["", ".", ".."])
def test_an_empty_name_never_means_all(name: str, unreachable_address: str) -> None:
    with Client(unreachable_address, token=TOKEN) as client, pytest.raises(RevolveError, match="is not a name"):
        client.delete("credentials", name)
