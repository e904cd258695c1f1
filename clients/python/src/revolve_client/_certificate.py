"""The client certificate, which is renewed while the client follows the feed."""

import logging
import os
import re
import shutil
import ssl
import tempfile
import threading
import time
from functools import partial
from pathlib import Path
from weakref import WeakSet

from ._error import RevolveError
from ._steps import BlockingCall, Request, Steps, send

logger = logging.getLogger("revolve_client")

RETRY_SECONDS = 30.0
REFUSED_SECONDS = 3600.0
"""Retry delay after a refusal: the certificate is from another CA, or the node is too old for this request."""
_BLOCK = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


class ClientCertificate:
    """The certificate in a file, or its renewal if the file cannot be replaced."""

    def __init__(self, file: Path, key_file: Path | None) -> None:
        self._file, self._key_file = file, key_file or file
        self._renewals: dict[bytes, bytes] = {}
        """The latest renewed certificate, keyed by the file contents that it supersedes."""
        self._contexts: WeakSet[ssl.SSLContext] = WeakSet()
        self._next_check = 0.0
        self._lock = threading.Lock()

    def load_into(self, context: ssl.SSLContext) -> None:
        """Use the current certificate for new connections, and each later renewal too."""
        with self._lock:
            self._contexts.add(context)
            renewed = self._renewals.get(self._file.read_bytes())
            if renewed is None:
                context.load_cert_chain(self._file, self._key_file)
            else:
                self._load_text(context, renewed)

    def renew_if_due(self, server: str) -> Steps[None]:
        """Let the cluster decide whether the certificate needs a renewal."""
        # The monotonic clock does not advance while the host is suspended.
        if time.time() < self._next_check:
            return
        self._next_check = time.time() + RETRY_SECONDS
        # The next request then opens a connection with the new certificate.
        headers = {"connection": "close"}
        request = Request(server=server, method="POST", path="/v1/certificates/renew", headers=headers, body={})
        response = yield from send(request)
        if isinstance(response, RevolveError):
            logger.debug("failed to renew the client certificate: %s", response)
            if response.status is not None and not response.retryable:
                self._next_check = time.time() + REFUSED_SECONDS
            return
        self._next_check = time.time() + response.get("checkAfterSeconds", REFUSED_SECONDS)
        if response.get("certificate"):
            yield BlockingCall(partial(self._store, response["certificate"].strip().encode()))

    def _store(self, renewed: bytes) -> None:
        try:
            with self._lock:
                # The files may have been replaced since the connection was opened, so the key is checked first.
                for context in [ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), *self._contexts]:
                    self._load_text(context, renewed)
                text = self._file.read_bytes()
                self._renewals = {text: renewed}
                # The file may hold the key too.
                _replace(self._file.resolve(), _BLOCK.sub(renewed, text, count=1))
        except OSError as error:
            logger.warning("failed to save the renewed client certificate; a restart will use the old one: %s", error)

    def _load_text(self, context: ssl.SSLContext, certificate: bytes) -> None:
        # The `ssl` module reads certificates only from files.
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "certificate.pem")
            file.write_bytes(certificate)
            context.load_cert_chain(file, self._key_file)


def _replace(path: Path, content: bytes) -> None:
    with tempfile.TemporaryDirectory(dir=path.parent) as directory:
        new = Path(directory, path.name)
        with new.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        shutil.copymode(path, new)
        new.replace(path)
