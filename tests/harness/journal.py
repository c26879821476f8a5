"""What the run did and was told, in a file of its own, and the figures that it prints at the
end."""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any


class Journal:
    """``late``: what took longer than it may; it fails the run at its end, since rows may still be
    compared after it."""

    def __init__(self, place: Path) -> None:
        self.began = time.monotonic()
        self.counts: Counter[str] = Counter()
        self.late: list[str] = []
        self.gap = (0.0, "")
        self.recent: list[str] = []
        self._file = place.open("a", encoding="utf-8")

    @property
    def now(self) -> float:
        return time.monotonic() - self.began

    def write(self, **what: Any) -> None:
        """A line in the file alone."""
        self._file.write(json.dumps({"at": round(self.now, 3), **what}) + "\n")

    def say(self, what: str) -> None:
        """A line for whoever looks on."""
        self.write(said=what)
        self._file.flush()
        self.recent.append(f"{self.now:7.1f} s  {what}")
        sys.stdout.write(f"{self.recent[-1]}\n")
        sys.stdout.flush()

    def is_late(self, what: str) -> None:
        self.late.append(f"{self.now:.1f} s: {what}")
        self.say(f"TOO LATE: {what}")

    def answered(self, database: str, waited: float) -> None:
        """``waited``: seconds in which somebody asked this database and nobody had an answer."""
        self.gap = max(self.gap, (waited, f"{database}, until {self.now:.0f} s"))

    def close(self) -> None:
        self._file.close()
