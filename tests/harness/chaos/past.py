"""Restores earlier states of the databases after the faults, and compares them with what clients were
told (H3).

While the faults last, a client asks for the position of "now". That is a read whose rows arrive
later: the export at this position goes into the history with the times of the question, so porcupine
judges it like any strong read. Positions of random writes have no such time. Each must be a prefix
of the final rows, with the balances that its transfers give, and no later one may be shorter.
"""

from __future__ import annotations

import random
import sqlite3
import time
from collections.abc import Sequence
from contextlib import closing
from itertools import pairwise
from typing import Final

import trio
from attrs import define, field, frozen

from protocol.wire.records import Position
from tests.harness.chaos.clients import CLIENTS, Database
from tests.harness.chaos.healing import for_each
from tests.harness.chaos.history import ACCOUNTS, History, Operation, Read, Write
from tests.harness.journal import Journal
from torpor import NotInHistory, TorporError, calls

INTERVAL: Final = 4.0
"""The longest pause between two questions, in seconds."""
NOTED: Final = 8
RANDOM: Final = 4
"""How many of the noted positions, and of the others, are restored for each database."""
TRIES: Final = 5
TIMEOUT: Final = 60.0
"""Seconds for one export."""


@frozen
class Noted:
    """An answer to "which position is now". Times are as in :class:`Operation`."""

    position: str
    begun: int
    ended: int


@frozen
class State:
    """The rows of an export. ``appends`` has (list, value) pairs. ``balances`` begins with a 0."""

    appends: tuple[tuple[int, int], ...] = ()
    moves: tuple[int, ...] = ()
    balances: tuple[int, ...] = ()

    def precedes(self, later: State) -> bool:
        appends, moves = later.appends[: len(self.appends)], later.moves[: len(self.moves)]
        return (self.appends, self.moves) == (appends, moves)


@define
class Past:
    databases: Sequence[Database]
    history: History
    chance: random.Random
    journal: Journal
    _noted: dict[str, list[Noted]] = field(factory=dict[str, list[Noted]])
    _began: float = field(factory=time.time)

    async def note_positions(self, over: trio.Event) -> None:
        """Ask a random gateway about a random database, until ``over`` is set."""
        while not over.is_set():
            await trio.sleep(self.chance.uniform(0, INTERVAL))
            database = self.chance.choice(self.databases)
            client, begun = database.gateways.any(self.chance), database.clock()
            try:
                position = await client.database(database.name).position()
            except TorporError:
                self.journal.counts["position of now: rejected"] += 1
                continue
            self.journal.counts["position of now: acknowledged"] += 1
            noted = Noted(position, begun, database.clock())
            self._noted.setdefault(database.name, []).append(noted)

    async def restore(self) -> None:
        """The faults are over, and nobody writes any more."""

        async def check(database: Database) -> None:
            try:
                await self._restore(database)
            except TorporError as error:
                self.journal.fail(f"{database.name}: its past cannot be restored: {error}")

        await for_each(self.databases, check)
        self.journal.log(f"{self.journal.counts['positions restored']} positions were restored")

    async def _restore(self, database: Database) -> None:
        noted = self._some(self._noted.get(database.name, []), NOTED)
        written = await self._positions(database)
        positions = {*self._some(written, RANDOM), *(note.position for note in noted)}
        states = {
            at: await self._export(database, at) for at in sorted(positions, key=Position.parse)
        }
        states["the end"] = await self._export(database, None)
        for note in noted:
            self._record(database, note, states[note.position])
        for (at, state), (later, following) in pairwise(states.items()):
            if not state.precedes(following):
                self.journal.fail(f"{database.name}: the rows at {at} are no prefix of {later}")
            if state.balances != self._balances(database, state.moves):
                self.journal.fail(f"{database.name}: the balances at {at} are {state.balances}")
        final = states["the end"]
        if written and not final.precedes(await self._export(database, written[0])):
            self.journal.fail(f"{database.name}: its history ends at {written[0]}, before its rows")

    def _some[T](self, items: Sequence[T], count: int) -> list[T]:
        return self.chance.sample(items, min(count, len(items)))

    async def _positions(self, database: Database) -> list[str]:
        """Return the positions of all writes, newest first. A gap fails the run, because no fault
        of a schedule may leave one. So does a write that a wrong clock has dated."""
        client, found, cursor = database.gateways.all().database(database.name), list[str](), None
        while True:
            page = await client.history(cursor=cursor, limit=250, timeout=TIMEOUT)
            for gap in page.gaps:
                self.journal.fail(f"{database.name}: its history has a gap: {gap}")
            for entry in page.entries:
                if not self._began <= entry.time <= time.time():
                    self.journal.fail(f"{database.name}: {entry.position} is dated {entry.time}")
            found += (entry.position for entry in page.entries)
            if (cursor := page.next_cursor) is None:
                return found

    async def _export(self, database: Database, at: str | None) -> State:
        """Raises ``TorporError``."""
        tries = 0
        while True:
            try:
                client = database.gateways.any(self.chance)
                image = await client.request(calls.backup(database.name, at), TIMEOUT)
            except TorporError as error:
                tries += 1
                if tries == TRIES or isinstance(error, NotInHistory):
                    raise
                await trio.sleep(1)
            else:
                self.journal.counts["positions restored"] += at is not None
                return self._read(image)

    def _read(self, image: bytes) -> State:
        path = self.history.place.with_name("export.sqlite")
        path.write_bytes(image)
        with closing(sqlite3.connect(f"file:{path}?immutable=1", uri=True)) as file:
            if not file.execute("SELECT 1 FROM sqlite_master WHERE name = 'accounts'").fetchall():
                return State(balances=(0,) * (ACCOUNTS + 1))
            return State(
                tuple(file.execute("SELECT list, value FROM appends ORDER BY id")),
                tuple(value for (value,) in file.execute("SELECT value FROM moves ORDER BY id")),
                (
                    0,
                    *(
                        amount
                        for (amount,) in file.execute("SELECT amount FROM accounts ORDER BY id")
                    ),
                ),
            )

    def _record(self, database: Database, noted: Noted, state: State) -> None:
        """Record this state as one read of the bank, and one read of each list."""
        reads = {"bank": Read(len(state.moves), state.moves, state.balances)}
        for number in range(database.lists + 1):
            values = tuple(value for whose, value in state.appends if whose == number)
            reads[f"list {number}"] = Read(len(values), values)
        for name, read in reads.items():
            done = Operation(f"{database.name}, {name}", CLIENTS, noted.begun, noted.ended, read)
            self.history.add(f"export at {noted.position}", done, "acknowledged")

    def _balances(self, database: Database, moves: Sequence[int]) -> tuple[int, ...]:
        """Return the balances that result from these transfers, as their clients sent them."""
        balances, made = [0] * (ACCOUNTS + 1), set(moves)
        for operation in (*self.history.certain, *self.history.unknown):
            did = operation.did
            if (
                operation.object == f"{database.name}, bank"
                and isinstance(did, Write)
                and did.value in made
            ):
                balances[did.source] -= did.amount
                balances[did.target] += did.amount
        return tuple(balances)
