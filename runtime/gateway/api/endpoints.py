"""The endpoints for SQL, with what each one takes, checks and answers (R30–R35).

These rules hold:

- Reads go to ``query`` and writes to ``exec``, or both to ``sql``. SQLite's own grammar decides
  which one a statement is, never the client (F86).
- Names and statements are checked before a node is asked for anything (R3, F82, F85).
"""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import msgspec
import orjson
from attrs import evolve, frozen

from runtime import durations
from runtime.gateway.api import bodies
from runtime.gateway.api.transfers import Exports
from runtime.gateway.callers.shares import Shares
from runtime.gateway.calls import Call
from runtime.gateway.names import checked
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.queries import ForwardedAnswer, Queries
from runtime.gateway.routing.queues import Queues
from runtime.gateway.sql import transactions
from runtime.gateway.sql.arguments import Arguments, Bound, bind
from runtime.gateway.sql.idempotency import FINAL, Fence, Key, Stored, digest_of
from runtime.gateway.sql.rules import Forbidden
from runtime.gateway.sql.schema import SchemaQuestion, drop_table
from runtime.gateway.sql.settling import SETTLED, settled_now
from runtime.gateway.sql.statements import Change, Question, ReadOne, WriteOne
from runtime.gateway.sql.transactions import Atomic, Preflight, ReadAll, Undone
from runtime.gateway.sql.values import ITEMS, Form
from runtime.gateway.sql.vetting import Read, Refused, Verdict, Write
from runtime.gateway.untrusted.files import FileChecks
from runtime.gateway.untrusted.vetting_pool import REMEMBERED, VettingPool
from runtime.gateway.worker_config import WorkerConfig

_SCHEMAS: Final = 5
"""How often a transaction that reads and writes is prepared again when the schema changes
meanwhile."""
_NAMES: Final = 3
"""The names of columns may take so many times the bytes of the largest answer of rqlited."""
_DRAWN: Final = 2 << 20
"""A few characters ask for a kilobyte, so a small request could become a huge one (F281)."""
_CREATE_TABLE: Final = re.compile(r"CREATE\s+(VIRTUAL\s+)?TABLE\b", re.IGNORECASE)
_Results = list[dict[str, Any]] | Undone | ForwardedAnswer


