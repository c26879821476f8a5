"""The exception that a broken law raises in the simulator.

It ends the run where the law was broken, with the facts in its text. :func:`place` says where any
other exception came from.
"""

from __future__ import annotations

import traceback
from pathlib import Path


class Violation(Exception):
    """A safety invariant does not hold. ``invariant``: the P- or F-number that was broken;
    ``what``: the facts of this case."""

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")
        self.invariant = invariant
        self.what = what


def place(error: BaseException) -> str:
    """Where an exception was raised: file and line."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{Path(frame.filename).name}:{frame.lineno}"
