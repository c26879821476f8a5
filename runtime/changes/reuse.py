"""Finds the keys that were given to other rows after a write.

SQLite gives the id of a deleted row to a new one, unless its table has AUTOINCREMENT. The present
rows do not show that, so a revert would take the new row for the old one. The later writes do.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import orjson

from protocol.wire.records import Position
from runtime.history import commands
from runtime.history.segment import Write
from runtime.history.service import Histories
from runtime.machine import threads
from runtime.sql import lexer
from runtime.sql.messages import Effect, Reused

_KEY_BYTES: Final = 128 << 10
"""With more keys than this, their tables are named instead."""


class Reuse:
    """Is given the effects that follow one, in their order."""

    def __init__(self, effect: Effect) -> None:
        self.found = Reused()
        self._by_rowid = {
            change["table"] for change in _changes(effect) if change["key"].keys() & lexer.ROWIDS
        }
        self._deleted: dict[tuple[str, bytes], int] = {}
        """A hash of the first row that was deleted under each key."""
        self._bytes = 0

    def add(self, later: Effect) -> None:
        doubtful = {
            name for name in later.reload if name in later.tables and later.tables[name].deleted
        }
        doubtful.update(later.dropped)
        # VACUUM and the rebuild of a table give new row ids to a table without a primary key.
        doubtful |= self._by_rowid if later.schema else set[str]()
        for change in _changes(later):
            table, key = place = change["table"], orjson.dumps(change["key"])
            if change["op"] == "delete":
                self._deleted.setdefault(place, _hash(change["old"]))
            elif change["op"] == "insert" and place in self._deleted:
                if self._deleted.pop(place) == _hash(change["row"]):
                    continue  # The same row is back, as after a revert of its delete.
                self._bytes += len(key) + len(table)
                if self._bytes > _KEY_BYTES:
                    doubtful.add(table)
                else:
                    self.found.keys.setdefault(table, []).append(key.decode())
        self.found.tables |= doubtful


async def since(
    histories: Histories, incarnation: str, position: Position, request: str, effect: Effect
) -> Reused:
    """Return the keys that were reused after a request. Raises :class:`Gap` if the database was
    restored since, and other errors of history."""
    reuse, at, passed = Reuse(effect), Position(position.generation, position.index - 1), False

    def add(writes: list[Write]) -> None:
        nonlocal passed
        for origin in (origin for write in writes for origin in commands.origins(write.command)):
            if passed and (later := commands.effect_of(origin)) is not None:
                reuse.add(later)
            passed = passed or origin.get("request") == request

    present = await histories.resolve(incarnation)
    while True:
        writes, reached = await histories.writes_after(incarnation, at, present=present)
        if reached == at:
            return reuse.found
        await threads.run(add, writes)
        at = reached


def _changes(effect: Effect) -> Iterator[dict[str, Any]]:
    return iter(orjson.loads(effect.rows or "[]"))


def _hash(row: dict[str, Any]) -> int:
    return hash(orjson.dumps(row))
