"""Where the cluster is and how to reach it: arguments, or else the variables that the command line reads too."""

from __future__ import annotations

import ipaddress
import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias
from urllib.parse import urlsplit

from ._certificate import ClientCertificate
from ._error import RevolveError

StrPath: TypeAlias = "str | os.PathLike[str]"

DEFAULT_ADDRESS = "http://127.0.0.1:7800"


@dataclass(frozen=True, kw_only=True)
class Options:
    """Checked options of a client."""

    addresses: tuple[str, ...]
    token: str | None = field(repr=False)
    token_file: Path | None
    cacert: Path | None
    client_cert: Path | None
    client_key: Path | None
    certificate: ClientCertificate | None = field(repr=False)

    @classmethod
    def read(  # noqa: PLR0913
        cls,
        *,
        addr: str | Sequence[str] | None,
        token: str | None,
        token_file: StrPath | None,
        cacert: StrPath | None,
        client_cert: StrPath | None,
        client_key: StrPath | None,
    ) -> Options:
        """Fill in what is not given from the environment."""
        if token is None and token_file is None:
            token, token_file = _variable("REVOLVE_TOKEN"), _variable("REVOLVE_TOKEN_FILE")
        addr = addr or _variable("REVOLVE_ADDR") or DEFAULT_ADDRESS
        addresses = addr.split(",") if isinstance(addr, str) else addr
        cert_file = _path(client_cert or _variable("REVOLVE_CLIENT_CERT"))
        key_file = _path(client_key or _variable("REVOLVE_CLIENT_KEY"))
        options = cls(
            addresses=tuple(_checked_address(address.strip()) for address in addresses),
            token=token,
            token_file=_path(token_file),
            cacert=_path(cacert or _variable("REVOLVE_CACERT")),
            client_cert=cert_file,
            client_key=key_file,
            certificate=None if cert_file is None else ClientCertificate(cert_file, key_file),
        )
        options.authorization()
        return options

    def authorization(self) -> dict[str, str]:
        """Return the header with the token. Its file is read each time, because the token is replaced there."""
        token = self.token
        if token is None and self.token_file is not None:
            token = _read_secret(self.token_file)
        if token is None:
            return {}
        if not (token.isascii() and token.isprintable() and token.strip()):
            raise _invalid("the token holds characters that cannot be sent in a header", "copy it again")
        return {"authorization": f"Bearer {token.strip()}"}

    def tls(self) -> ssl.SSLContext:
        """Return a TLS configuration that trusts the given authority alone, or else those of the system."""
        try:
            context = ssl.create_default_context(cafile=self.cacert)
        except OSError as error:
            raise _invalid(f"the CA certificate cannot be used: {error}", f"look at `{self.cacert}`") from error
        self.load_client_certificate(context)
        return context

    def load_client_certificate(self, context: ssl.SSLContext) -> None:
        """Use the client certificate that is in its file now, for new connections."""
        if self.certificate is None:
            return
        try:
            self.certificate.load_into(context)
        except OSError as error:
            files = f"look at `{self.client_cert}` and `{self.client_key}`"
            raise _invalid(f"the client certificate or its key cannot be used: {error}", files) from error


def _checked_address(address: str) -> str:
    try:
        url = urlsplit(address)
        host, _ = url.hostname, url.port
    except ValueError:
        host = None
    extras = host and (url.username or url.password or url.path.strip("/") or url.query or url.fragment)
    if not host or extras or url.scheme not in {"http", "https"}:
        # The address may hold a password, so it is not repeated.
        raise _invalid("an address is not of the form `https://node-1:7800`", "see REVOLVE_ADDR")
    if url.scheme == "http" and not is_loopback(host):
        message = f"the token would be sent in plain text to `{address}`"
        raise RevolveError(message, code="plaintext", remedy="write https:// in the place of http://")
    return address.rstrip("/")


def is_loopback(host: str) -> bool:
    """Whether `host` is this machine."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _read_secret(path: Path) -> str:
    try:
        if os.name == "posix" and path.stat().st_mode & 0o007:
            message = f"`{path}` holds a secret, and everyone on this machine may read it"
            raise _invalid(message, f"chmod 600 {path}")
        content = path.read_bytes()
        # Windows editors and PowerShell write a byte order mark.
        encoding = "utf-16" if content.startswith(b"\xff\xfe") else "utf-8-sig"
        return content.decode(encoding, errors="replace").strip()
    except OSError as error:
        raise _invalid(f"the token file cannot be read: {error}", "see REVOLVE_TOKEN_FILE") from error


def _invalid(message: str, remedy: str) -> RevolveError:
    return RevolveError(message, code="invalid_options", remedy=remedy)


def _variable(name: str) -> str | None:
    """Return what an environment variable holds, if that is not empty."""
    return os.environ.get(name) or None


def _path(path: StrPath | None) -> Path | None:
    return None if path is None else Path(path)
