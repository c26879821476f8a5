"""Selects an application's databases by a pattern, in pages, so that no step of the event loop
walks all of them."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from typing import Final

import trio

from protocol.cluster import directory
from protocol.ids import DatabaseName
from protocol.state.node import NodeState
from protocol.wire.records import Record

PAGE: Final = 1000
"""How many names are examined in one step, and how many databases a page has at most."""


class Selection:
    """A cursor over the databases whose names match a pattern and sort after ``after``, in the
    order of their names. It sees the databases that are created ahead of it, but not those behind
    it."""

    def __init__(self, state: NodeState, app: str, match: str, after: str = "") -> None:
        self._state = state
        self._app = app
        self._match = match
        self._prefix = re.split(r"[*?[]", match)[0]
        self._after = after
        self._has_ended = False

    def __aiter__(self) -> Selection:
        return self

    async def __anext__(self) -> list[Record]:
        """Return the next page, without the quarantined databases, which never run. There is at
        least one page, which may be empty."""
        if self._has_ended:
            raise StopAsyncIteration
        records = await self.take(PAGE)
        self._has_ended = len(records) < PAGE
        return [record for record in records if record.phase != "quarantined"]

    async def take(self, limit: int) -> list[Record]:
        """Return the records of the next ``limit`` databases, or of fewer if no more are left. If
        several records have one name, one that has not lost that name to another (is not
        quarantined) is preferred."""
        records: list[Record] = []
        has_more = True
        while has_more and len(records) < limit:
            await trio.lowlevel.checkpoint()
            names, has_more = self._names(self._after)
            for name in names:
                if len(records) == limit:
                    break
                self._after = name
                if fnmatchcase(name, self._match):
                    internal = DatabaseName.internal_of(self._app, name)
                    record = directory.chosen(self._state, internal)
                    records.append(record or self._state.living(internal)[0])
        return records

    async def count(self) -> int:
        """Return how many databases are left. That needs a walk over their names only if the
        pattern is more than a prefix."""
        app = self._app
        if self._match == f"{self._prefix}*":
            return self._state.catalog.names.count(f"{app}/{self._prefix}", f"{app}/{self._after}")
        count = 0
        after = self._after
        while True:
            names, has_more = self._names(after)
            count += sum(fnmatchcase(name, self._match) for name in names)
            if not has_more:
                return count
            after = names[-1]
            await trio.lowlevel.checkpoint()

    def _names(self, after: str) -> tuple[list[str], bool]:
        """Return the next names that have the pattern's prefix, and whether more follow."""
        app = self._app
        index = self._state.catalog.names
        labels, has_more = index.page(f"{app}/{self._prefix}", f"{app}/{after}", PAGE)
        return [label.partition("/")[2] for label in labels], has_more
