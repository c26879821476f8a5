"""What the clients of one database were told, and what must therefore be in it. Nothing of the
project is used here: this file says what is right, whatever the project believes.

Every write carries a tag of its own, and leaves it in a row. So each copy of the database tells
which writes happened, and how often:

- acknowledged: its tag is there once;
- refused (the answer said that nothing happened): it is not there;
- in doubt: once or not at all. What a strong read has shown stays there. What is not there after a
  clean sleep never comes: then no process lives that could still have it.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Literal

Verdict = Literal["acknowledged", "refused", "in doubt"]
Copy = dict[str, list[list[Any]]]
"""The rows of each table, as one member gave them."""

ACCOUNTS = 8
OPENING = 1_000
"""What is on each account at first."""
NOTES = 24
SLOTS = 24
"""Rows of ``ballast``, which are written over and over: the database stays small, and its logs
grow."""

COSTLY = "cost AS (iif(size < 1 << 20, 0, length(hex(zeroblob(size / 2))))) STORED"
"""Each rqlited computes a generated column itself, so a large size takes its memory."""
TABLES = {
    "entries": (f"tag TEXT, size INTEGER, {COSTLY}", "tag, size"),
    "notes": ("tags TEXT", "tags"),
    "moves": (
        "tag TEXT, source INTEGER, target INTEGER, amount INTEGER",
        "tag, source, target, amount",
    ),
    "accounts": ("amount INTEGER", "amount"),
    # A filler is its tag again and again: whatever is left without it was not written by us.
    "ballast": ("tag TEXT, filler TEXT", "tag, length(filler), length(replace(filler, tag, ''))"),
}
"""Of each table its columns beside ``id``, and what is compared."""


class RowsWrong(Exception):
    """A copy is not what clients were told: the run ends. ``member``: the number of the node whose
    copy it is; 0: of several."""

    def __init__(self, database: str, member: int, how: str, rows: list[str]) -> None:
        super().__init__(f"{database}, node {member}, {how}: {len(rows)} differences")
        self.database, self.member, self.rows = database, member, rows


@dataclass
class Write:
    """``values``: what its row must hold beside the tag; of ballast its ``id`` and how often its
    filler repeats the tag. ``at``: seconds of the run, when the client was told."""

    tag: str
    table: str
    values: tuple[int, ...]
    verdict: Verdict = "in doubt"
    at: float = 0.0
    because: str = ""

    def __str__(self) -> str:
        return (
            f"{self.table} {self.tag} {self.values}, {self.verdict} at {self.at:.1f} s "
            f"({self.because})"
        )


@dataclass
class Ledger:
    """``slots``: the write that a row of ballast certainly had; a later one in doubt may have taken
    its place."""

    writes: dict[str, Write] = field(default_factory=dict)
    slots: dict[int, Write] = field(default_factory=dict)
    count: int = 0

    def begin(self, table: str, *values: int) -> Write:
        """A write that is about to be sent: from now on it may happen."""
        self.count += 1
        write = Write(f"{self.count:x}.", table, values)
        self.writes[write.tag] = write
        return write

    def end(self, write: Write, verdict: Verdict, at: float, because: str) -> None:
        write.verdict, write.at, write.because = verdict, at, because
        if write.table == "ballast" and verdict == "acknowledged":
            self._hold(write)

    def _hold(self, write: Write) -> None:
        """Ballast is written over, so only the last certain write of a slot is remembered, and
        those in doubt."""
        before = self.slots.get(write.values[0])
        if before is not None and before is not write:
            self.writes.pop(before.tag, None)
        self.slots[write.values[0]] = write

    def differences(self, copy: Copy) -> list[str]:
        """What is wrong with a copy, a sentence for each row; empty when it is right."""
        wrong: list[str] = []
        found = [("entries", tag, (size,)) for _, tag, size in copy["entries"]]
        found += [
            ("notes", f"{tag}.", (row,))
            for row, tags in copy["notes"]
            for tag in tags.split(".")[:-1]
        ]
        found += [("moves", tag, tuple(values)) for _, tag, *values in copy["moves"]]
        times = Counter(tag for _, tag, _ in found)
        for table, tag, values in found:
            write = self.writes.get(tag)
            if write is None:
                wrong.append(f"{table} {tag} {values} is there: nobody wrote it, or it was deleted")
            elif (write.table, write.values) != (table, values):
                wrong.append(f"{table} {tag} {values} is there, and was written as {write}")
        for write in self.writes.values():
            if write.table == "ballast":
                continue
            if times[write.tag] > 1:
                wrong.append(f"{times[write.tag]} times there: {write}")
            elif write.verdict == "acknowledged" and not times[write.tag]:
                wrong.append(f"missing: {write}")
            elif write.verdict == "refused" and times[write.tag]:
                wrong.append(f"there, and should not be: {write}")
        return wrong + self._sums(copy) + self._ballast(copy)

    def _sums(self, copy: Copy) -> list[str]:
        """Each account has what it had at first and what the moves that are there brought and
        took."""
        due = dict.fromkeys(range(1, ACCOUNTS + 1), OPENING)
        for _, _, source, target, amount in copy["moves"]:
            due[source] -= amount
            due[target] += amount
        has = dict(copy["accounts"])
        return [] if has == due else [f"the accounts have {has}, by the moves that are there {due}"]

    def _ballast(self, copy: Copy) -> list[str]:
        wrong = (
            [f"ballast has the rows {[row[0] for row in copy['ballast']]}"]
            if len(copy["ballast"]) != SLOTS
            else []
        )
        for slot, tag, size, odd in copy["ballast"]:
            write = self.writes.get(tag)
            if odd or (
                write is not None and (write.values[0], write.values[1] * len(tag)) != (slot, size)
            ):
                wrong.append(
                    f"ballast {slot} has {size} characters of {tag or 'nothing'}, "
                    f"{odd} odd ones; written as {write}"
                )
            elif write is None and (tag or slot in self.slots):
                wrong.append(
                    f"ballast {slot} has {tag or 'nothing'}; the last that was "
                    f"acknowledged: {self.slots.get(slot)}"
                )
            elif write is not None and write.verdict == "refused":
                wrong.append(f"there, and should not be: {write}")
        return wrong

    def settle(self, copy: Copy, *, slept: bool) -> None:
        """A strong read gave this, and it was right. ``slept``: after a clean sleep, so that
        nothing is on its way any more."""
        there = {row[1] for table in ("entries", "moves", "ballast") for row in copy[table]}
        there |= {f"{tag}." for _, tags in copy["notes"] for tag in tags.split(".")}
        for write in [one for one in self.writes.values() if one.verdict == "in doubt"]:
            if write.tag in there:
                write.verdict = "acknowledged"
                write.because += "; seen by a strong read"
                if write.table == "ballast":
                    self._hold(write)
            elif slept:
                write.verdict = "refused"
                write.because += "; not there after a clean sleep"

    def swept(self) -> None:
        """All rows but those of ballast were deleted, and the accounts have what they had at first:
        no tag from before may come back."""
        self.writes = {write.tag: write for write in self.slots.values()}
