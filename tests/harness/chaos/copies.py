"""Keeps a local copy of each database while the faults last, through any gateway.

Plain SQLite checks each copy after every sync. A copy must be intact, and must never go back in
time. After the faults it must have exactly the rows of its database.
"""

from __future__ import annotations

import random
import sqlite3
from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing
from typing import Final

import httpx
import trio
from attrs import Factory, define

from specs.examples.memory_copy import MemoryCopy
from tests.harness.chaos.clients import TIMEOUT, Database
from tests.harness.chaos.mirrors import CATCH_UP, INTERVAL, TABLES
from tests.harness.journal import Journal
from tests.harness.machines import Machines

_APPENDS: Final = "SELECT count(*) FROM appends"


@define
class Copies:
    databases: Sequence[Database]
    machines: Machines
    key: str
    chance: random.Random
    journal: Journal
    _copies: defaultdict[str, MemoryCopy] = Factory(lambda: defaultdict(MemoryCopy))
    _appends: dict[str, int] = Factory(dict[str, int])
    """How many rows each copy has had in a table that only grows."""

    async def follow(self, over: trio.Event) -> None:
        """Sync the copy of a random database through a random gateway, until ``over`` is set."""
        while not over.is_set():
            await trio.sleep(self.chance.uniform(0, INTERVAL))
            await self._sync(self.chance.choice(self.databases).name)

    async def compare(self) -> None:
        """The faults are over, and nobody writes any more."""
        for database in self.databases:
            with trio.move_on_after(CATCH_UP) as waited:
                while not await self._sync(database.name):  # noqa: ASYNC110
                    await trio.sleep(0.1)
            if waited.cancelled_caught or not await self._is_equal(database):
                self.journal.fail(f"{database.name}: its local copy differs from it")
        self.journal.log(f"{len(self._copies)} local copies were compared with their databases")

    async def _is_equal(self, database: Database) -> bool:
        handle = database.gateways.all().database(database.name)
        with closing(self._copies[database.name].connect()) as connection:
            for table in TABLES:
                select = f"SELECT * FROM {table} ORDER BY id"
                async with handle.stream(select, consistency="strong") as rows:
                    if [tuple(row) async for row in rows] != connection.execute(select).fetchall():
                        return False
        return True

    async def _sync(self, name: str) -> bool:
        """Return whether the sync has succeeded."""
        copy = self._copies[name]
        machine = self.chance.choice(self.machines.present)
        url = f"{machine.gateway}/db/{name}/pull-updates"
        headers = {"Authorization": f"Bearer {self.key}"}
        try:
            async with httpx.AsyncClient(timeout=TIMEOUT, verify=False, trust_env=False) as client:
                response = await client.post(url, content=copy.request(), headers=headers)
                copy.apply(response.raise_for_status().content)
        except httpx.HTTPError:
            self.journal.counts["syncs: rejected"] += 1
            return False
        self.journal.counts["syncs"] += 1
        try:
            with closing(copy.connect()) as connection:
                (verdict,) = connection.execute("PRAGMA integrity_check").fetchone()
                (appends,) = connection.execute(_APPENDS).fetchone()
        except sqlite3.Error as error:
            self.journal.fail(f"{name}: its local copy cannot be read: {error}")
            return True
        if verdict != "ok":
            self.journal.fail(f"{name}: its local copy is corrupt: {verdict}")
        if appends < self._appends.get(name, 0):
            self.journal.fail(f"{name}: its local copy has gone back in time")
        self._appends[name] = appends
        return True
