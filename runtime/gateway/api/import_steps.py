"""Imports a database of any size in many small requests (``POST import-step``, R80).

These rules hold:

- All that is known of an import stands in the database itself. So each step may go through any
  gateway, and with an idempotency key it may be repeated.
- Until ``finish``, the rows are in staged tables, which no statement of a client may name. Then one
  transaction compares their numbers, drops what is replaced, and renames them (F232).
- ``abandon`` and the next ``begin`` drop the staged tables. After that, no step of this import has
  an effect, however late it arrives (F122).
- Definitions are vetted like those of a whole file, and rows consist of literals alone (F85).
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import time
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from attrs import frozen

from runtime.gateway.api.bodies import ImportStep, Success, decode
from runtime.gateway.api.endpoint import Bounds, Endpoint
from runtime.gateway.api.table import DATABASE
from runtime.gateway.api.transfers import IMPORT, refused
from runtime.gateway.callers.shares import Places
from runtime.gateway.calls import Call
from runtime.gateway.names import checked
from runtime.gateway.problems import Refusal
from runtime.gateway.routing.queries import ForwardedAnswer, Queries
from runtime.gateway.routing.storage import recovers
from runtime.gateway.sql.answers import result_of, results_of
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.idempotency import TAKEN, Key, Stored
from runtime.gateway.sql.pieces import FAILED, FAILS, quoted
from runtime.gateway.sql.rules import OURS
from runtime.gateway.sql.statements import body_of, query_target
from runtime.gateway.untrusted.file_staging import STAGED, Plan, staged
from runtime.gateway.untrusted.file_statements import ONLY_IF_EMPTY
from runtime.gateway.untrusted.files import FileChecks
from runtime.gateway.upstream.connection import Response
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.quota import ANYTHING, NOTHING

_BYTES: Final = r"x'[0-9a-f]*+'"
_LITERAL: Final = (
    rf"(?:-?[0-9]++(?:\.[0-9]++)?+(?:e[+-]?[0-9]++)?+|'[^'\0]*+(?:''[^'\0]*+)*+'|NULL|{_BYTES}"
    rf"|CAST\({_BYTES} AS TEXT\))"
)
_LITERALS: Final = re.compile(rf"(?:{_LITERAL}(?:,|\),\(|\)\Z)){{1,4096}}")
"""So many values are looked at before other clients have their turn."""
_ID: Final = re.compile(r"[0-9a-f]{16}")
_DONE: Final = b'{"success":true}'
_OVER: Final = "this import is not under way: it was abandoned, or another one has begun"
_REST: Final = 2 << 20
"""Millions of names would take a worker seconds, and gigabytes (F281)."""


class _Large(msgspec.Struct):
    """The members of a step that may be large. All others are passed over, which costs nothing."""

    values: msgspec.Raw = msgspec.Raw()
    outline: msgspec.Raw = msgspec.Raw()


@frozen
class _Check:
    """A statement that fails, and its whole transaction with it, when something does not hold."""

    statement: Bound
    type: str
    detail: str


_Part = Bound | _Check
_EMPTY: Final = _Check(
    Bound(ONLY_IF_EMPTY, []), "not-empty", "others have made tables in it since this import began"
)


@frozen
class _Contents:
    """Asks for the kind and the name of each view and table, in an order in which they can be
    dropped: a virtual table needs its shadow tables for that."""

    body: bytes = body_of(
        Bound(
            "SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'view') "
            "AND name NOT GLOB 'sqlite_*' ORDER BY rootpage",
            [],
        )
    )

    def target(self, seconds_left: float) -> str:
        return query_target(seconds_left, "weak")

    def answer(self, response: Response) -> list[list[str]]:
        return result_of(response, write=False).get("values") or []


@frozen
class _Transaction:
    """The answer is False if its idempotency key was there already."""

    parts: Sequence[_Part]
    growth: int

    @property
    def body(self) -> bytes:
        return body_of(*(one.statement if isinstance(one, _Check) else one for one in self.parts))

    def target(self, seconds_left: float) -> str:
        return f"{IMPORT}{max(1, round(seconds_left))}s"

    def answer(self, response: Response) -> bool:
        for part, result in zip(self.parts, results_of(response, write=True), strict=False):
            error = str(result.get("error", ""))
            if error == TAKEN:
                return False
            if error == FAILED and isinstance(part, _Check):
                raise Refusal(part.type, part.detail)
            if error.startswith(f"no such table: {STAGED}"):
                raise Refusal("import-over", _OVER)
            if error:
                raise refused(re.sub(staged(_ID.pattern, ""), "", error), first=False)
        return True


@frozen
class ImportSteps:
    """The imports in steps that come through one worker."""

    config: WorkerConfig
    queries: Queries
    checks: FileChecks

    def endpoint(self) -> Endpoint:
        turns = Places(self.config.transfers)
        own = ("not-empty", "invalid-file", "file-too-large", "import-over", "value-not-exact")
        return Endpoint(
            "import-step",
            ("POST",),
            "admin",
            self._run,
            Bounds(self.config.transfer_timeout_s, self._most, turns),
            ImportStep,
            Success,
            writes=True,
            keyed=True,
            problems=(*DATABASE, *own, "may-have-committed", "idempotency-key-reused"),
        )

    @property
    def _most(self) -> int:
        return max(self.config.step_bytes, self.config.body_bytes)

    async def _run(self, call: Call) -> bytes:
        large = decode(call.body, _Large)
        if len(call.body) - len(large.values) - len(large.outline) > _REST:
            raise Refusal("body-too-large", f"more than {_REST} bytes besides values and outline")
        step = decode(call.body, ImportStep)
        name = checked(call, step.database)
        if (step.id or step.do != "abandon") and not _ID.fullmatch(step.id):
            raise Refusal("bad-request", "id must be 16 hexadecimal digits, in lower case")
        self.queries.admit(call, name)
        call = msgspec.structs.replace(call, creates=step.do == "begin")
        if step.do == "rows":
            await _check_literals(step.values)
            return await self._write(call, name, _rows(step))
        plan = None
        if step.do != "abandon":
            plan = await self.checks.plan_of(call, step.outline, step.id, self._most)
        contents = await self.queries.read(call, name, _Contents())
        if isinstance(contents, ForwardedAnswer):
            return contents.body
        its = [one for one in contents if one[1].startswith(STAGED + step.id)]
        visible = [one for one in contents if not one[1].startswith(OURS)]
        if plan is None:
            return await self._drop(call, name, its) or _DONE
        if step.do == "finish":
            return await self._write(call, name, _finish(step, plan, visible))
        if not step.replace and (tables := [table for kind, table in visible if kind == "table"]):
            raise Refusal("not-empty", f"it has {len(tables)} tables, {tables[0]!r} among them")
        earlier = [one for one in contents if one[1].startswith(STAGED) and one not in its]
        forwarded = await self._drop(call, name, earlier)
        return forwarded or await self._write(call, name, _begin(step, plan))

    async def _drop(self, call: Call, name: str, tables: list[list[str]]) -> bytes | None:
        """This works in a full database too. Returns an answer if another node has taken over."""
        if not tables:
            return None
        done = await self.queries.write(call, name, _Transaction(_dropped(tables), NOTHING))
        return done.body if isinstance(done, ForwardedAnswer) else None

    async def _write(self, call: Call, name: str, parts: Iterator[_Part]) -> bytes:
        digest = hashlib.sha256(call.body).hexdigest()
        key = Key(
            call.idempotency_key, digest, int(time.time()), round(self.config.idempotency_ttl_s)
        )
        whole = [*(key.before() if key.key else ()), *parts]
        self.queries.admit(call, name)  # once more: much time may have passed
        growth = NOTHING if recovers(call) else ANYTHING
        if await self.queries.write(call, name, _Transaction(whole, growth)) is False:
            call.doubt.there = True
            await self.queries.read(call, name, Stored(key, ()))
        return _DONE


def _begin(step: ImportStep, plan: Plan) -> Iterator[_Part]:
    """One more table lists the others. The import is under way as long as it is there."""
    yield Bound(f"CREATE TABLE {STAGED}{step.id} (name TEXT, columns TEXT)", [])
    for table in plan.tables:
        yield Bound(table.sql, [])
        yield Bound(
            f"INSERT INTO {STAGED}{step.id} VALUES (?, ?)", [table.name, _listed(table.columns)]
        )


def _rows(step: ImportStep) -> Iterator[_Part]:
    columns = _listed(step.columns)
    known = f"SELECT 1 FROM {STAGED}{step.id} WHERE name = ? AND columns = ?"
    yield _Check(
        Bound(f"{FAILS}NOT EXISTS ({known})", [step.table, columns]),
        "invalid-file",
        "its outline has no table of this name with these columns",
    )
    table = quoted(staged(step.id, step.table))
    yield Bound(f"INSERT INTO {table}({columns}) VALUES {step.values}", [])


def _finish(step: ImportStep, plan: Plan, visible: list[list[str]]) -> Iterator[_Part]:
    yield _counted(STAGED + step.id, len(plan.tables), "this is not the outline that it began with")
    for table in plan.tables:
        name, count = staged(step.id, table.name), step.counts.get(table.name, 0)
        # If a client renames a table, SQLite also changes the staged ones that refer to its name.
        same = "SELECT 1 FROM sqlite_schema WHERE name = ? AND sql = ?"
        yield _Check(
            Bound(f"{FAILS}NOT EXISTS ({same})", [name, table.sql]),
            "import-over",
            f"the definition of {table.name!r} has changed since this import began",
        )
        yield _counted(name, count, f"{table.name!r} has not got exactly {count} rows")
    if step.replace:
        yield from _dropped(visible)
    yield _EMPTY
    yield Bound(f"DROP TABLE {STAGED}{step.id}", [])
    yield from (Bound(sql, []) for sql in plan.finish)


def _counted(table: str, count: int, otherwise: str) -> _Check:
    differs = f"{FAILS}(SELECT count(*) FROM {quoted(table)}) != {count}"
    return _Check(Bound(differs, []), "invalid-file", otherwise)


def _dropped(contents: list[list[str]]) -> list[Bound]:
    return [Bound(f"DROP {kind} IF EXISTS {quoted(name)}", []) for kind, name in contents]


def _listed(columns: Sequence[str]) -> str:
    return ", ".join(map(quoted, columns))


async def _check_literals(values: str) -> None:
    """Raises :class:`Refusal` unless these are rows of literals, such as ``(1,'a'),(2,NULL)``."""
    at = 1
    while found := _LITERALS.match(values, at):
        at = found.end()
        await asyncio.sleep(0)
    if at != len(values) or values[0] + values[-1] != "()":
        raise Refusal("bad-request", "values must be rows of literals, such as (1,'a'),(2,NULL)")
