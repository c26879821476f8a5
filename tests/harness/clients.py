"""The clients of the databases. Each writes down what it asked and what it was told.

A database has times in which many ask, and times in which nobody does, so it falls asleep and wakes
again and again."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import trio
from attrs import define, evolve

from tests.harness.history import ACCOUNTS, History, Operation, Read, Write
from tests.harness.machines import Machine
from torpor import (
    AsyncClient,
    AsyncDatabase,
    AsyncTransaction,
    MayHaveCommitted,
    Refused,
    TorporError,
    Value,
    Written,
)

APP: Final = "chaos"
CLIENTS: Final = 3
"""At one time, for each database."""
TIMEOUT: Final = 10.0
PATIENCE: Final = 2.0
"""Seconds for a whole call, and for tries that certainly did nothing."""
BUSY: Final = (0.5, 8.0)
QUIET: Final = (0.0, 7.0)
PAUSE: Final = 0.2
"""The longest pause between two operations of a client, in seconds."""
HOPELESS: Final = 150.0
"""Seconds after which nobody expects an answer any more."""
OLD: Final = 10.0
"""Seconds that an answer may be old."""
LIST: Final = 20.0
"""Seconds after which clients go on with a new list, so that each is soon read and judged."""
PAGE: Final = 5_000
"""Rows of one answer."""

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS appends (id INTEGER PRIMARY KEY, list INTEGER, value INTEGER)",
    "CREATE TABLE IF NOT EXISTS moves (id INTEGER PRIMARY KEY, value INTEGER)",
    "CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, amount INTEGER)",
    "INSERT OR IGNORE INTO accounts VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0)",
)
"""Each may be carried out again, since nobody may know whether it was."""
BALANCES: Final = (
    "SELECT 0 AS id, count(*) AS amount FROM moves "
    "UNION ALL SELECT id, amount FROM accounts ORDER BY 1"
)


class Gateways:
    """A client for each gateway, and one that may ask them all."""

    def __init__(self, machines: Mapping[int, Machine], key: str) -> None:
        self._machines, self._key = machines, key
        self._clients: dict[tuple[str, ...], AsyncClient] = {}

    def any(self, chance: random.Random) -> AsyncClient:
        """Some gateway, of a machine that is not gone for good."""
        here = [one for one in self._machines.values() if not one.gone]
        return self.of([chance.choice(here)])

    def all(self) -> AsyncClient:
        return self.of([one for one in self._machines.values() if not one.gone])

    def of(self, machines: Sequence[Machine]) -> AsyncClient:
        peers = tuple(machine.gateway for machine in machines)
        if peers not in self._clients:
            self._clients[peers] = AsyncClient(
                APP, peers, self._key, timeout=TIMEOUT, retry_timeout=PATIENCE
            )
        return self._clients[peers]

    async def close(self) -> None:
        for client in self._clients.values():
            await client.disconnect()


@define(eq=False)
class Database:
    """``clock``: nanoseconds of the run. ``wrong`` takes what no fault excuses."""

    name: str
    gateways: Gateways
    history: History
    chance: random.Random
    clock: Callable[[], int]
    wrong: Callable[[str], None]
    _values: int = 0

    async def create(self) -> bool:
        """Try until it is there. False when no hope is left."""
        with trio.move_on_after(HOPELESS):
            while True:
                try:
                    database = self.gateways.any(self.chance).database(self.name)
                    await database.transaction(TABLES, idempotency_key=True)
                    return True
                except TorporError as error:
                    if isinstance(error, Refused):
                        self.wrong(f"{self.name} cannot be created: {error}")
                await trio.sleep(PAUSE)
        self.wrong(f"{self.name} is not created after {HOPELESS:g} s")
        return False

    async def live(self, over: trio.Event) -> None:
        """Until somebody says that it is over."""
        while not over.is_set():
            until = trio.current_time() + self.chance.uniform(*BUSY)
            async with trio.open_nursery() as nursery:
                for client in range(CLIENTS):
                    nursery.start_soon(self._client, client, until)
            with trio.move_on_after(self.chance.uniform(*QUIET)):
                await over.wait()

    async def insist(self, seconds: float) -> float:
        """Ask for so many seconds, and on until there is an answer or no hope is left. Returns the
        longest time without any, in seconds."""
        gap, began, answered = 0.0, trio.current_time(), False
        last = began
        while (now := trio.current_time()) - began < (seconds if answered else HOPELESS):
            if await self._client(0, 0):
                answered, gap, last = (
                    True,
                    max(gap, trio.current_time() - last),
                    trio.current_time(),
                )
        if not answered:
            self.wrong(f"{self.name} does not answer {HOPELESS:g} s after the last fault")
        return max(gap, now - last)

    async def _client(self, client: int, until: float) -> bool:
        """One operation after the other, at least one. Returns whether the last one succeeded."""
        while True:
            ask = self.chance.choice(
                [self._append, self._transfer, self._decide, self._read, self._balances]
            )
            good = await ask(client)
            await trio.sleep(self.chance.uniform(0, PAUSE) if good else PAUSE)
            if trio.current_time() >= until:
                return good

    # Each of these records one operation, and returns whether it succeeded.

    async def _append(self, client: int) -> bool:
        number = self.lists
        write = self._write()

        async def send(database: AsyncDatabase, key: bool) -> Write:
            insert = "INSERT INTO appends (list, value) VALUES (?, ?)"
            await database.execute(insert, [number, write.value], idempotency_key=key)
            return write

        return await self._sent("append", f"{self.name}, list {number}", client, write, send)

    async def _transfer(self, client: int) -> bool:
        write = self._move()

        async def send(database: AsyncDatabase, key: bool) -> Write:
            change = "UPDATE accounts SET amount = amount + ? WHERE id = ?"
            results = await database.transaction(
                [
                    (change, [-write.amount, write.source]),
                    ("INSERT INTO moves (value) VALUES (?)", [write.value]),
                    (change, [write.amount, write.target]),
                ],
                idempotency_key=key,
            )
            assert isinstance(results[1], Written)
            return evolve(write, position=results[1].last_insert_id)

        return await self._sent("transfer", f"{self.name}, bank", client, write, send)

    async def _decide(self, client: int) -> bool:
        """A transfer in an open transaction: it reads all balances, and writes what they shall be.
        So it would undo any other that it has not seen."""
        write = self._move()

        async def work(transaction: AsyncTransaction) -> Write:
            rows = await transaction.query(BALANCES)
            count, *balances = (_integer(amount) for _, amount in rows)
            for account, more in ((write.source, -write.amount), (write.target, write.amount)):
                change = "UPDATE accounts SET amount = ? WHERE id = ?"
                await transaction.execute(change, [balances[account - 1] + more, account])
            await transaction.execute("INSERT INTO moves VALUES (?, ?)", [count + 1, write.value])
            return evolve(write, position=count + 1)

        async def send(database: AsyncDatabase, _key: bool) -> Write:
            return await database.atomically(work)

        return await self._sent("open transfer", f"{self.name}, bank", client, write, send)

    async def _read(self, client: int) -> bool:
        """The present list or the one before. Some clients take an old answer, if the database
        sleeps. If it is awake, they only get what the leader has."""
        number = self.chance.randint(max(0, self.lists - 1), self.lists)
        return await self.read_list(number, client, self.chance.choice([None, None, OLD]))

    async def read_list(self, number: int, client: int = 0, old: float | None = None) -> bool:
        async def send(database: AsyncDatabase, _key: bool) -> Read:
            select = "SELECT value FROM appends WHERE list = ? ORDER BY id"
            strong = None if old else "strong"
            rows = await database.query(select, [number], consistency=strong, max_stale=old)
            values = tuple(_integer(value) for (value,) in rows)
            return Read(len(values), values, age=rows.age_s if old else 0.0)

        return await self._sent("read of a list", f"{self.name}, list {number}", client, None, send)

    async def _balances(self, client: int) -> bool:
        async def send(database: AsyncDatabase, _key: bool) -> Read:
            rows = await database.query(BALANCES, consistency="strong")
            count, *balances = (_integer(amount) for _, amount in rows)
            return Read(count, None, (0, *balances))

        return await self._sent("read of balances", f"{self.name}, bank", client, None, send)

    async def read_bank(self) -> bool:
        """The balances, and each transfer by its name. Nobody may write meanwhile."""

        async def send(database: AsyncDatabase, _key: bool) -> Read:
            values: list[int] = []
            select = f"SELECT value FROM moves WHERE id > ? ORDER BY id LIMIT {PAGE}"
            while rows := (await database.query(select, [len(values)], consistency="strong")).rows:
                values += (_integer(value) for (value,) in rows)
            balances = await database.query(BALANCES, consistency="strong")
            amounts = tuple(_integer(amount) for _, amount in balances)
            return Read(len(values), tuple(values), (0, *amounts[1:]))

        return await self._sent("read of a bank", f"{self.name}, bank", 0, None, send)

    @property
    def lists(self) -> int:
        """The number of the list to which clients append now."""
        return int(self.clock() / 1e9 / LIST)

    def _write(self) -> Write:
        self._values += 1
        return Write(self._values)

    def _move(self) -> Write:
        source, target = self.chance.sample(range(1, ACCOUNTS + 1), 2)
        amount = self.chance.randint(1, 9)
        return evolve(self._write(), source=source, target=target, amount=amount)

    async def _sent(
        self,
        kind: str,
        of: str,
        client: int,
        write: Write | None,
        send: Callable[[AsyncDatabase, bool], Awaitable[Write | Read]],
    ) -> bool:
        """``write``: what may have happened when nobody says so. A write with an idempotency key
        may be repeated through any gateway."""
        key = write is not None and self.chance.random() < 0.5
        through = self.gateways.all() if key else self.gateways.any(self.chance)
        did, outcome, because, begun = write or Read(0), "refused", "", self.clock()
        try:
            did, outcome = await send(through.database(self.name), key), "acknowledged"
        except MayHaveCommitted as error:
            outcome, because = "unknown", str(error)
        except Refused as error:
            because = str(error)
            self.wrong(f"{of}: a {kind} is refused: {error}")
        except TorporError as error:
            because = str(error)
        ended = self.clock()
        if isinstance(did, Read) and did.age:
            begun -= int(did.age * 1e9)  # it owes only what was acknowledged before
        self.history.add(kind, Operation(of, client, begun, ended, did), outcome, because)
        return outcome == "acknowledged"


def _integer(value: Value) -> int:
    assert isinstance(value, int)
    return value
