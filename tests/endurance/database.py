"""One database as its clients use it: whatever they write goes into its ledger, with what they
were told of it. Law: a write is in doubt from the moment it is sent until an answer says
something else."""

from __future__ import annotations

import random
import uuid
from dataclasses import dataclass, field
from typing import Any

import httpx
import trio

from tests.endurance.ledger import (
    ACCOUNTS,
    NOTES,
    OPENING,
    SLOTS,
    TABLES,
    Copy,
    Ledger,
    RowsWrong,
    Verdict,
    Write,
)
from tests.endurance.machines import QUERY_TIMEOUT
from tests.harness.journal import Journal
from tests.harness.machines import Machine

ALL_ROWS = 5_000
"""Rows of one answer, when a whole table is read."""
TRIES = 6
"""How often a client repeats a write with an Idempotency-Key whose outcome it does not know."""


@dataclass
class Answer:
    """``body``: of a success; else ``because`` says why there is none."""

    verdict: Verdict
    body: dict[str, Any]
    because: str = ""

    @property
    def good(self) -> bool:
        return self.verdict == "acknowledged"


@dataclass
class Database:
    """``asked``: when somebody first asked who has no answer yet, and nobody else has had one
    since."""

    name: str
    replicas: int
    machines: list[Machine]
    http: httpx.AsyncClient
    journal: Journal
    chance: random.Random
    ledger: Ledger = field(default_factory=Ledger)
    asked: float | None = None
    doubted: int = 0
    """The number of the member on which memory was short: until the copies are compared before its
    next sleep, nobody can know whether it skipped a statement."""
    slots: list[trio.Lock] = field(default_factory=lambda: [trio.Lock() for _ in range(SLOTS)])

    async def ask(
        self, what: str, body: dict[str, Any], *, key: str = "", through: Machine | None = None
    ) -> Answer:
        """One request, to some gateway."""
        url = f"{(through or self.chance.choice(self.machines)).gateway}/v1/database/{what}"
        began = self.journal.now
        self.asked = began if self.asked is None else self.asked
        answer = await self._send(
            url, {"database": self.name} | body, {"Idempotency-Key": key} if key else {}
        )
        self.journal.counts[f"requests {answer.verdict}"] += 1
        if not answer.good:
            self.journal.counts[f"  because: {answer.because.partition(':')[0]}"] += 1
        if answer.good and self.asked is not None:
            self.journal.answered(self.name, self.journal.now - self.asked)
            self.asked = None
        return answer

    async def _send(self, url: str, body: dict[str, Any], headers: dict[str, str]) -> Answer:
        try:
            reply = await self.http.post(url, json=body, headers=headers)
        except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout) as error:
            return Answer("refused", {}, type(error).__name__)  # nothing was sent
        except httpx.TransportError as error:
            return Answer("in doubt", {}, type(error).__name__)
        document = reply.json()
        if reply.status_code == 200:
            return Answer("acknowledged", document)
        because = (
            f"{reply.status_code} {document['type'].removeprefix('urn:torpor:problem:')}: "
            f"{document.get('detail', '')[:160]}"
        )
        return Answer("in doubt" if document.get("may_have_committed") else "refused", {}, because)

    # ---------------------------------------------------------------------------------------------------------
    # writing

    async def write(
        self, write: Write, what: str, body: dict[str, Any], *, keyed: bool | None = None
    ) -> bool:
        """Send it, and write down what was told. With a key it is repeated while nobody knows, and
        now and then although it is known."""
        keyed = self.chance.random() < 0.5 if keyed is None else keyed
        key = uuid.UUID(int=self.chance.getrandbits(128)).hex if keyed else ""
        answer = await self.ask(what, body, key=key)
        doubt = answer.verdict == "in doubt"
        for _ in range(TRIES if keyed else 0):
            if answer.good and self.chance.random() < 0.95:
                break
            if not answer.good and not doubt:
                break
            await trio.sleep(0 if answer.good else self.chance.uniform(0.1, 1))
            again = await self.ask(what, body, key=key)
            answer = answer if answer.good else again
            doubt = doubt or again.verdict == "in doubt"
        verdict: Verdict = "acknowledged" if answer.good else "in doubt" if doubt else "refused"
        self.ledger.end(write, verdict, self.journal.now, answer.because or "200")
        self.journal.write(
            database=self.name,
            tag=write.tag,
            table=write.table,
            told=verdict,
            because=answer.because,
            key=key,
        )
        return answer.good

    async def insert(self) -> bool:
        write = self.ledger.begin("entries", self.chance.randrange(1_000_000))
        return await self.write(
            write,
            "exec",
            _sql("INSERT INTO entries (tag, size) VALUES (?, ?)", write.tag, *write.values),
        )

    async def insert_hungry(self, megabytes: int) -> bool:
        """A small row whose making takes some times ``megabytes`` of memory, on each member."""
        write = self.ledger.begin("entries", megabytes << 20)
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
                answer := await self.ask(
                    "transaction", {"queries": clear if anew else make}, through=first
                )
            ).good:
                self.journal.write(database=self.name, preparing=answer.because)
                await trio.sleep(0.5)

    # ---------------------------------------------------------------------------------------------------------
    # reading

    async def report(self, turns: int, consistency: str, through: Machine) -> Answer:
        """A read that takes as long as the member needs to count to ``turns``, and holds its view
        of the database for as long."""
        sql = (
            "WITH RECURSIVE x(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM x LIMIT ?) "
            "SELECT count(*), (SELECT count(*) FROM entries) FROM x"
        )
        body = {"database": self.name, "consistency": consistency} | _sql(sql, turns)
        answer = await self._send(f"{through.gateway}/v1/database/query", body, {})
        self.journal.write(
            database=self.name, report=turns, node=through.number, told=answer.because or "200"
        )
        self.journal.counts["reports" if answer.good else "reports without an answer"] += 1
        return answer

    async def look(self, how: dict[str, str]) -> None:
        """Ask for a row that was acknowledged: a strong read has it, and an old answer too if it is
        not older than it says."""
        known = [
            one
            for one in self.ledger.writes.values()
            if one.table == "entries" and one.verdict == "acknowledged"
        ]
        if not known:
            return
        write, began, through = (
            self.chance.choice(known),
            self.journal.now,
            self.chance.choice(self.machines),
        )
        answer = await self.ask(
            "query",
            _sql("SELECT count(*) AS n FROM entries WHERE tag = ?", write.tag) | how,
            through=through,
        )
        if answer.good:
            self.journal.counts["old answers"] += "age_s" in answer.body
            due = "age_s" in answer.body or how.get("consistency") == "strong"
            if (
                due
                and write.at < began - answer.body.get("age_s", 0) - 0.1
                and answer.body["items"][0]["n"] != 1
            ):
                raise RowsWrong(
                    self.name,
                    through.number,
                    f"while in use, {how}",
                    [f"{answer.body} for {write}"],
                )

    async def copy(self, through: Machine, consistency: str) -> Copy | str:
        """All that is compared, as one gateway gives it; else why it does not."""
        copy: Copy = {}
        for table, (_, columns) in TABLES.items():
            copy[table] = rows = []
            sql = f"SELECT id, {columns} FROM {table} WHERE id > ? ORDER BY id LIMIT {ALL_ROWS}"
            while not rows or len(rows) % ALL_ROWS == 0:
                body = _sql(sql, rows[-1][0] if rows else 0) | {
                    "format": "rows",
                    "consistency": consistency,
                }
                answer = await self.ask("query", body, through=through)
                if not answer.good:
                    return answer.because
                rows += answer.body["rows"]
                if not answer.body["rows"]:
                    break
        return copy


def _sql(sql: str, *args: Any) -> dict[str, Any]:
    return {"sql": sql, "args": list(args)}


def client(key: str) -> httpx.AsyncClient:
    """For all gateways. Its patience is longer than that of a gateway that keeps its word."""
    limits = httpx.Limits(max_connections=200, max_keepalive_connections=50)
    return httpx.AsyncClient(
        headers={"Authorization": f"Bearer {key}"}, timeout=QUERY_TIMEOUT + 12, limits=limits
    )
