"""Imports a database of any size in many small requests (``POST import-step``, R80).

- All that is known of an import stands in the database itself. So each step may go through any
  gateway, and with an idempotency key it may be repeated.
- Until ``finish``, the rows are in staged tables, which no statement of a client may write. Then
  one transaction compares their numbers, drops what is replaced, and renames them (F232).
- ``abandon`` and the next ``begin`` drop the staged tables. After that, no step of this import has
  an effect, however late it arrives (F122).
- Definitions are validated like those of a whole file, and rows consist of literals alone (F85).
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
from attrs import frozen

from runtime.gateway.api.bodies import ImportStep, Success, decode
from runtime.gateway.api.endpoint import Bounds, Endpoint
from runtime.gateway.api.routes import DATABASE
from runtime.gateway.api.transfers import import_error
from runtime.gateway.callers.scheduler import Slots
from runtime.gateway.calls import Call, checked
from runtime.gateway.problems import ApiError, Retry
from runtime.gateway.routing.gates import Permit
from runtime.gateway.routing.router import Local, Router
from runtime.gateway.routing.storage import Storage, recovers
from runtime.gateway.routing.write_lock import Rejected
from runtime.gateway.sandbox.dump import ONLY_IF_EMPTY
from runtime.gateway.sandbox.files import FileChecks
from runtime.gateway.sandbox.import_plan import STAGED, Plan, staged
from runtime.gateway.sql import batch
from runtime.gateway.sql.batch import FAILED, FAILS, Sql
from runtime.gateway.sql.lexer import quoted
from runtime.gateway.sql.messages import KEYS, STAGING, Definition
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.quota import ANYTHING, NOTHING

_BYTES: Final = r"x'[0-9a-f]*+'"
_LITERAL: Final = (
    rf"(?:-?[0-9]++(?:\.[0-9]++)?+(?:e[+-]?[0-9]++)?+|'[^'\0]*+(?:''[^'\0]*+)*+'|NULL|{_BYTES}"
    rf"|CAST\({_BYTES} AS TEXT\))"
)
_LITERALS: Final = re.compile(rf"(?:{_LITERAL}(?:,|\),\(|\)\Z)){{1,4096}}")
"""Validates this many values before other requests get to run."""
_ID: Final = re.compile(r"[0-9a-f]{16}")
_DONE: Final = b'{"success":true}'
_OVER: Final = "this import was abandoned, or another one has begun: start it again"
_REST: Final = 2 << 20
"""Millions of names would take a worker seconds, and gigabytes (F281)."""


class _Large(msgspec.Struct):
    """The members of a step that may be large. All others are passed over, which costs nothing."""

    values: msgspec.Raw = msgspec.Raw()
    outline: msgspec.Raw = msgspec.Raw()


@frozen
class _Check:
    """A statement that fails, and its whole transaction with it, when something does not hold."""

    statement: Sql
    type: str
    detail: str


_Part = Sql | _Check
_EMPTY: Final = _Check(
    [ONLY_IF_EMPTY], "not-empty", "others have made tables in it since this import began"
)
_CONTENTS: Final = (
    "SELECT type, name, tbl_name, rootpage, 'sql' FROM sqlite_schema "
    "WHERE type != 'index' AND name NOT GLOB 'sqlite_*'"
)


@frozen
class ImportSteps:
    """The imports in steps that come through one worker."""

    config: WorkerConfig
    router: Router
    storage: Storage
    checks: FileChecks

    def endpoint(self) -> Endpoint:
        slots = Slots(self.config.transfers)
        own = ("not-empty", "invalid-file", "file-too-large", "import-over", "conflict")
        return Endpoint(
            "import-step",
            ("POST",),
            "admin",
            self._run,
            Bounds(self.config.transfer_timeout_s, self._limit, slots),
            ImportStep,
            Success,
            writes=True,
            keyed=True,
            problems=(*DATABASE, *own, "may-have-committed", "idempotency-key-reused"),
        )

    @property
    def _limit(self) -> int:
        return max(self.config.step_bytes, self.config.body_bytes)

    async def _run(self, call: Call) -> bytes:
        large = decode(call.body, _Large)
        if len(call.body) - len(large.values) - len(large.outline) > _REST:
            raise ApiError("body-too-large", f"more than {_REST} bytes besides values and outline")
        step = decode(call.body, ImportStep)
        name = checked(call, step.database)
        if (step.id or step.do != "abandon") and not _ID.fullmatch(step.id):
            raise ApiError("bad-request", "id must be 16 hexadecimal digits, in lower case")
        if step.do != "rows":
            call.audit("import", name=name, step=step.do, replace=step.replace)
        self.storage.admit(call, name)
        plan = None
        if step.do == "rows":
            await _check_literals(step.values)
        elif step.do != "abandon":
            plan = await self.checks.plan_of(call, step.outline, step.id, self._limit)

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            async def write(parts: Iterable[_Part], growth: int, key: str) -> None:
                self.storage.admit(call, name)  # again, since much time may have passed
                await self._write(call, local, permit, [*parts], growth, key)

            growth, key = NOTHING if recovers(call) else ANYTHING, call.idempotency_key
            if step.do == "rows":
                await write(_rows(step), growth, key)
                return _DONE
            contents = [Definition(*row) for row in await _select(call, local, permit, _CONTENTS)]
            visible = [one for one in contents if not one.name.startswith(STAGING)]
            if plan is not None and step.do == "finish":
                await write(_finish(step, plan, visible, key), growth, key)
                return _DONE
            tables = [one.name for one in visible if one.type == "table"]
            if plan is not None and tables and not step.replace:
                raise ApiError(
                    "not-empty", f"it has {len(tables)} tables, {tables[0]!r} among them"
                )
            # `abandon` drops the tables of this import, and `begin` those of all others. That works
            # in a full database too.
            if over := [
                one
                for one in contents
                if one.name.startswith(STAGED)
                and one.name.startswith(STAGED + step.id) == (plan is None)
            ]:
                await write(_dropped(over), NOTHING, "")
            if plan is not None:
                await write(_begin(step, plan), growth, key)
            return _DONE

        call = msgspec.structs.replace(call, creates=step.do == "begin")
        return await self.router.run(call, name, "writer", work)

    async def _write(
        self, call: Call, local: Local, permit: Permit, parts: list[_Part], growth: int, key: str
    ) -> None:
        self.storage.check(call.app, permit.incarnation, growth)
        digest = hashlib.sha256(call.body).hexdigest()
        ttl_s = round(self.config.idempotency_ttl_s)
        keys = batch.store_key(key, digest, b"", int(time.time()), ttl_s, replace=False)
        parts = [[batch.CHECKS_ON], *(keys if key else ()), *parts]
        try:
            statements = [one.statement if isinstance(one, _Check) else one for one in parts]
            await local.writer.execute(call, permit, statements)
        except Rejected as rejected:
            part, error = parts[rejected.index], rejected.error
            if error.startswith(batch.KEY_TAKEN):
                sql = f"SELECT digest FROM {KEYS} WHERE key = ?"
                if await _select(call, local, permit, sql, key) != [[digest]]:
                    detail = "this key was used for another request: use a new one"
                    raise ApiError("idempotency-key-reused", detail) from None
            elif error == FAILED and isinstance(part, _Check):
                raise ApiError(part.type, part.detail) from None
            elif error.startswith(f"no such table: {STAGED}"):
                raise ApiError("import-over", _OVER) from None
            else:
                raise import_error(re.sub(staged(_ID.pattern, ""), "", error)) from None


async def _select(call: Call, local: Local, permit: Permit, *sql: str) -> list[list[Any]]:
    """The rows of a read of ours, with its arguments, from the leader. Raises :class:`Retry`."""
    await local.replica.confirm(call, permit, "strong")
    body = msgspec.json.encode([sql])
    (result,), _ = await local.replica.request(permit, "/db/query?level=weak", body, call.deadline)
    if "error" in result:
        raise Retry(ApiError("unavailable", f"rqlited: {result['error']}"))
    return result.get("values", [])


def _begin(step: ImportStep, plan: Plan) -> Iterator[_Part]:
    """One more table lists the others. The import is in flight as long as it is there."""
    yield [f"CREATE TABLE {STAGED}{step.id} (name TEXT, columns TEXT)"]
    for table in plan.tables:
        yield [table.sql]
        yield [f"INSERT INTO {STAGED}{step.id} VALUES (?, ?)", table.name, _listed(table.columns)]


def _rows(step: ImportStep) -> Iterator[_Part]:
    columns = _listed(step.columns)
    known = f"SELECT 1 FROM {STAGED}{step.id} WHERE name = ? AND columns = ?"
    yield _Check(
        [f"{FAILS}NOT EXISTS ({known})", step.table, columns],
        "invalid-file",
        "its outline has no table of this name with these columns",
    )
    yield [f"INSERT INTO {quoted(staged(step.id, step.table))}({columns}) VALUES {step.values}"]


def _finish(step: ImportStep, plan: Plan, visible: list[Definition], key: str) -> Iterator[_Part]:
    yield _counted(STAGED + step.id, len(plan.tables), "this is not the outline that it began with")
    for table in plan.tables:
        name, count = staged(step.id, table.name), step.counts.get(table.name, 0)
        # If a client renames a table, SQLite also changes the staged ones that refer to its name.
        same = "SELECT 1 FROM sqlite_schema WHERE name = ? AND sql = ?"
        yield _Check(
            [f"{FAILS}NOT EXISTS ({same})", name, table.sql],
            "import-over",
            f"the definition of {table.name!r} has changed since this import began",
        )
        yield _counted(name, count, f"{table.name!r} has not got exactly {count} rows")
    if step.replace:
        yield from _dropped(visible)
        # A kept key would report its write as done, although the rows were replaced.
        yield [f"DELETE FROM {KEYS} WHERE key != ?", key]
    yield _EMPTY
    yield [f"DROP TABLE {STAGED}{step.id}"]
    yield from ([sql] for sql in plan.finish)


def _counted(table: str, count: int, otherwise: str) -> _Check:
    differs = f"{FAILS}(SELECT count(*) FROM {quoted(table)}) != {count}"
    return _Check([differs], "invalid-file", otherwise)


def _dropped(contents: list[Definition]) -> list[Sql]:
    return [*batch.dropping(contents), [batch.SCHEMA_EDITED]]


def _listed(columns: Sequence[str]) -> str:
    return ", ".join(map(quoted, columns))


async def _check_literals(values: str) -> None:
    """Raises :class:`ApiError` unless these are rows of literals, such as ``(1,'a'),(2,NULL)``."""
    at = 1
    while found := _LITERALS.match(values, at):
        at = found.end()
        await asyncio.sleep(0)
    if at != len(values) or values[0] + values[-1] != "()":
        raise ApiError("bad-request", "values must be rows of literals, such as (1,'a'),(2,NULL)")
