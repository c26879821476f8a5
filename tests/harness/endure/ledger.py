"""The oracle: which rows a database must have, given the responses to its writes. It uses nothing
of Torpor, so it cannot share Torpor's mistakes.

Every write leaves a unique tag in a row, so a replica shows which writes happened, and how often:

- acknowledged: its tag is there once.
- rejected: its tag is not there.
- unknown: once or not at all. What a strong read has shown must stay. What is missing after a clean
  hibernation must never appear, since no process is left that could hold it.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from tests.harness.clients import Outcome

Tables = dict[str, list[list[Any]]]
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
    """A replica contradicts the ledger, which ends the run. ``member`` is its node's number, or 0
    for several."""

    def __init__(self, database: str, member: int, how: str, rows: list[str]) -> None:
        super().__init__(f"{database}, node {member}, {how}: {len(rows)} differences")
        self.database, self.member, self.rows = database, member, rows


@dataclass
class Write:
    """``values`` is what its row must hold besides the tag; for ballast, the row's ``id`` and how
    often the filler repeats the tag. ``at`` is when the response came, in seconds of the run."""

    tag: str
    table: str
    values: tuple[int, ...]
    outcome: Outcome = "unknown"
    at: float = 0.0
    because: str = ""

    def __str__(self) -> str:
        return (
            f"{self.table} {self.tag} {self.values}, {self.outcome} at {self.at:.1f} s "
            f"({self.because})"
        )


@dataclass
class Ledger:
    """``slots``: the write that a row of ballast certainly had; a later one in doubt may have taken
    its place."""

    writes: dict[str, Write] = field(default_factory=dict[str, Write])
    slots: dict[int, Write] = field(default_factory=dict[int, Write])
    count: int = 0

    def begin(self, table: str, *values: int) -> Write:
        """A write that is about to be sent: from now on it may happen."""
        self.count += 1
        write = Write(f"{self.count:x}.", table, values)
        self.writes[write.tag] = write
        return write

    def end(self, write: Write, outcome: Outcome, at: float, because: str) -> None:
        write.outcome, write.at, write.because = outcome, at, because
        if write.table == "ballast" and outcome == "acknowledged":
            self._hold(write)

    def _hold(self, write: Write) -> None:
        """Ballast is written over, so only the last certain write of a slot is remembered, and
        those in doubt."""
        before = self.slots.get(write.values[0])
        if before is not None and before is not write:
            self.writes.pop(before.tag, None)
        self.slots[write.values[0]] = write

    def differences(self, tables: Tables) -> list[str]:
        """One sentence for each wrong row. Empty if the tables are right."""
        wrong: list[str] = []
        found = [("entries", tag, (size,)) for _, tag, size in tables["entries"]]
        found += [
            ("notes", f"{tag}.", (row,))
            for row, tags in tables["notes"]
            for tag in tags.split(".")[:-1]
        ]
        found += [("moves", tag, tuple(values)) for _, tag, *values in tables["moves"]]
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
            elif write.outcome == "acknowledged" and not times[write.tag]:
                wrong.append(f"missing: {write}")
            elif write.outcome == "rejected" and times[write.tag]:
                wrong.append(f"there, and should not be: {write}")
        return wrong + self._sums(tables) + self._ballast(tables)

    def _sums(self, tables: Tables) -> list[str]:
        """Each account has what it had at first and what the moves that are there brought and
        took."""
        due = dict.fromkeys(range(1, ACCOUNTS + 1), OPENING)
        for _, _, source, target, amount in tables["moves"]:
            due[source] -= amount
            due[target] += amount
        has = {row[0]: row[1] for row in tables["accounts"]}
        return [] if has == due else [f"the accounts have {has}, by the moves that are there {due}"]

    def _ballast(self, tables: Tables) -> list[str]:
        wrong = (
            [f"ballast has the rows {[row[0] for row in tables['ballast']]}"]
            if len(tables["ballast"]) != SLOTS
            else []
        )
        for slot, tag, size, odd in tables["ballast"]:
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
            elif write is not None and write.outcome == "rejected":
                wrong.append(f"there, and should not be: {write}")
        return wrong

    def resolve(self, tables: Tables, *, slept: bool) -> None:
        """Resolve unknown outcomes by a correct strong read. ``slept``: it followed a clean
        hibernation, so no write is still in flight."""
        there = {row[1] for table in ("entries", "moves", "ballast") for row in tables[table]}
        there |= {f"{tag}." for _, tags in tables["notes"] for tag in tags.split(".")}
        for write in [one for one in self.writes.values() if one.outcome == "unknown"]:
            if write.tag in there:
                write.outcome = "acknowledged"
                write.because += "; seen by a strong read"
                if write.table == "ballast":
                    self._hold(write)
            elif slept:
                write.outcome = "rejected"
                write.because += "; not there after a clean sleep"

    def swept(self) -> None:
        """All rows but those of ballast were deleted, and the accounts have what they had at first:
        no tag from before may come back."""
        self.writes = {write.tag: write for write in self.slots.values()}
