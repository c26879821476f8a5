"""Clients of the DB-API, Django and SQLAlchemy that sum a bank's accounts, one statement for each,
in transactions that only read. Transfers keep that sum at 0, so any other sum has mixed two states.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false

from __future__ import annotations

import random
import time
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from typing import Final
from urllib.parse import urlsplit

import django.db
import sqlalchemy
import sqlalchemy.exc
import trio
from attrs import frozen
from django.conf import settings
from django.db import ConnectionHandler, connections, transaction

from tests.harness.chaos.clients import CLIENTS, PAUSE, Database
from tests.harness.chaos.history import ACCOUNTS
from tests.harness.journal import Journal
from tests.harness.machines import Machines
from tests.launcher import APP
from torpor import dbapi

READERS: Final = 4
"""The transactions that each kind of client has open at once."""
THINKING: Final = 4.0
"""The longest pause between two reads, in seconds. Faults have to fall in between."""

type Read = Callable[[str], int]


@contextmanager
def _dbapi(address: str, key: str) -> Generator[Read]:
    with closing(dbapi.connect(f"torpor://{address}", key=key)) as connection, connection:
        connection.execute("BEGIN")
        yield lambda sql: connection.execute(sql).fetchone()[0]


@contextmanager
def _django(address: str, key: str) -> Generator[Read]:
    options = {"ENGINE": "torpor.django", "NAME": f"torpor://{address}", "PASSWORD": key}
    connections["default"] = connection = ConnectionHandler({"default": options})["default"]
    with closing(connection), transaction.atomic():
        yield lambda sql: connection.cursor().execute(sql).fetchone()[0]


@contextmanager
def _sqlalchemy(address: str, key: str) -> Generator[Read]:
    engine = sqlalchemy.create_engine(f"torpor://:{key}@{address}", poolclass=sqlalchemy.NullPool)
    with engine.begin() as connection:
        yield lambda sql: connection.exec_driver_sql(sql).scalar_one()


KINDS: Final = {"the DB-API": _dbapi, "Django": _django, "SQLAlchemy": _sqlalchemy}


@frozen
class Sums:
    kind: str
    database: Database
    machines: Machines
    chance: random.Random
    journal: Journal

    async def run(self, over: trio.Event) -> None:
        if not settings.configured:
            settings.configure()
            django.setup()
        async with trio.open_nursery() as nursery:
            for _ in range(READERS):
                nursery.start_soon(self._keep_summing, over)

    async def _keep_summing(self, over: trio.Event) -> None:
        while not over.is_set():
            try:
                total = await trio.to_thread.run_sync(self._sum, self._address())
            except dbapi.Error, django.db.Error, sqlalchemy.exc.DBAPIError:
                self.journal.counts[f"sums with {self.kind}: failed"] += 1
                await trio.sleep(PAUSE)
                continue
            self.journal.counts[f"sums with {self.kind}: {'wrong' if total else 'right'}"] += 1
            if total:
                self.journal.fail(
                    f"{self.database.name}: a sum with {self.kind} has read two states"
                )

    def _address(self) -> str:
        urls = [urlsplit(machine.gateway) for machine in self.machines.present]
        first, *others = self.chance.sample(urls, len(urls))
        options = [f"peer={url.netloc}" for url in others]
        options += self.chance.choice([[], ["cache=off"]])
        return f"{first.netloc}/{APP}/{self.database.name}?{'&'.join(options)}"

    def _sum(self, address: str) -> int:
        total = 0
        with KINDS[self.kind](address, self.machines.present[0].node.key) as read:
            for account in range(1, ACCOUNTS + 1):
                total += read(f"SELECT amount FROM accounts WHERE id = {account}")
                trio.from_thread.run(self.database.transfer, CLIENTS)
                time.sleep(self.chance.uniform(0, THINKING))
        return total
