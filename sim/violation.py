"""The exception that ends a simulated run at the event that violates an invariant."""

from __future__ import annotations

import traceback
from pathlib import Path


class Violation(Exception):
    """Raised when a simulated run violates an invariant.

    Args:
        invariant: The number of the violated rule, such as P32, in ``specs/design/``, or the name
            of the check.
        what: A description of what has happened in this run.
    """

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")
        self.invariant = invariant
        self.what = what


def place(error: BaseException) -> str:
    """Return the place at which an exception was raised, as ``file:line``."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{Path(frame.filename).name}:{frame.lineno}"
