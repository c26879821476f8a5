"""Mirrors each database from its change feed while the faults last, through any gateway.

A mirror applies each change strictly: an inserted row must be new, and an updated one must have the
old values. So a change that is lost, repeated or out of order is noticed, and so is a fenced batch.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

import trio
from attrs import define, field

from tests.harness.chaos.clients import Database
from tests.harness.journal import Journal
from tests.node.changes.mirror import Mirror
from torpor import CursorReset, TorporError

TABLES: Final = ("appends", "moves", "accounts")
INTERVAL: Final = 1.0
"""The longest pause between two requests, in seconds."""
CATCH_UP: Final = 60.0


@define
class _Follower:
    cursor: str
    mirror: Mirror


@define
class Mirrors:
    """:meth:`begin` has to be called for each database before its first client writes."""

    databases: Sequence[Database]
    chance: random.Random
    journal: Journal
    _followers: dict[str, _Follower] = field(factory=dict[str, _Follower])

    async def begin(self, database: Database) -> None:
        """Take the cursor and the rows of a database that nobody writes to yet."""
        cursor = (await database.gateways.all().database(database.name).changes()).cursor
        self._followers[database.name] = _Follower(cursor or "", await self._tables(database))

    async def follow(self, over: trio.Event) -> None:
        """Ask a random gateway for the changes of a random database, until ``over`` is set."""
        while not over.is_set():
            await trio.sleep(self.chance.uniform(0, INTERVAL))
            await self._advance(self.chance.choice(self._followed()))

    async def compare(self) -> None:
        """The faults are over, and nobody writes any more."""
        for database in self._followed():
            wanted, follower = await self._tables(database), self._followers[database.name]
            with trio.move_on_after(CATCH_UP):
                while follower.mirror != wanted:
                    await self._advance(database)
                    await trio.sleep(0.1)
            if follower.mirror != wanted:
                self.journal.fail(f"{database.name}: its mirror differs from it")
        self.journal.log(f"{len(self._followers)} mirrors were compared with their databases")

    def _followed(self) -> list[Database]:
        return [database for database in self.databases if database.name in self._followers]

    async def _advance(self, database: Database) -> None:
        follower = self._followers[database.name]
        handle = database.gateways.any(self.chance).database(database.name)
        try:
            found = await handle.changes(follower.cursor)
            changes = [change for batch in found.batches for change in batch.changes]
            follower.cursor = found.cursor or ""
            for change in changes:
                # The large rows of the table "ballast" are not recorded.
                if change.table != "ballast":
                    follower.mirror.apply(change)
                    self.journal.counts["changes mirrored"] += 1
        except (CursorReset, AssertionError) as error:
            self.journal.fail(f"{database.name}: its mirror cannot go on: {error}")
        except TorporError:
            self.journal.counts["changes: rejected"] += 1

    async def _tables(self, database: Database) -> Mirror:
        handle, mirror = database.gateways.all().database(database.name), Mirror()
        for table in TABLES:
            async with handle.stream(f"SELECT * FROM {table}", consistency="strong") as rows:
                found = [row async for row in rows]
                mirror.load(table, ["id"], rows.columns, found)
        return mirror