@frozen
class Endpoints:
    """All endpoints below ``/v1/database/``."""

    config: WorkerConfig
    queues: Queues
    queries: Queries
    vetters: VettingPool
    exports: Exports
    checks: FileChecks
    shares: Shares

    async def sql(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Sql)
        name = checked(call, body.database)
        verdict = await self.vet(call, body.sql)
        if isinstance(verdict, Read):
            return await self._query(
                msgspec.structs.replace(call, writes=False), name, body, verdict
            )
        if not call.caller.may("write"):
            raise Refusal("forbidden", "this statement writes, and this key is for scope read")
        return await self._exec(call, name, body, verdict)

    async def query(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Query)
        name = checked(call, body.database)
        verdict = await self.vet(call, body.sql)
        if isinstance(verdict, Write):
            raise Refusal("wrong-endpoint", "this statement writes: send it to /v1/database/exec")
        return await self._query(call, name, body, verdict)

    async def _query(self, call: Call, name: str, body: bodies.Query, verdict: Read) -> bytes:
        question = ReadOne(
            self.as_sent(verdict, body.args), self.config.rows, body.consistency, self._form(body)
        )
        stale = body.max_stale is not None and _seconds_stale(body.max_stale, body.consistency)
        answer = None
        if stale:
            answer = await self.queries.read_sealed(call, name, question, stale)
        if answer is None and self.config.cold_reads and body.wake is not True:
            wakes = body.wake is None
            answer = await self.queries.read_sealed(call, name, question, None, wakes=wakes)
        return answer or await self._read(call, name, question)

    async def exec(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Exec)
        name = checked(call, body.database)
        verdict = await self.vet(call, body.sql)
        if isinstance(verdict, Read):
            raise Refusal(
                "wrong-endpoint", "this statement only reads: send it to /v1/database/query"
            )
        return await self._exec(call, name, body, verdict)

    async def _exec(
        self, call: Call, name: str, body: bodies.Exec | bodies.Sql, verdict: Write
    ) -> bytes:
        statement = self.bound(verdict, body.args, first=True)
        if not call.idempotency_key:
            return await self._write(call, name, WriteOne(statement, verdict, self._form(body)))
        asked = (self.as_sent(verdict, body.args),)
        return await self._atomic(
            call, name, Atomic((statement,), (verdict,), self.config.rows, self._form(body)), asked
        )

    async def transaction(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Transaction)
        name = checked(call, body.database)
        if not 0 < len(body.queries) <= self.config.statements:
            detail = (
                f"{len(body.queries)} statements; at least 1 and at most "
                f"{self.config.statements} are allowed"
            )
            raise Refusal("too-many-statements" if body.queries else "bad-request", detail)
        verdicts: list[Read | Write] = []
        asked: list[Bound] = []
        given = [bodies.Statement(one) if isinstance(one, str) else one for one in body.queries]
        for n, one in enumerate(given):
            with _numbered(n):
                verdicts.append(await self.vet(call, one.sql))
                asked.append(self.as_sent(verdicts[-1], one.args))
        transactions.check(verdicts)
        if not any(isinstance(verdict, Write) for verdict in verdicts):
            call = msgspec.structs.replace(call, writes=False)
            return await self._read(
                call, name, ReadAll(tuple(asked), self.config.rows, self._form(body))
            )
        statements: list[Bound] = []
        for n, (one, verdict) in enumerate(zip(given, verdicts, strict=True)):
            await self.shares.give_way(call.app, call.body)
            with _numbered(n):
                statements.append(self.bound(verdict, one.args, first=n == 0))
        atomic = Atomic(tuple(statements), tuple(verdicts), self.config.rows, self._form(body))
        return await self._atomic(call, name, atomic, asked, whole=True)

    async def _atomic(
        self, call: Call, name: str, atomic: Atomic, asked: Sequence[Bound], *, whole: bool = False
    ) -> bytes:
        """Carry out statements all or none. ``asked``: the statements as the client sent them,
        before anything in them was settled; a repeated request has the same ones. ``whole``: answer
        as for a transaction, not as for its one statement."""
        if call.idempotency_key:
            digest = digest_of(call.endpoint, asked)
            key = Key(
                call.idempotency_key, digest, int(time.time()), round(self.config.idempotency_ttl_s)
            )
            atomic = evolve(atomic, key=key)
        results = await self._once(call, name, atomic)
        if isinstance(results, ForwardedAnswer):
            return results.body
        if isinstance(results, Undone):
            return await self._repeated(call, name, atomic, whole)
        return transactions.done(results) if whole else orjson.dumps(results[0])

    async def _once(self, call: Call, name: str, atomic: Atomic) -> _Results:
        """With a key, no outcome is told before no other try can change it (F262, F271)."""
        key = atomic.key
        if key is None:
            return await self._carry_out(call, name, atomic)
        try:
            results = await self._carry_out(call, name, atomic)
        except Refusal as refusal:
            if refusal.type == "quota-reached" and await self._happened(call, name, atomic):
                return Undone.REPEATED
            if refusal.type in FINAL and (
                other := await self._fence(call, name, Fence(key, refusal))
            ):
                return other
            raise
        if isinstance(results, list) and atomic.lost_its_key(results):
            return await self._fence(call, name, Fence(key, None)) or results
        return results

    async def _fence(self, call: Call, name: str, fence: Fence) -> Undone | ForwardedAnswer | None:
        """None: the outcome of this try stands."""
        stored = await self.queries.write(call, name, fence)
        if stored is True:
            call.doubt.there = False
            return None
        return stored or Undone.REPEATED

    async def _carry_out(self, call: Call, name: str, atomic: Atomic) -> _Results:
        for _ in range(_SCHEMAS):
            if any(isinstance(verdict, Read) for verdict in atomic.verdicts):
                schema = await self.queries.read(call, name, Preflight(atomic.statements))
                if isinstance(schema, ForwardedAnswer):
                    return schema
                atomic = evolve(atomic, schema=schema)
            if (results := await self.queries.write(call, name, atomic)) is not Undone.MOVED:
                return results
        raise Refusal("unavailable", "the database's schema changes all the time")

    async def _happened(self, call: Call, name: str, atomic: Atomic) -> bool:
        """Whether this request repeats one that was carried out while there was still room
        (F152)."""
        if atomic.key is None:
            return False
        try:
            await self.queries.read(call, name, Stored(atomic.key, atomic.verdicts))
        except Refusal:
            return False
        return True

    async def _repeated(self, call: Call, name: str, atomic: Atomic, whole: bool) -> bytes:
        """The answer that the first request with this key got, without rows."""
        assert atomic.key is not None
        call.doubt.there = True  # the write has happened, even if its answer cannot be found now
        try:
            results = await self.queries.read(call, name, Stored(atomic.key, atomic.verdicts))
        except Refusal as refusal:
            call.doubt.there = refusal.type not in ("idempotency-key-reused", *FINAL)
            raise
        if isinstance(results, ForwardedAnswer):
            return results.body
        return (
            transactions.done(results, repeated=True)
            if whole
            else orjson.dumps(results[0] | {"repeated": True})
        )

    async def schema(self, call: Call) -> bytes:
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        return await self._read(call, name, SchemaQuestion())

    async def create_table(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.CreateTable)
        return await self._definition(
            call, body.database, body.schema, "schema must be a CREATE TABLE statement"
        )

    async def drop_table(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.DropTable)
        return await self._definition(call, body.database, drop_table(body.table_name), "")

    async def _definition(self, call: Call, database: str, sql: str, otherwise: str) -> bytes:
        name = checked(call, database)
        verdict = await self.vet(call, sql)
        if not isinstance(verdict, Write) or (otherwise and not _CREATE_TABLE.match(verdict.sql)):
            raise Refusal("wrong-endpoint", otherwise)
        statement = self.bound(verdict, None, first=True)
        if call.idempotency_key:
            asked = (self.as_sent(verdict, None),)
            encoded = await self._atomic(
                call, name, Atomic((statement,), (verdict,), self.config.rows, ITEMS), asked
            )
        else:
            encoded = await self._write(call, name, WriteOne(statement, verdict))
        answer: dict[str, Any] = orjson.loads(encoded)
        answer.pop("last_insert_id", None)
        return orjson.dumps(answer)

    async def list(self, call: Call) -> bytes:
        names = await self.queues.names(call.app, call.deadline)
        return orjson.dumps({"databases": sorted(filter(call.caller.opens, names))})

    async def create(self, call: Call) -> bytes:
        """Succeeds once the database answers, also if it was there before."""
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        await self._read(call, name, ReadOne(Bound("SELECT 1", []), 1))
        return orjson.dumps({"success": True})

    async def drop(self, call: Call) -> bytes:
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        self.queries.admit(call, name)
        await self.queues.drop(call.app, name, call.deadline)
        return orjson.dumps({"success": True})

    def _form(self, body: bodies.Query | bodies.Exec | bodies.Transaction) -> Form:
        return Form(
            body.format == "rows", body.big_integers == "text", _NAMES * self.config.result_bytes
        )

    def as_sent(self, verdict: Read | Write, args: Arguments) -> Bound:
        return bind(verdict.sql, args, self.config.parameters)

    def bound(self, verdict: Read | Write, args: Arguments, *, first: bool) -> Bound:
        """The statement with its arguments. Whatever would differ from copy to copy, such as the
        time, is replaced by a fixed value. ``first``: it is the first statement of its transaction.
        A read among writes needs this too: each copy carries it out, and rolls the writes back if
        it fails (F260). Raises :class:`Refusal`."""
        sql = verdict.sql
        if isinstance(verdict, Read) and verdict.again.differs:
            raise Refusal("sql-refused", verdict.again.differs)
        open_ = verdict.open if isinstance(verdict, Write) else verdict.again.open
        if isinstance(verdict, Read) and any(gap.kind.startswith("random") for gap in open_.gaps):
            raise Refusal("sql-refused", "a read among writes cannot use random values")
        if open_ != SETTLED:
            values = args.values() if isinstance(args, dict) else args or ()
            try:
                sql = settled_now(sql, open_, values, first=first)
            except Forbidden as refusal:
                raise Refusal("sql-refused", str(refusal)) from None
        return bind(sql, args, self.config.parameters)

    async def _read(self, call: Call, name: str, question: Question[bytes]) -> bytes:
        answer = await self.queries.read(call, name, question)
        return answer.body if isinstance(answer, ForwardedAnswer) else answer

    async def _write(self, call: Call, name: str, question: Change[bytes]) -> bytes:
        answer = await self.queries.write(call, name, question)
        return answer.body if isinstance(answer, ForwardedAnswer) else answer

    async def vet(self, call: Call, sql: str) -> Read | Write:
        """Find out what kind of statement it is. Raises :class:`Refusal`."""
        verdict = self.vetters.known(sql, self.config.depth) or await self._new_verdict(call, sql)
        await self.shares.give_way(call.app, call.body)
        if isinstance(verdict, Refused):
            kind = (
                "sql-too-deep" if verdict.deep else "sql-error" if verdict.syntax else "sql-refused"
            )
            raise Refusal(kind, verdict.reason)
        if isinstance(verdict, Write):
            call.drawn.size += sum(
                gap.size for gap in verdict.open.gaps if gap.kind == "randomblob"
            )
            if call.drawn.size > _DRAWN:
                raise Refusal(
                    "sql-refused", f"randomblob() gives one request {_DRAWN} bytes at most"
                )
        return verdict

    async def _new_verdict(self, call: Call, sql: str) -> Verdict:
        if len(sql.encode(errors="replace")) > self.config.sql_bytes:
            raise Refusal("sql-too-long", f"more than {self.config.sql_bytes} bytes")
        if (known := self.vetters.known_long(sql, self.config.depth)) is not None:
            return known
        work = "long statement" if len(sql) > REMEMBERED else "new statement"
        try:
            async with self.shares.heavy(call, work), asyncio.timeout_at(call.deadline):
                return await self.vetters.vet(call.app, sql, self.config.depth)
        except TimeoutError:
            raise Refusal("query-timeout", call.too_late) from None


@contextmanager
def _numbered(n: int) -> Generator[None]:
    """A refusal says which statement of a transaction it is about."""
    try:
        yield
    except Refusal as refusal:
        raise Refusal(refusal.type, f"queries[{n}]: {refusal.detail}") from None


def _seconds_stale(given: float | str, consistency: str) -> float:
    """How old an answer may be while the database sleeps. Raises :class:`Refusal`."""
    age = durations.seconds(given) if isinstance(given, str) else float(given)
    if age is None or not 0 <= age < math.inf:
        raise Refusal(
            "bad-request", "max_stale must be a number of seconds, or a duration as 30s, 5m or 1h"
        )
    if age and consistency == "strong":
        raise Refusal(
            "bad-request", "consistency strong accepts no old answer: leave max_stale out"
        )
    return age
