"""The clients of one database. Every write goes into the ledger before it is sent, with an unknown
outcome until a response says otherwise."""

from __future__ import annotations

import random
import uuid
from dataclasses import dataclass, field
from typing import Any

import httpx
import trio

from tests.harness.clients import Response, post
from tests.harness.cluster import Machine
from tests.harness.endure.ledger import (
    ACCOUNTS,
    NOTES,
    OPENING,
    SLOTS,
    TABLES,
    Ledger,
    RowsWrong,
    Tables,
    Write,
)
from tests.harness.journal import Journal

ALL_ROWS = 5_000
"""Rows of one answer, when a whole table is read."""
TRIES = 6
"""How often a client repeats a write with an Idempotency-Key whose outcome it does not know."""


@dataclass
class Database:
    name: str
    replicas: int
    machines: list[Machine]
    http: httpx.AsyncClient
    journal: Journal
    chance: random.Random
    ledger: Ledger = field(default_factory=Ledger)
    waiting_since: float | None = None
    """When the first request after the last success was sent."""
    suspect: int = 0
    """The number of a member that may lack rows after a fault. Torpor only finds that out when it
    compares the replicas before the next hibernation."""
    slots: list[trio.Lock] = field(default_factory=lambda: [trio.Lock() for _ in range(SLOTS)])

    def may_damage(self, machine: Machine) -> bool:
        """Make this member the suspect, unless another one is: two would outvote the third."""
        self.suspect = self.suspect or machine.number
        return self.suspect == machine.number

    async def request(
        self, endpoint: str, body: dict[str, Any], *, key: str = "", through: Machine | None = None
    ) -> Response:
        """Send one request, by default to a random gateway."""
        gateway = (through or self.chance.choice(self.machines)).gateway
        if self.waiting_since is None:
            self.waiting_since = self.journal.now
        response = await post(self.http, gateway, endpoint, {"database": self.name} | body, key)
        self.journal.counts[f"requests {response.outcome}: {response.label}"] += 1
        if response.ok:
            self._succeeded()
        return response

    def _succeeded(self) -> None:
        if self.waiting_since is not None:
            self.journal.waited(self.name, self.journal.now - self.waiting_since)
        self.waiting_since = None

    # Writes.

    async def write(self, write: Write, endpoint: str, body: dict[str, Any]) -> bool:
        """Send a write, and record its outcome. Half of them have an idempotency key. Those are
        retried while the outcome is unknown, and now and then after a success."""
        keyed = self.chance.random() < 0.5
        key = uuid.UUID(int=self.chance.getrandbits(128)).hex if keyed else ""
        response = await self.request(endpoint, body, key=key)
        unknown = response.outcome == "unknown"
        for _ in range(TRIES if keyed else 0):
            retry = self.chance.random() < 0.05 if response.ok else unknown
            if not retry:
                break
            await trio.sleep(0 if response.ok else self.chance.uniform(0.1, 1))
            again = await self.request(endpoint, body, key=key)
            response = response if response.ok else again
            unknown = unknown or again.outcome == "unknown"
        outcome = "acknowledged" if response.ok else "unknown" if unknown else "rejected"
        self.ledger.end(write, outcome, self.journal.now, str(response))
        self.journal.write(database=self.name, write=str(write), key=key)
        return response.ok

    async def insert(self, size: int | None = None) -> bool:
        """Insert a small row. From 1 MiB on, each member needs several times ``size`` bytes of
        memory to compute it."""
        write = self.ledger.begin("entries", size or self.chance.randrange(1_000_000))
        sql = "INSERT INTO entries (tag, size) VALUES (?, ?)"
        return await self.write(write, "exec", _sql(sql, write.tag, *write.values))

    async def note(self) -> bool:
        write = self.ledger.begin("notes", self.chance.randint(1, NOTES))
        return await self.write(
            write,
            "exec",
            _sql("UPDATE notes SET tags = tags || ? WHERE id = ?", write.tag, *write.values),
        )

    async def move(self) -> bool:
        source, target = self.chance.sample(range(1, ACCOUNTS + 1), 2)
        amount = self.chance.randint(1, 50)
        write = self.ledger.begin("moves", source, target, amount)
        queries = [
            _sql("UPDATE accounts SET amount = amount - ? WHERE id = ?", amount, source),
            _sql(
                "INSERT INTO moves (tag, source, target, amount) VALUES (?, ?, ?, ?)",
                write.tag,
                source,
                target,
                amount,
            ),
            _sql("UPDATE accounts SET amount = amount + ? WHERE id = ?", amount, target),
        ]
        return await self.write(write, "transaction", {"queries": queries})

    async def overwrite(self, slot: int, size: int) -> bool:
        """A row of ballast gets about ``size`` characters: its tag again and again."""
        async with self.slots[slot - 1]:
            write = self.ledger.begin("ballast", slot, 1 + size // 8)
            body = _sql(
                "UPDATE ballast SET tag = ?, filler = ? WHERE id = ?",
                write.tag,
                write.tag * write.values[1],
                slot,
            )
            return await self.write(write, "exec", body)

    async def prepare(self, *, anew: bool = False) -> None:
        """The tables and their first rows; ``anew``: all that was entered is deleted. Repeated
        until it is done: it may happen twice."""
        clear = [
            "DELETE FROM entries",
            "DELETE FROM moves",
            "UPDATE notes SET tags = ''",
            f"UPDATE accounts SET amount = {OPENING}",
        ]
        make = [
            f"CREATE TABLE IF NOT EXISTS {name} (id INTEGER PRIMARY KEY, {columns})"
            for name, (columns, _) in TABLES.items()
        ]
        make += [
            f"INSERT OR IGNORE INTO notes (id, tags) VALUES ({row}, '')"
            for row in range(1, NOTES + 1)
        ]
        make += [
            f"INSERT OR IGNORE INTO accounts (id, amount) VALUES ({row}, {OPENING})"
            for row in range(1, ACCOUNTS + 1)
        ]
        make += [
            f"INSERT OR IGNORE INTO ballast (id, tag, filler) VALUES ({row}, '', '')"
            for row in range(1, SLOTS + 1)
        ]
        first = next(
            machine for machine in self.machines if (machine.number == 1) == (self.replicas == 1)
        )
        with trio.fail_after(120):
            while not (
                response := await self.request(
                    "transaction", {"queries": clear if anew else make}, through=first
                )
            ).ok:
                self.journal.write(database=self.name, preparing=str(response))
                await trio.sleep(0.5)

    # Reads.

    async def report(self, iterations: int, consistency: str, through: Machine) -> None:
        """A read that takes as long as the member needs to count to ``iterations``, and holds its view
        of the database for as long."""
        sql = (
            "WITH RECURSIVE x(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM x LIMIT ?) "
            "SELECT count(*), (SELECT count(*) FROM entries) FROM x"
        )
        body = {"database": self.name, "consistency": consistency} | _sql(sql, iterations)
        response = await post(self.http, through.gateway, "query", body)
        self.journal.write(
            database=self.name, report=iterations, node=through.number, response=str(response)
        )
        self.journal.counts["reports" if response.ok else "reports without an answer"] += 1

    async def read_back(self, how: dict[str, str]) -> None:
        """Read a row that was acknowledged. A strong read must have it. So must a stale read, if
        the row is older than the age that the response states."""
        known = [
            one
            for one in self.ledger.writes.values()
            if one.table == "entries" and one.outcome == "acknowledged"
        ]
        if not known:
            return
        write, began, through = (
            self.chance.choice(known),
            self.journal.now,
            self.chance.choice(self.machines),
        )
        response = await self.request(
            "query",
            _sql("SELECT count(*) AS n FROM entries WHERE tag = ?", write.tag) | how,
            through=through,
        )
        if response.ok:
            self.journal.counts["old answers"] += "age_s" in response.body
            due = "age_s" in response.body or how.get("consistency") == "strong"
            if (
                due
                and write.at < began - response.body.get("age_s", 0) - 0.1
                and response.body["items"][0]["n"] != 1
            ):
                raise RowsWrong(
                    self.name,
                    through.number,
                    f"while in use, {how}",
                    [f"{response.body} for {write}"],
                )

    async def read_all(self, through: Machine, consistency: str) -> Tables | str:
        """Read all tables through one gateway, or return the error."""
        tables: Tables = {}
        for table, (_, columns) in TABLES.items():
            tables[table] = rows = list[list[Any]]()
            sql = f"SELECT id, {columns} FROM {table} WHERE id > ? ORDER BY id LIMIT {ALL_ROWS}"
            while not rows or len(rows) % ALL_ROWS == 0:
                body = _sql(sql, rows[-1][0] if rows else 0) | {
                    "format": "rows",
                    "consistency": consistency,
                }
                response = await self.request("query", body, through=through)
                if not response.ok:
                    return str(response)
                rows += response.body["rows"]
                if not response.body["rows"]:
                    break
        return tables


def _sql(sql: str, *args: Any) -> dict[str, Any]:
    return {"sql": sql, "args": list(args)}
