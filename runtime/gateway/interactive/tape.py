"""What the cluster does again when a transaction commits.

Statements come in the order in which the client sent them. Between them stand conditions: each
result that the client was told has to come again, errors included. So a transaction commits exactly
if a client that did the same things now would be told the same (R21). Nothing else has to be
remembered of it, and ordinary writes pay nothing.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from attrs import define, field, frozen

from runtime.gateway.problems import Refusal
from runtime.gateway.sql.arguments import Arguments, Blob, Bound, bind
from runtime.gateway.sql.conditions import TOLD
from runtime.machine.quota import NOTHING

TOLD_BYTES: Final = 1 << 20
"""The conditions go into the log of each member, so they have a limit."""
READING_S: Final = 1.0
"""The processor time of all reads that have to be asked again: meanwhile no other write happens."""
SQL_BYTES: Final = 900_000
"""SQLite takes statements up to 1,000,000 bytes."""
PARTS: Final = 100_000
BYTES: Final = 32 << 20
"""The most statements and conditions of one transaction, and their size."""


@frozen
class Part:
    """A statement for the cluster."""

    statement: Bound
    of: str
    """The client's statement that it belongs to."""
    taken: str = ""
    """If it fails, somebody else has an id that was chosen for a row of this table."""


def _size(value: Any) -> int:
    if isinstance(value, Blob):
        return 2 * len(value.base64)
    return len(value) if isinstance(value, str) else 8


@define(eq=False)
class Tape:
    """The parts of one transaction. ``parameters``: the most that a statement may have."""

    parameters: int
    parts: list[Part] = field(factory=list[Part], init=False)
    writes: bool = field(default=False, init=False)
    growth: int = field(default=NOTHING, init=False)
    """What its writes may add to the database (:mod:`runtime.machine.quota`)."""
    spoiled: str = field(default="", init=False)
    """Why the transaction can only read from now on."""
    moment: datetime | None = field(default=None, init=False)
    """The time for all its defaults and triggers, since the first of them has needed one (R26)."""
    _bytes: int = field(default=0, init=False)
    _told: int = field(default=0, init=False)
    _reading: float = field(default=0.0, init=False)

    def check(self) -> None:
        """Raises :class:`Refusal` if nothing can be written any more."""
        if self.spoiled:
            raise Refusal(
                "sql-refused",
                f"this transaction can be rolled back, but not write any more: {self.spoiled}",
            )

    def add(self, sql: str, args: Arguments, of: str, taken: str = "") -> None:
        """A statement that writes, or that belongs to one."""
        if len(sql) > SQL_BYTES:
            self.spoil("it has changed more rows than can be checked")
        if self.spoiled:
            return
        self.parts.append(Part(bind(sql, args, self.parameters), of, taken))
        values = args.values() if isinstance(args, dict) else args or ()
        self._bytes += len(sql) + sum(_size(value) for value in values)
        if len(self.parts) > PARTS or self._bytes > BYTES:
            self.spoil(f"it has more than {PARTS} statements, or {BYTES >> 20} MiB of them")

    def told(self, condition: str, args: Arguments, text: str | None, of: str) -> None:
        """A condition that compares rows with this text."""
        self._told += len(text or "")
        if self._told > TOLD_BYTES:
            self.spoil(f"it has read more than {TOLD_BYTES >> 20} MiB, which must be checked")
        if self.spoiled:
            return
        if isinstance(args, dict):
            named: dict[str, Any] = {**args, TOLD: text}
            self.add(f"{condition}:{TOLD}", named, of)
        else:
            self.add(f"{condition}?", [*(args or ()), text], of)

    def took(self, seconds: float) -> None:
        """A read that has to be asked again took so long."""
        self._reading += seconds
        if self._reading > READING_S:
            self.spoil(f"its reads take longer than {READING_S:g} s, and must be asked again")

    def spoil(self, because: str) -> None:
        """From now on, nothing can be written."""
        self.spoiled = self.spoiled or because
        self.parts.clear()
