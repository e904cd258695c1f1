"""Storage for the feed position from which a subscription resumes after a restart."""

import os
from pathlib import Path
from typing import Protocol

from ._options import StrPath


class Place(Protocol):
    """Durable storage for the feed position, which is a short string."""

    def load(self) -> str | None:
        """Return the last saved text, or `None` if nothing has been saved."""

    def save(self, text: str) -> None:
        """Save `text` durably, so that it survives a crash of the host."""


class FilePlace:
    """Stores the feed position in a file, which is replaced atomically. Each subscription needs its own file."""

    def __init__(self, path: StrPath) -> None:
        self._path = Path(path)

    def load(self) -> str | None:
        """Return the file's contents, or `None` if it does not exist."""
        try:
            return self._path.read_text()
        except FileNotFoundError:
            return None

    def save(self, text: str) -> None:
        """Replace the file."""
        new = self._path.with_name(f"{self._path.name}.new")
        with new.open("w") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        new.replace(self._path)
