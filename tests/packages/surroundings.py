"""What test.sh has made, and how the tests wait."""

import os
import re
import time
from collections.abc import Callable
from pathlib import Path

from release import ROOT, PackError

WORK = Path(os.environ["REVOLVE_TEST_WORK"])
PROGRAM = WORK / "revolve"
DIST = WORK / "dist"
WITHIN_S = 120


def packed(pattern: str) -> Path:
    [file] = DIST.glob(pattern)
    return file


def blocks(page: str, language: str) -> list[str]:
    """Return the code blocks of a page for operators."""
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", (ROOT / f"docs/operate/{page}.md").read_text())


def eventually[T](check: Callable[[], T]) -> T:
    """Repeat `check` until its commands succeed and its assertions hold."""
    deadline = time.monotonic() + WITHIN_S
    while True:
        try:
            return check()
        except AssertionError, PackError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
