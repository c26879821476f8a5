"""The tenants of :mod:`tests.bench.scale`, and the visitors who read them.

A *visitor* reads a few rows of the tenant that has had no visitor for the longest time. It does not
wait for the visitor before it, and never repeats its request. Plain SQLite gives the expected rows.
Those differ between the models, and between the schemas before and after the deploy."""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from typing import Any, Final

import apsw
import trio
from attrs import frozen

from tests.bench.clones import model_of_clone, name_of_clone
from torpor import AsyncClient, TorporError

MODELS: Final = ("model-0", "model-1", "model-2", "model-3")
"""The tenants that are really created. Each of four nodes lacks a replica of one of them."""
_COLUMNS: Final = "id INTEGER PRIMARY KEY, owner INTEGER, name TEXT NOT NULL, made TEXT"
SCHEMA: Final = "".join(
    f"CREATE TABLE t{table} ({_COLUMNS});\nCREATE INDEX t{table}_owner ON t{table} (owner);\n"
    for table in range(10)
)
REBUILD: Final = f"""
    CREATE TABLE new_t0 ({_COLUMNS}, state TEXT NOT NULL DEFAULT 'new');
    INSERT INTO new_t0 (id, owner, name, made) SELECT id, owner, name, made FROM t0;
    DROP TABLE t0;
    ALTER TABLE new_t0 RENAME TO t0;
    CREATE INDEX t0_owner ON t0 (owner);"""
"""Adds a column in the way of an ORM."""
FILL: Final = """
    WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 100)
    INSERT INTO t0 (owner, name, made)
    SELECT n % 7, ? || ' row ' || n, date('2026-01-01', n || ' days') FROM numbers"""
"""Its argument is the name of the model."""
READ: Final = "SELECT * FROM t0 WHERE owner = 3 ORDER BY id LIMIT 5"
WRONG_ROWS: Final = "wrong-rows"
_SEED: Final = 1


class Tenants:
    """The names of ``count`` tenants, including the models, and the rows that they must have."""

    def __init__(self, count: int) -> None:
        numbers = range(1, count - len(MODELS) + 1)
        self.clones: Final = [name_of_clone(number) for number in numbers]
        self.names: Final = [*MODELS, *self.clones]
        self.is_deployed = False
        """Whether the push of :data:`REBUILD` has returned. Until then, either schema is right."""
        self._rows = {model: _rows_before_and_after_deploy(model) for model in MODELS}
        for number, name in zip(numbers, self.clones, strict=True):
            self._rows[name] = self._rows[model_of_clone(number, MODELS)]

    def accepted(self, name: str) -> list[list[Any]]:
        """Return the results of :data:`READ` that are right for a read which begins now."""
        before, after = self._rows[name]
        return [after] if self.is_deployed else [before, after]


def _rows_before_and_after_deploy(model: str) -> tuple[list[Any], list[Any]]:
    sqlite: Any = apsw.Connection(":memory:")
    with closing(sqlite):
        sqlite.execute(SCHEMA)
        sqlite.execute(FILL, [model])
        before = list(sqlite.execute(READ))
        sqlite.execute(REBUILD)
        return before, list(sqlite.execute(READ))


@frozen
class Visit:
    """``began`` and ``ended`` are in Unix seconds, so that they compare with the nodes' logs.
    ``failure`` is the type of the error, :data:`WRONG_ROWS`, or empty."""

    tenant: str
    began: float
    ended: float
    failure: str


class Visitors:
    """Sends ``rate`` reads a second to the clones."""

    def __init__(self, tenants: Tenants, rate: int) -> None:
        self._tenants = tenants
        self._rate = rate
        # In the order of the names, the visitors would begin where a rollout does.
        order = random.Random(_SEED).sample(tenants.clones, len(tenants.clones))
        self._names: Iterator[str] = itertools.cycle(order)
        self.clients: Sequence[AsyncClient] = ()
        """A client without retries for each gateway that a load balancer would use. No visitor
        comes while there is none."""

    @asynccontextmanager
    async def visiting(self) -> AsyncGenerator[list[Visit]]:
        """Send visitors during the block, and then wait for their responses. The list gets each
        visit when it has ended."""
        visits: list[Visit] = []
        async with trio.open_nursery() as reads, trio.open_nursery() as schedule:
            schedule.start_soon(self._arrive, reads, visits)
            yield visits
            schedule.cancel_scope.cancel()

    async def _arrive(self, reads: trio.Nursery, visits: list[Visit]) -> None:
        began = trio.current_time()
        for number in itertools.count():
            await trio.sleep_until(began + number / self._rate)
            if self.clients:
                client = self.clients[number % len(self.clients)]
                reads.start_soon(self._visit, client, next(self._names), visits)

    async def _visit(self, client: AsyncClient, name: str, visits: list[Visit]) -> None:
        accepted = self._tenants.accepted(name)
        began = time.time()
        try:
            rows = await client.database(name).query(READ)
        except TorporError as error:
            failure = error.type
        else:
            failure = "" if list(rows) in accepted else WRONG_ROWS
        visits.append(Visit(name, began, time.time(), failure))
