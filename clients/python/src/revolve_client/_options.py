"""Connection options, from arguments or from the environment variables that the CLI also reads."""

import ipaddress
import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from ._certificate import ClientCertificate
from ._error import RevolveError

type StrPath = str | os.PathLike[str]

DEFAULT_ADDRESS = "http://127.0.0.1:7800"


@dataclass
class TokenFile:
    """A file that may be missing or empty while its token is being replaced."""

    path: Path
    last: str = field(default="", repr=False)

    def read(self) -> str:
        """Return the token that the file holds, or else the last one that it held."""
        try:
            self.last = _read_secret(self.path) or self.last
        except OSError as error:
            if not (self.last and isinstance(error, FileNotFoundError)):
                raise _invalid(f"failed to read the token file: {error}", "check REVOLVE_TOKEN_FILE") from error
        return self.last


@dataclass(frozen=True, kw_only=True)
class Options:
    """Validated client options."""

    addresses: tuple[str, ...]
    token: str | None = field(repr=False)
    token_file: TokenFile | None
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
        """Validate the options, reading omitted ones from the environment."""
        if token is None and token_file is None:
            token, token_file = _getenv("REVOLVE_TOKEN"), _getenv("REVOLVE_TOKEN_FILE")
        addr = addr or _getenv("REVOLVE_ADDR") or DEFAULT_ADDRESS
        addresses = addr.split(",") if isinstance(addr, str) else addr
        cert_file = _path(client_cert or _getenv("REVOLVE_CLIENT_CERT"))
        key_file = _path(client_key or _getenv("REVOLVE_CLIENT_KEY"))
        options = cls(
            addresses=tuple(_validate_address(address.strip()) for address in addresses),
            token=token,
            token_file=None if token_file is None else TokenFile(Path(token_file)),
            cacert=_path(cacert or _getenv("REVOLVE_CACERT")),
            client_cert=cert_file,
            client_key=key_file,
            certificate=None if cert_file is None else ClientCertificate(cert_file, key_file),
        )
        options.authorization()
        return options

    def authorization(self) -> dict[str, str]:
        """Return the authorization header. The token file is read on every call, so that it can be replaced."""
        token = self.token
        if token is None and self.token_file is not None:
            token = self.token_file.read()
        if token is None:
            return {}
        if not (token.isascii() and token.isprintable() and token.strip()):
            raise _invalid("the token contains characters that cannot be sent in a header", "copy it again")
        return {"authorization": f"Bearer {token.strip()}"}

    def tls(self) -> ssl.SSLContext:
        """Return a TLS context that trusts only the configured CA, or the system's CAs if there is none."""
        try:
            context = ssl.create_default_context(cafile=self.cacert)
        except OSError as error:
            raise _invalid(f"failed to load the CA certificate: {error}", f"check `{self.cacert}`") from error
        self.load_client_certificate(context)
        return context

    def load_client_certificate(self, context: ssl.SSLContext) -> None:
        """Reload the client certificate from its file, for new connections."""
        if self.certificate is None:
            return
        try:
            self.certificate.load_into(context)
        except OSError as error:
            remedy = f"check `{self.client_cert}` and `{self.client_key}`"
            raise _invalid(f"failed to load the client certificate or its key: {error}", remedy) from error


def _validate_address(address: str) -> str:
    try:
        url = urlsplit(address)
        host, _ = url.hostname, url.port
    except ValueError:
        host = None
    extras = host and (url.username or url.password or url.path.strip("/") or url.query or url.fragment)
    if not host or extras or url.scheme not in {"http", "https"}:
        # The address may contain a password, so the error omits it.
        raise _invalid("an address is not of the form `https://node-1:7800`", "check REVOLVE_ADDR")
    if url.scheme == "http" and not is_loopback(host):
        message = f"the token would be sent in plain text to `{address}`"
        raise RevolveError(message, code="plaintext", remedy="use https:// instead of http://")
    return address.rstrip("/")


def is_loopback(host: str) -> bool:
    """Whether `host` is a loopback address or `localhost`."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _read_secret(path: Path) -> str:
    if os.name == "posix" and path.stat().st_mode & 0o007:
        message = f"`{path}` holds a secret, and every user of this host can access it"
        raise _invalid(message, f"chmod 600 {path}")
    content = path.read_bytes()
    # Windows editors and PowerShell write a byte order mark.
    encoding = "utf-16" if content.startswith(b"\xff\xfe") else "utf-8-sig"
    return content.decode(encoding, errors="replace").strip()


def _invalid(message: str, remedy: str) -> RevolveError:
    return RevolveError(message, code="invalid_options", remedy=remedy)


def _getenv(name: str) -> str | None:
    """Return the value of an environment variable, or `None` if it is unset or empty."""
    return os.environ.get(name) or None


def _path(path: StrPath | None) -> Path | None:
    return None if path is None else Path(path)
