"""The clients of the chaos workload. They use the client library, and record each operation with
its outcome. Busy periods, periods of reads and idle periods alternate, so that databases are
paused, resumed, hibernated and woken throughout."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio
from attrs import define, evolve, field

from tests.caching import Program
from tests.harness.chaos.history import ACCOUNTS, History, Operation, Outcome, Read, Write
from tests.harness.journal import Journal
from tests.harness.machines import Machine, Machines
from tests.launcher import APP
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
from torpor.calls import Call
from torpor.values import as_rows

CLIENTS: Final = 3
"""The number of concurrent clients of each database."""
TIMEOUT: Final = 10.0
RETRY_TIMEOUT: Final = 2.0
"""Seconds for a whole call, and for tries that certainly did nothing."""
BUSY: Final = (0.5, 8.0)
READING: Final = (0.0, 6.0)
QUIET: Final = (0.0, 7.0)
PAUSE: Final = 0.2
"""The longest pause between two operations of a client, in seconds."""
CACHED_READS: Final = 5
GIVE_UP_AFTER: Final = 150.0
"""Seconds without a success after which a database counts as failed."""
LIST: Final = 20.0
"""Seconds after which clients go on with a new list, so that each is soon read and judged."""
PAGE: Final = 5_000
"""The number of rows in one response."""
LOAD_INTERVAL: Final = (5.0, 40.0)
LOAD_ROWS: Final = 4
LOAD_ROW_BYTES: Final = 1_600_000
"""Each row takes three stages. A load writes more than the 4 MB of WAL after which rqlited takes a
snapshot."""
LONG_READ: Final = 18.0
"""The most seconds for which a reader keeps its state. rqlited checks every ten whether a snapshot
is due, and a snapshot waits five for its readers."""

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS appends (id INTEGER PRIMARY KEY, list INTEGER, value INTEGER)",
    "CREATE TABLE IF NOT EXISTS moves (id INTEGER PRIMARY KEY, value INTEGER)",
    "CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, amount INTEGER)",
    "CREATE TABLE IF NOT EXISTS ballast (id INTEGER PRIMARY KEY, filler TEXT)",
    "INSERT OR IGNORE INTO accounts VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0)",
)
"""Each may run twice, since the outcome of a try may be unknown."""
BALANCES: Final = (
    "SELECT 0 AS id, count(*) AS amount FROM moves "
    "UNION ALL SELECT id, amount FROM accounts ORDER BY 1"
)


class Gateways:
    """A client for each single gateway, and one that fails over between all of them."""

    def __init__(self, machines: Machines, key: str) -> None:
        self._machines, self._key = machines, key
        self._clients: dict[tuple[str, ...], AsyncClient] = {}

    def any(self, chance: random.Random) -> AsyncClient:
        """A client of one random machine that is not lost."""
        return self.of([chance.choice(self._machines.present)])

    def all(self) -> AsyncClient:
        return self.of(self._machines.present)

    def of(self, machines: Sequence[Machine]) -> AsyncClient:
        peers = tuple(machine.gateway for machine in machines)
        if peers not in self._clients:
            self._clients[peers] = AsyncClient(
                APP, peers, self._key, timeout=TIMEOUT, retry_timeout=RETRY_TIMEOUT
            )
        return self._clients[peers]

    async def close(self) -> None:
        for client in self._clients.values():
            await client.disconnect()


@define(eq=False)
class Database:
    """The clients of one database."""

    name: str
    gateways: Gateways
    history: History
    chance: random.Random
    journal: Journal
    _values: int = 0
    _programs: dict[int, Program] = field(init=False, factory=dict[int, Program])
    """For each client, the program with a page cache. All but the first request long leases."""

    async def create(self) -> bool:
        """Retry until the database exists. Returns False after :data:`GIVE_UP_AFTER`."""
        with trio.move_on_after(GIVE_UP_AFTER):
            while True:
                try:
                    database = self.gateways.any(self.chance).database(self.name)
                    await database.transaction(TABLES, idempotency_key=True)
                    return True
                except TorporError as error:
                    if isinstance(error, Refused):
                        self.journal.fail(f"{self.name} cannot be created: {error}")
                await trio.sleep(PAUSE)
        self.journal.fail(f"{self.name} is not created after {GIVE_UP_AFTER:g} s")
        return False

    async def use(self, over: trio.Event) -> None:
        """Alternate between busy periods, periods of reads and idle periods, until ``over`` is
        set. Half of the periods of reads end with writes, which then find the database paused."""
        while not over.is_set():
            for seconds, writes in ((BUSY, True), (READING, False)):
                until = trio.current_time() + self.chance.uniform(*seconds)
                async with trio.open_nursery() as nursery:
                    for client in range(CLIENTS):
                        nursery.start_soon(partial(self._client, client, until, writes=writes))
            if self.chance.random() < 0.5:
                continue
            with trio.move_on_after(self.chance.uniform(*QUIET)):
                await over.wait()

    async def load(self, over: trio.Event) -> None:
        """Until ``over`` is set, write megabytes now and then while a transaction reads. So faults
        also meet rqlited's snapshots, where rows have been lost before."""
        while True:
            with trio.move_on_after(self.chance.uniform(*LOAD_INTERVAL)):
                await over.wait()
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read_for_long, over)
                for slot in range(LOAD_ROWS):
                    if not over.is_set():
                        await self._append(CLIENTS, ballast=slot)
            self.journal.counts["loads"] += 1

    async def _read_for_long(self, over: trio.Event) -> None:
        """A transaction that only reads has to see the same rows at its end as at its beginning."""

        async def work(transaction: AsyncTransaction) -> None:
            select = "SELECT id, substr(filler, 1, 8), length(filler) FROM ballast ORDER BY id"
            before = await transaction.query(select)
            with trio.move_on_after(self.chance.uniform(0, LONG_READ)):
                await over.wait()
            if (await transaction.query(select)).rows != before.rows:
                self.journal.fail(f"{self.name}: a transaction has read two different states")
            self.journal.counts["long reads"] += 1

        with suppress(TorporError):
            database = self.gateways.any(self.chance).database(self.name)
            await database.atomically(work, immediate=False)

    async def insist(self, seconds: float) -> float:
        """Send requests for ``seconds``, and longer until one succeeds. Returns the longest time
        without a success, in seconds."""
        gap, began, answered = 0.0, trio.current_time(), False
        last = began
        while (now := trio.current_time()) - began < (seconds if answered else GIVE_UP_AFTER):
            if await self._client(0, 0):
                answered, gap, last = (
                    True,
                    max(gap, trio.current_time() - last),
                    trio.current_time(),
                )
        if not answered:
            self.journal.fail(
                f"{self.name} does not answer {GIVE_UP_AFTER:g} s after the last fault"
            )
        return max(gap, now - last)

    async def _client(self, client: int, until: float, *, writes: bool = True) -> bool:
        """One operation after the other, at least one. Returns whether the last one succeeded."""
        reads = [self._read, self._balances, self._read_cached, self._read_cached]
        changes = [self._append, self.transfer, self._decide, self._decide_cached]
        operations = [*changes, *reads] if writes else reads
        while True:
            operation = self.chance.choice(operations)
            good = await operation(client)
            await trio.sleep(self.chance.uniform(0, PAUSE) if good else PAUSE)
            if trio.current_time() >= until:
                return good

    # Each of these records one operation, and returns whether it succeeded.

    async def _append(self, client: int, ballast: int | None = None) -> bool:
        """``ballast``: the id of a large row that the same transaction overwrites."""
        number = self.lists
        write = self._write()

        async def send(database: AsyncDatabase, key: bool) -> Write:
            insert = "INSERT INTO appends (list, value) VALUES (?, ?)"
            if ballast is None:
                await database.execute(insert, [number, write.value], idempotency_key=key)
            else:
                filler = ballast_of(write.value)
                overwrite = "REPLACE INTO ballast VALUES (?, ?)", [ballast, filler]
                steps = [(insert, [number, write.value]), overwrite]
                await database.transaction(steps, idempotency_key=key)
            return write

        return await self._sent("append", f"{self.name}, list {number}", client, write, send)

    async def transfer(self, client: int) -> bool:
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

    def _program(self, client: int) -> Program:
        async def send(call: Call[Any]) -> Any:
            return await self.gateways.any(self.chance).request(call)

        if client not in self._programs:
            self._programs[client] = Program(self.name, send, lease_s=float(client))
        return self._programs[client]

    async def _decide_cached(self, client: int) -> bool:
        """Like :meth:`_decide`, but the balances may come from the page cache, and the later writes
        may run there. The server then learns of that read only with the first write, and of those
        writes with the commit."""
        write = self._move()
        program = self._program(client)

        async def send(_database: AsyncDatabase, _key: bool) -> Write:
            session = program.connect()
            run = partial(program.run, session=session)
            try:
                await run("BEGIN")
                await run("SELECT 1 FROM ballast WHERE id = -1")
                rows = as_rows(await run(BALANCES))
                count, *balances = (_integer(amount) for _, amount in rows)
                for account, more in ((write.source, -write.amount), (write.target, write.amount)):
                    change = "UPDATE accounts SET amount = ? WHERE id = ?"
                    await run(change, [balances[account - 1] + more, account])
                requests = program.requests
                await run("INSERT INTO moves VALUES (?, ?)", [count + 1, write.value])
                self.journal.counts["writes in the cache"] += program.requests == requests
                await run("COMMIT")
            except TorporError:
                with suppress(TorporError):
                    await program.drive(session, session.close())
                raise
            return evolve(write, position=count + 1)

        return await self._sent("cached transfer", f"{self.name}, bank", client, write, send)

    async def _read_cached(self, client: int) -> bool:
        """Read the balances a few times, as a page would, through the client's page cache."""
        program = self._program(client)

        async def send(_database: AsyncDatabase, _key: bool) -> Read:
            requests = program.requests
            count, *balances = (_integer(amount) for _, amount in await program.read(BALANCES))
            self.journal.counts["reads from the cache"] += program.requests == requests
            return Read(count, None, (0, *balances))

        for _ in range(CACHED_READS):
            if not await self._sent("cached read", f"{self.name}, bank", client, None, send):
                return False
            await trio.sleep(self.chance.uniform(0, PAUSE / 2))
        return True

    async def _read(self, client: int) -> bool:
        """Read the present list or the one before."""
        number = self.chance.randint(max(0, self.lists - 1), self.lists)
        return await self.read_list(number, client)

    async def read_list(self, number: int, client: int = 0) -> bool:
        async def send(database: AsyncDatabase, _key: bool) -> Read:
            select = "SELECT value FROM appends WHERE list = ? ORDER BY id"
            rows = await database.query(select, [number], consistency="strong")
            values = tuple(_integer(value) for (value,) in rows)
            return Read(len(values), values)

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
        return int(self.journal.now / LIST)

    def clock(self) -> int:
        """Nanoseconds since the run began."""
        return int(self.journal.now * 1e9)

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
        """Run one operation and record it. ``write`` is what may have happened if no response
        comes. A write with an idempotency key may be retried through any gateway."""
        key = write is not None and self.chance.random() < 0.5
        through = self.gateways.all() if key else self.gateways.any(self.chance)
        outcome: Outcome = "rejected"
        did, because, begun = write or Read(0), "", self.clock()
        try:
            did, outcome = await send(through.database(self.name), key), "acknowledged"
        except MayHaveCommitted as error:
            outcome, because = "unknown", str(error)
        except Refused as error:
            because = str(error)
            self.journal.fail(f"{of}: a {kind} is rejected: {error}")
        except TorporError as error:
            because = str(error)
        ended = self.clock()
        self.history.add(kind, Operation(of, client, begun, ended, did), outcome, because)
        self.journal.counts[f"{kind}: {outcome}"] += 1
        return outcome == "acknowledged"


def ballast_of(value: int) -> str:
    """A large text that begins with the value. Each page of it differs from another value's."""
    return f"{value:08}{random.Random(value).randbytes(LOAD_ROW_BYTES // 2).hex()}"


def _integer(value: Value) -> int:
    assert isinstance(value, int)
    return value
