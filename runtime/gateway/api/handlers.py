"""Handlers for the endpoints that need no session (R30–R35).

Every statement takes the same path, :meth:`Handlers.execute`: to the leader's node, and there into
a sandbox. One that may write goes through the write lock, unless its caller may only read. A
hibernating database serves reads from a sealed replica.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, Literal

import msgspec
import orjson
from attrs import frozen

from runtime import durations
from runtime.gateway.api import bodies, statements
from runtime.gateway.api.metrics import RequestMetrics
from runtime.gateway.api.past import Past
from runtime.gateway.api.transfers import Exports
from runtime.gateway.callers.scheduler import Scheduler
from runtime.gateway.callers.tokens import DROPPED, unauthorized
from runtime.gateway.calls import Call, checked
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing import divergence
from runtime.gateway.routing.gates import Permit
from runtime.gateway.routing.queues import Queues
from runtime.gateway.routing.replica import Replica
from runtime.gateway.routing.router import Local, Router
from runtime.gateway.routing.sandboxes import Crashed, Sandboxes, Source, restrict
from runtime.gateway.routing.schema_gate import SchemaGate
from runtime.gateway.routing.sealed import SealedReader
from runtime.gateway.routing.storage import Storage
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import (
    Form,
    Outcome,
    Reply,
    Request,
    Run,
    Statement,
)
from runtime.gateway.worker_config import WorkerConfig

_TABLES: Final = """
    SELECT m.name, m.sql, (SELECT json_group_array(name) FROM pragma_table_info(m.name))
    FROM sqlite_schema AS m WHERE m.type = 'table'
    AND m.name NOT GLOB 'sqlite_*' ORDER BY m.name"""
_SUCCESS: Final = b'{"success":true}'
_REPEATED: Final = b'"repeated":true'

Render = Callable[[Outcome, bytes], bytes]
"""Renders a response body, with optional extra JSON members. Raises :class:`ApiError`."""


@frozen
class Reading:
    """How current a read has to be."""

    consistency: str = "weak"
    max_stale_s: float = 0.0
    wake: bool | Literal["never"] | None = None


AWAKE: Final = Reading(wake=True)


@frozen
class Handlers:
    """The endpoints below ``/v1/database/``."""

    config: WorkerConfig
    queues: Queues
    router: Router
    sandboxes: Sandboxes
    sealed_reader: SealedReader
    storage: Storage
    exports: Exports
    scheduler: Scheduler
    past: Past
    schema_gate: SchemaGate
    metrics: RequestMetrics | None = None

    # The path of every statement.

    def execute(
        self, call: Call, name: str, request: Request, render: Render, reading: Reading = AWAKE
    ) -> Awaitable[bytes]:
        """Run a request without a session, on whichever node has the database ``name``.

        Returns the body that ``render`` makes of the outcome. Raises :class:`ApiError`.
        """
        if self.schema_gate.applies(call):
            return self.schema_gate.run(
                call, name, lambda call: self._execute(call, name, request, render, reading)
            )
        return self._execute(call, name, request, render, reading)

    async def _execute(
        self, call: Call, name: str, request: Request, render: Render, reading: Reading
    ) -> bytes:
        request.schema = call.schema, call.schema_digest
        if call.caller.may("write") and statements.writes(request.statements):
            return await self._write(call, name, request, render)
        if call.writes:
            # A program may begin with pragmas, and SQLite makes its file for these too.
            sets = any(
                one.verb == "pragma" and lexer.pragma(one.sql)[1] for one in request.statements
            )
            creates = sets and call.endpoint == "exec" and self.config.writes_create
            call = msgspec.structs.replace(call, writes=False, creates=call.creates or creates)
        if answer := await self._read_sealed(call, name, request, render, reading):
            return answer
        if reading.wake == "never":
            await self._require_awake(call, name)

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            outcome = await read(call, local.replica, permit, reading.consistency)
            if outcome.behind and reading.consistency == "none":  # it may only lag its leader
                call = msgspec.structs.replace(call, stand_in=True)
                outcome = await read(call, local.replica, permit, "weak")
            return render(_unless_behind(outcome), b"")

        async def read(call: Call, replica: Replica, permit: Permit, consistency: str) -> Outcome:
            batches = await replica.confirm(call, permit, consistency)
            reply = await replica.caught_up(
                permit,
                call.deadline,
                lambda: self._in_sandbox(call, name, replica.source, request, batches),
            )
            return reply.outcomes[0]

        place = "any replica" if reading.consistency == "none" else "leader"
        return await self.router.run(call, name, place, work)

    async def _write(self, call: Call, name: str, request: Request, render: Render) -> bytes:
        digest = str(request.serial)
        if call.idempotency_key:
            request.key, digest = call.idempotency_key, statements.digest_of(call, request)

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            outcome = await local.writer.submit(call, permit, request, digest)
            return render(_unless_behind(outcome), _REPEATED * outcome.repeated)

        return await self.router.run(call, name, "writer", work)

    async def _read_sealed(
        self, call: Call, name: str, request: Request, render: Render, reading: Reading
    ) -> bytes | None:
        """The response from a sealed replica, or None if the database is awake or has to wake."""
        if self.sealed_reader.gates.is_open(call.app, name):
            return None
        newest = self.config.cold_reads and reading.wake is not True
        for max_stale_s in [reading.max_stale_s] * bool(reading.max_stale_s) + [None] * newest:
            found = await self.sealed_reader.read(
                call, name, max_stale_s, lambda files: self._in_sandbox(call, name, files, request)
            )
            if found is None or found[0].outcomes[0].behind:
                continue
            reply, age_s = found
            if max_stale_s is not None:
                return render(reply.outcomes[0], b'"age_s":%.3f' % (math.ceil(age_s * 1e3) / 1e3))
            if reading.wake is None and not reading.max_stale_s:
                self.sealed_reader.visit(call.app, name)
            return render(reply.outcomes[0], b'"asleep":true')
        return None

    async def _require_awake(self, call: Call, name: str) -> None:
        """Raises :class:`ApiError` if routing the call would wake the database (F497). A call that
        goes on to a member is checked there."""
        reader = self.sealed_reader
        if reader.gates.is_open(call.app, name) or (
            not call.caller.forwarded and reader.routes.get(call.app, name)
        ):
            return
        found = await self.queues.describe(call.app, name, call.deadline)
        if found.phase == "hibernating" and call.caller.reaches(found.incarnation):
            detail = f"{name!r} hibernates, and has no sealed replica that can be read: wake it"
            raise ApiError("hibernating", detail)

    async def as_if_new(
        self, call: Call, name: str, request: Request, render: Render, reading: Reading
    ) -> bytes:
        """Answer a read of a database that does not exist as a new one would: without tables. If it
        would have those of a set, it is created, provided that a write of this caller may."""
        if self.schema_gate.has_schema(call, name):
            call = msgspec.structs.replace(call, creates=self.config.writes_create)
            return await self.execute(call, name, request, render, reading)
        reply = await self._in_sandbox(call, name, Source.empty(call.app, name), request)
        return render(_unless_behind(reply.outcomes[0]), b"")

    async def _in_sandbox(
        self, call: Call, name: str, source: Source, request: Request, batches: int = 0
    ) -> Reply:
        restrict(request, call)
        run = Run(source.name, [request], None, batches)
        try:
            reply = await self.sandboxes.run((call.app, name), source, run, call.deadline)
            if len(reply.outcomes) != 1:
                raise Crashed(late=False)
        except Crashed as crashed:
            raise crashed.problem(call) from None
        return reply

    # SQL.

    async def parse(self, call: Call, texts: list[statements.Given]) -> list[Statement]:
        """See :func:`statements.parse`."""
        return await statements.parse(call, texts, self.config, self.scheduler)

    async def sql(self, call: Call) -> bytes:
        return await self._text(call, bodies.decode(call.body, bodies.Sql))

    async def query(self, call: Call) -> bytes:
        return await self._text(call, bodies.decode(call.body, bodies.Query))

    async def exec(self, call: Call) -> bytes:
        return await self._text(call, bodies.decode(call.body, bodies.Exec))

    async def _text(self, call: Call, body: bodies.Query | bodies.Exec) -> bytes:
        name = checked(call, body.database)
        parsed = await self.parse(call, [(body.sql, body.args)])
        at = body.at if isinstance(body, bodies.Query) else None
        if call.endpoint == "query" and at is None and statements.writes(parsed):
            raise ApiError("wrong-endpoint", "this statement writes: send it to /v1/database/exec")
        if call.endpoint == "exec" and all(one.verb in lexer.READS for one in parsed):
            detail = "this statement only reads: send it to /v1/database/query"
            raise ApiError("wrong-endpoint", detail)
        statements.check_closed(parsed)

        def render(outcome: Outcome, more: bytes) -> bytes:
            statements.check(parsed, outcome)
            if outcome.results and call.endpoint != "sql":  # each has its shape, even for a pragma
                outcome.results[-1] = statements.shaped(outcome.results[-1], call.endpoint, body)
            return statements.answers(parsed, outcome, more)[0]

        reading = _reading(body) if isinstance(body, bodies.Query) else AWAKE
        request = Request(parsed, statements.form_of(body))
        if at is not None:
            return render(await self._read_past(call, name, request, at), b"")
        began, error = time.monotonic(), "internal-error"
        try:
            answer, error = await self.execute(call, name, request, render, reading), ""
            return answer
        except ApiError as problem:
            error = problem.type
            raise
        finally:
            if self.metrics and not call.caller.forwarded:
                self.metrics.record(call, name, parsed, time.monotonic() - began, error)

    async def _read_past(self, call: Call, name: str, request: Request, at: str) -> Outcome:
        if statements.writes(request.statements):
            raise ApiError("sql-refused", "the past is read-only: fork it, and write to the fork")
        source = await self.past.source(call, name, at)
        try:
            return (await self._in_sandbox(call, name, source, request)).outcomes[0]
        except Retry as retry:
            raise retry.problem from None

    async def transaction(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Transaction)
        name = checked(call, body.database)
        parsed = await self.parse(call, statements.all_given(body.queries, self.config))
        parsed = statements.in_transaction(parsed)

        def render(outcome: Outcome, more: bytes) -> bytes:
            statements.check(parsed, outcome, numbered=True)
            results = b",".join(statements.answers(parsed, outcome))
            return b'{"success":true,"results":[%b]%b}' % (results, more and b"," + more)

        request = Request(parsed, statements.form_of(body), implicit=True)
        return await self.execute(call, name, request, render)

    async def _rows(
        self, call: Call, name: str, sql: str, render: Callable[[list[list[Any]]], bytes]
    ) -> bytes:
        """Run an internal read, and render its rows."""
        request = Request([Statement(sql, lexer.verb(sql))], Form(rows=True))

        def rendered(outcome: Outcome, _more: bytes) -> bytes:
            statements.check(request.statements, outcome)
            return render(orjson.loads(outcome.results[0].json())["rows"])

        return await self.execute(call, name, request, rendered)

    async def schema(self, call: Call) -> bytes:
        def render(rows: list[list[Any]]) -> bytes:
            tables = [
                {"name": name, "columns": orjson.loads(columns), "sql": sql}
                for name, sql, columns in rows
            ]
            return orjson.dumps({"tables": tables})

        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        return await self._rows(call, name, _TABLES, render)

    async def create_table(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.CreateTable)
        name = checked(call, body.database)
        parsed = await self.parse(call, [(body.schema, None)])
        head = lexer.words(parsed[0].sql, 3)
        if len(parsed) > 1 or parsed[0].verb != "create" or "table" not in head[1:]:
            raise ApiError("wrong-endpoint", "schema must be one CREATE TABLE statement")
        return await self._definition(call, name, parsed)

    async def drop_table(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.DropTable)
        name = checked(call, body.database)
        if "\0" in body.table_name:
            raise ApiError("bad-request", "table_name must be the name of a table")
        sql = f"DROP TABLE {lexer.quoted(body.table_name)}"
        return await self._definition(call, name, await self.parse(call, [(sql, None)]))

    async def _definition(self, call: Call, name: str, parsed: list[Statement]) -> bytes:
        def render(outcome: Outcome, more: bytes) -> bytes:
            statements.check(parsed, outcome)
            return b'{"rows_affected":0%b}' % (more and b"," + more)

        return await self.execute(call, name, Request(parsed), render)

    # Databases.

    async def settings(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Settings)
        name = checked(call, body.database)
        call = msgspec.structs.replace(call, once=True, creates=False)

        def render(enabled: object) -> bytes:
            return orjson.dumps({"foreign_keys": bool(enabled)})

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            await local.writer.set_foreign_keys(call, permit, bool(body.foreign_keys))
            return render(body.foreign_keys)

        if body.foreign_keys is None:
            return await self._rows(
                call, name, "PRAGMA foreign_keys", lambda rows: render(rows[0][0])
            )
        if not call.caller.may("admin"):
            raise ApiError(
                "forbidden", f"this key is for scope {call.caller.scope}; this needs admin"
            )
        call.audit("settings", name=name, foreign_keys=body.foreign_keys)
        return await self.router.run(call, name, "writer", work)

    async def databases(self, call: Call) -> bytes:
        """Without a limit, all of them. The node's own cursor is never shown: it may be the name of
        a database that the key does not open."""
        body = bodies.parameters(call.body, bodies.Listing)
        names, cursor = list[str](), body.cursor
        if "/" in cursor:
            raise ApiError(
                "bad-request", "the cursor is a database's name: leave out its application"
            )
        while True:
            page = await self.queues.names(call.app, body.prefix, cursor, call.deadline)
            names += filter(call.caller.opens, page.names)
            if body.limit is not msgspec.UNSET and len(names) > body.limit:
                del names[body.limit :]
                return orjson.dumps({"databases": names, "next_cursor": names[-1]})
            if not (cursor := page.cursor):
                return orjson.dumps({"databases": names})

    async def create(self, call: Call) -> bytes:
        """Succeeds once the database answers, also if it was there before."""
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        call.audit("create", name=name)

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            await local.replica.position(permit, "weak", call.deadline)
            return _SUCCESS

        return await self.router.run(call, name, "any replica", work)

    async def info(self, call: Call) -> bytes:
        name = checked(call, bodies.decode(call.body, bodies.Named).database)
        call.named.clear()  # it is polled, and is no use of the database
        found = await self.queues.describe(call.app, name, call.deadline)
        if not call.caller.reaches(found.incarnation):
            raise unauthorized(DROPPED)
        return msgspec.json.encode(
            bodies.Info(name, found.incarnation, found.phase == "hibernating")
        )

    async def drop(self, call: Call) -> bytes:
        """With an id, drops only that incarnation, and nothing if it is already dropped (F399)."""
        body = bodies.decode(call.body, bodies.Drop)
        name, incarnation = checked(call, body.database), body.id or ""
        call.audit("drop", name=name, **({"incarnation": incarnation} if incarnation else {}))
        if incarnation:
            found = await self.queues.describe(call.app, name, call.deadline, incarnation)
            if found.phase is None:
                return _SUCCESS
            if found.incarnation != incarnation:
                detail = f"nothing was dropped: {name!r} has the id {found.incarnation}"
                raise ApiError("conflict", detail)
        await self.queues.drop(call.app, name, call.deadline, incarnation)
        return _SUCCESS

    async def position(self, call: Call) -> bytes:
        """For the gateway of another member, which compares its replica with this one."""
        request = bodies.decode(call.body, divergence.PositionRequest)

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            until = call.deadline - 0.1
            read = partial(local.replica.position, permit, "none", until)
            return await divergence.answer(read, request, until)

        return await self.router.run(call, checked(call, request.database), "any replica", work)


def _unless_behind(outcome: Outcome) -> Outcome:
    """This is an error of the whole call, also where statements have errors of their own."""
    if outcome.error is not None and outcome.behind:
        raise statements.error_of(outcome.error)
    return outcome


def _reading(body: bodies.Query) -> Reading:
    """Raises :class:`ApiError`."""
    given = 0 if body.max_stale is None else body.max_stale
    age = durations.seconds(given) if isinstance(given, str) else float(given)
    if age is None or not 0 <= age < math.inf:
        raise ApiError(
            "bad-request", "max_stale must be a number of seconds, or a duration as 30s, 5m or 1h"
        )
    if age and body.consistency == "strong":
        raise ApiError(
            "bad-request", "consistency strong accepts no old answer: leave max_stale out"
        )
    return Reading(body.consistency, age, body.wake)
