"""The operations of all clients, in the form that the checker needs.

An object is what can be checked on its own: a list, or the accounts of a bank. Both are a sequence
of rows to which each write adds one, so a read shows how many writes came before it. A write of
unknown outcome may take effect at any later time, or never. It never counts as failed.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Literal

import attrs
from attrs import define, evolve, field, frozen

type Outcome = Literal["acknowledged", "rejected", "unknown"]
"""A write has happened, has certainly not happened, or may happen now or later."""

ACCOUNTS: Final = 5
"""The number of accounts in each bank. All begin with 0, and may be overdrawn."""


@frozen
class Write:
    """One more row. ``value`` is unique in its object. A transfer also moves ``amount``."""

    value: int
    source: int = 0
    target: int = 0
    amount: int = 0
    position: int = 0
    """The position of this write's row in its object, counted from 1, or 0 if it is unknown.
    Transfers return it."""


@frozen
class Read:
    """``values`` and ``balances`` are None if the read did not select them."""

    count: int
    values: tuple[int, ...] | None = None
    balances: tuple[int, ...] | None = None


@frozen
class Operation:
    """``begun`` and ``ended`` are nanoseconds of one monotonic clock."""

    object: str
    client: int
    begun: int
    ended: int
    did: Write | Read

    def __str__(self) -> str:
        times = f"{self.begun / 1e9:9.3f} to {self.ended / 1e9:9.3f} s"
        did = self.did
        if isinstance(did, Read):
            values = f" {list(did.values)}" if did.values is not None else ""
            balances = f", balances {list(did.balances)}" if did.balances is not None else ""
            return f"{times}  client {self.client} reads {did.count} rows{values}{balances}"
        moved = f", which moves {did.amount} from account {did.source} to {did.target}"
        row = f", row {did.position}" if did.position else ""
        return f"{times}  client {self.client} adds {did.value}{moved if did.amount else ''}{row}"


@define
class History:
    """``certain`` has the acknowledged operations, and ``unknown`` the writes of unknown outcome."""

    place: Path
    certain: list[Operation] = field(factory=list[Operation])
    unknown: list[Operation] = field(factory=list[Operation])

    def add(self, kind: str, operation: Operation, outcome: Outcome, because: str = "") -> None:

        did = operation.did
        if outcome == "acknowledged":
            self.certain.append(operation)
        elif outcome == "unknown" and isinstance(did, Write):
            self.unknown.append(operation)
        line = {"kind": kind, "outcome": outcome, "because": because}
        with self.place.open("a", encoding="utf-8") as file:
            file.write(json.dumps({**line, **attrs.asdict(operation)}) + "\n")

    def judged(self) -> dict[str, list[Operation]]:
        """The operations of each object, as a checker needs them: see :func:`bounded`."""
        found: defaultdict[str, tuple[list[Operation], list[Operation]]]
        found = defaultdict(lambda: ([], []))
        for of, operations in enumerate((self.certain, self.unknown)):
            for operation in operations:
                found[operation.object][of].append(operation)
        return {name: bounded(*both) for name, both in found.items()}


def bounded(certain: Sequence[Operation], unknown: Iterable[Operation]) -> list[Operation]:
    """The operations of one object, with an end for each.

    A write of unknown outcome may take effect at any later time, and a checker would have to try
    them all. The longest read says more, because it names every row. If a write is not among them,
    nobody has seen it, and it is left out. Otherwise it had happened when somebody first saw its
    row or a later one."""
    reads = [operation.did for operation in certain if isinstance(operation.did, Read)]
    named = max((read.values or () for read in reads), key=len, default=())
    places = {value: place for place, value in enumerate(named, 1)}
    reached = [(_rows(operation), operation.ended) for operation in certain]
    all_named = all(count <= len(named) for count, _ in reached)
    last = max((ended for _, ended in reached), default=0)
    found = list(certain)
    for operation in unknown:
        assert isinstance(operation.did, Write)
        if place := places.get(operation.did.value):
            ended = min(ended for count, ended in reached if count >= place)
            did = evolve(operation.did, position=place) if operation.did.amount else operation.did
            found.append(evolve(operation, ended=max(ended, operation.begun), did=did))
        elif not all_named:
            found.append(evolve(operation, ended=max(last, operation.begun)))
    return sorted(found, key=lambda operation: operation.begun)


def _rows(operation: Operation) -> int:
    """How many rows there were, at least, when this ended."""
    did = operation.did
    return did.count if isinstance(did, Read) else did.position
