"""The exception that ends a simulated run at the event that violates an invariant."""

from __future__ import annotations

import traceback
from pathlib import Path


class Violation(Exception):
    """An invariant does not hold.

    Args:
        invariant: Its P, H or R number in ``specs/design/``, or the name of the check.
        what: The facts of this case.
    """

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")
        self.invariant = invariant
        self.what = what


def place(error: BaseException) -> str:
    """Return the place at which an exception was raised, as ``file:line``."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{Path(frame.filename).name}:{frame.lineno}"
