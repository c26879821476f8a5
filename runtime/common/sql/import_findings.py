"""The warnings and notes of an import. A sandbox sends them to the gateway worker, which adds them
to its response. They have a module of their own, so that the worker can use it without the code
that runs the import."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

_SENTENCES: Final = 100
_CHARACTERS: Final = 800
MAX_BYTES: Final = 1 << 20
"""An upper bound on the size of :meth:`Findings.shortened`, when it is encoded as JSON."""


class Findings(Struct):
    """What an import has checked and found, as sentences for the person who imports the
    database."""

    checked: list[str] = []
    """The checks that have run."""
    warnings: list[str] = []
    """What will not work in the imported database: statements that fail, and searches that return
    wrong rows."""
    notes: list[str] = []
    """What the import has changed or left out, and rows that violate a constraint."""

    def shortened(self) -> Findings:
        """Return a copy of bounded size, since a file may have any number of broken tables."""
        return Findings(self.checked, _shortened(self.warnings), _shortened(self.notes))


def _shortened(sentences: list[str]) -> list[str]:
    kept = [sentence[:_CHARACTERS] for sentence in sentences[:_SENTENCES]]
    if len(sentences) > _SENTENCES:
        kept.append(f"{len(sentences) - _SENTENCES:,} more are not listed")
    return kept


def converted(column: str) -> str:
    """Return the note for a ``table.column`` whose values had another type in the source."""
    return f"converted values in {column} to the column's type, which they lacked in the source"
