"""One open transaction: its statements run on its private state, and are put on its tape.

What would come out differently on the cluster is settled before:

- The present and random values are written into the statement, as in every write.
- So are the ids that SQLite would choose for new rows (:mod:`runtime.gateway.interactive.keys`).
- RETURNING becomes a read of the same rows, because rqlited goes on after one that fails.

An error is a result, too. The client may have gone on because of it, so it has to come again. Where
nobody can make sure of that, the transaction can only be rolled back.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime
from typing import Any, Final

import orjson
from attrs import define, evolve, field

from runtime.gateway.interactive.keys import Keys
from runtime.gateway.interactive.private import Over, Private
from runtime.gateway.interactive.taken_apart import changed, part, parted, parts, source, with_ids
from runtime.gateway.interactive.tape import Tape
from runtime.gateway.problems import Refusal
from runtime.gateway.sql import present
from runtime.gateway.sql.arguments import Arguments, Blob
from runtime.gateway.sql.conditions import other_rows, other_value
from runtime.gateway.sql.pieces import quoted
from runtime.gateway.sql.rules import OURS, Forbidden
from runtime.gateway.sql.sequences import taking
from runtime.gateway.sql.settling import KEPT, Edit, Unsettled, edited, edits_now
from runtime.gateway.sql.shape import Shape
from runtime.gateway.sql.values import Form, check_names, written
from runtime.gateway.sql.vetting import Read, Write
from runtime.gateway.untrusted.child import Ended
from runtime.gateway.untrusted.private_process import (
    Failed,
    Ids,
    Ran,
    Run,
    Target,
    Tried,
    Try,
    packed,
)

_SCHEMA: Final = f"""SELECT type, name, tbl_name, sql FROM sqlite_schema
    WHERE name NOT GLOB 'sqlite_*' AND name NOT GLOB '{OURS}*'"""
_SAVEPOINT: Final = re.compile(
    r"\s*+(SAVEPOINT|RELEASE(?:\s+SAVEPOINT)?|ROLLBACK(?:\s+TRANSACTION)?\s+TO(?:\s+SAVEPOINT)?)"
    r"\s++(\"[^\"]++\"|`[^`]++`|\w++)\s*+;?+\s*+",
    re.IGNORECASE,
)
"""Without ``+`` after ``*``, thousands of blanks would take seconds."""
LARGEST_ID: Final = 1 << 62
"""Near the end of all ids SQLite chooses by itself."""
_FAILED: Final = f"{OURS}failed"
"""The savepoint around a statement that has to fail."""
_FAILURES: Final = {
    "inexact": "value-not-exact",
    "rows": "too-many-rows",
    "size": "result-too-large",
}


def is_savepoint(sql: str) -> bool:
    """Whether this is SAVEPOINT, RELEASE or ROLLBACK TO."""
    return _SAVEPOINT.fullmatch(sql) is not None


def _plain(args: Arguments) -> list[Any] | dict[str, Any]:
    """The arguments as SQLite itself takes them."""
    if isinstance(args, dict):
        return {name: _bytes(value) for name, value in args.items()}
    return [_bytes(value) for value in args or ()]


def _bytes(value: Any) -> Any:
    return value.base64 if isinstance(value, Blob) else value


@define(eq=False)
class Transaction:
    """An open transaction. ``rows``: the most that one statement may answer."""

    private: Private
    keys: Keys
    tape: Tape
    rows: int
    _ids: dict[str, Ids] = field(factory=dict[str, Ids], init=False)
    _seen: dict[str, int] = field(factory=dict[str, int], init=False)
    """Table → its largest id, as far as this transaction has not chosen a larger one itself."""
    _last_id: str = field(default="0", init=False)
    """What last_insert_rowid() means now; empty if that is not certain."""

    async def savepoint(self, sql: str, seconds: float) -> dict[str, Any]:
        """Carry out a statement about savepoints. See :meth:`read`."""
        found = _SAVEPOINT.fullmatch(sql)
        assert found is not None
        verb = found[1].upper().split()[0]
        name = found[2].strip('"`')
        if name.lower().startswith(OURS):
            raise Refusal("sql-refused", f"names that begin with {OURS} are the gateway's own")
        text = f"{'ROLLBACK TO' if verb == 'ROLLBACK' else verb} {quoted(name)}"
        ran = await self._ask(Run(text, packed([]), math.ceil(seconds), 0), seconds)
        if isinstance(ran, Failed):
            raise _refusal(ran)
        self._ids.clear()
        self.tape.add(text, None, sql)
        return {"rows_affected": 0, "last_insert_id": 0}

    async def read(self, read: Read, args: Arguments, form: Form, seconds: float) -> dict[str, Any]:
        """Carry out a statement that reads. Returns the members of its answer. Raises
        :class:`Refusal` and :class:`Over`."""
        again = read.again
        if again.forbidden:
            raise Refusal("sql-refused", f"not possible in an open transaction: {again.forbidden}")
        text = edited(read.sql, self._settled(again.open, args))
        told = bool(again.instead) or (again.itself and read.ends)
        run = Run(text, packed(_plain(args)), math.ceil(seconds), self.rows, told, again.ordered)
        ran = await self._ask(run, seconds)
        if isinstance(ran, Failed):
            await self._note_failure(ran, text, seconds)
            raise _refusal(ran)
        if again.open.follows and self._last_id == "0":
            return _rows(ran, form)  # nothing was inserted, which says nothing about the database
        if told:
            condition = other_rows(again.instead or text, ran.form, ordered=again.ordered)
            self.tape.told(condition, args if again.itself else None, ran.text, read.sql)
            self.tape.took(ran.seconds)
        elif again.itself:
            self.tape.spoil("it has read with a recursive table expression, or without a condition")
        return _rows(ran, form)

    async def write(
        self, write: Write, args: Arguments, form: Form, seconds: float
    ) -> dict[str, Any]:
        """Carry out a statement that writes. See :meth:`read`."""
        self.tape.check()
        if write.shape is None:
            return await self._define(write, args, seconds)
        if write.open.follows and not write.insert:
            raise Refusal(
                "sql-refused",
                "last_insert_rowid() in an open transaction is possible in an INSERT or a SELECT",
            )
        shape = write.shape
        changes = self._settled(write.open, args)
        ids = await self._ids_of(shape, write, seconds)
        first = 0
        keyed = changes
        column = ids.row if write.returning else ids.key
        if shape.rows and ids.free and column is not None and column.lower() not in shape.columns:
            first = self._new_ids(shape.table, ids.last, len(shape.rows))
        if first:
            keyed = sorted([*changes, *with_ids(shape, quoted(column or ""), first)])
        return await self._change(write, shape, args, ids, (changes, keyed), first, form, seconds)

    def _settled(self, open_: Unsettled, args: Arguments) -> list[Edit]:
        """What must be put into a statement before it is first asked."""
        if open_.follows and not self._last_id:
            raise Refusal("sql-refused", "last_insert_rowid() is not certain after an error")
        changes = _changes(open_, args)
        return [(begin, end, self._last_id if x == KEPT else x) for begin, end, x in changes]

    def _new_ids(self, table: str, last: int, count: int) -> int:
        """The first of so many new ids; 0: SQLite shall choose. ``last``: the largest one now. If
        this transaction itself has made it so large, others need not know."""
        if last + count > LARGEST_ID:
            return 0
        if last > self._seen.setdefault(table, last):
            return last + 1
        first = self.keys.next(table, last, count)
        self._seen[table] = first + count - 1
        return first

    async def _define(self, write: Write, args: Arguments, seconds: float) -> dict[str, Any]:
        text = edited(write.sql, _changes(write.open, args))
        ran = await self._ask(
            Run(text, packed(_plain(args)), math.ceil(seconds), self.rows), seconds
        )
        if isinstance(ran, Failed):
            await self._note_failure(ran, write.sql, seconds)
            raise _refusal(ran)
        self._ids.clear()
        self._wrote(write)
        self.tape.add(text, args, write.sql)
        return {"rows_affected": 0, "last_insert_id": 0}

    async def _change(
        self,
        write: Write,
        shape: Shape,
        args: Arguments,
        ids: Ids,
        texts: tuple[list[Edit], list[Edit]],
        first: int,
        form: Form,
        seconds: float,
    ) -> dict[str, Any]:
        """``texts``: what is put into the statement, without and with new ids, of which ``first``
        is the first."""
        asked, keyed = texts
        body, listed = parts(write.sql, keyed, shape.returning)
        body_args, listed_args = parted(args, shape.returning_args if write.returning else 0)
        text = body
        if write.returning:
            if ids.row is None:
                raise Refusal(
                    "sql-refused",
                    "RETURNING in an open transaction needs a table whose rows have ids",
                )
            text = f"{body} RETURNING {listed}, {quoted(ids.row)}"
            if not write.insert:
                await self._chooses_again(shape, write, args, asked, ids, seconds)
            elif ids.triggers and not shape.plain:
                await self._updates_again(
                    shape, write, Try(text, packed(_plain(args))), ids, seconds
                )
        run = Run(text, packed(_plain(args)), math.ceil(seconds), self.rows, ids=write.returning)
        ran = await self._ask_in_time(run, seconds)
        if isinstance(ran, Failed):
            if not await self._fails_again(ran, write, shape, asked, body_args, seconds):
                await self._note_failure(ran, write.sql, seconds)
            raise _refusal(ran)
        self._wrote(write)
        column = quoted((ids.row if write.returning else ids.key) or "")
        end = first + len(shape.rows) - 1
        new = f"{quoted(shape.table)} WHERE {column} BETWEEN {first} AND {end}"
        if first:
            there = f"EXISTS(SELECT 1 FROM {new})"
            self.tape.add(other_value(there, 0), None, write.sql, shape.table)
            for sql, values in taking(shape.table, first, end) if ids.counted else ():
                self.tape.add(sql, values, write.sql, shape.table)
        elif write.insert and write.returning:
            # Otherwise a new row of somebody else could pass for one of these (F312).
            fresh = ",".join(str(one) for one in ran.ids if one > ids.last) or "NULL"
            there = f"EXISTS(SELECT 1 FROM {quoted(shape.table)} WHERE {column} IN ({fresh}))"
            self.tape.add(other_value(there, 0), None, write.sql)
        query = changed(shape, ids, ran, listed) if write.returning else ""
        if shape.verb == "DELETE" and query:
            told = other_rows(query, ran.form, ordered=False)
            self.tape.told(told, listed_args, ran.text, write.sql)
        self.tape.add(body, body_args, write.sql)
        self.tape.add(other_value("changes()", ran.affected), None, write.sql)
        if first and not shape.plain:
            inserted = f"SELECT count(*), max({column}) FROM {new}"
            await self._comes_again(inserted, None, write.sql, seconds)
        if shape.verb != "DELETE" and query:
            await self._comes_again(query, listed_args, write.sql, seconds)
        last = self._last_of(write, shape, ran, ids, first)
        answer = {"rows_affected": ran.affected, "last_insert_id": last}
        try:
            return answer | (_rows(ran, form) if write.returning else {})
        except Refusal as refusal:
            self.tape.spoil(f"a statement has written, and then failed: {refusal.detail}")
            raise

    async def _chooses_again(
        self,
        shape: Shape,
        write: Write,
        args: Arguments,
        changes: list[Edit],
        ids: Ids,
        seconds: float,
    ) -> None:
        """Make sure that an UPDATE or DELETE will choose the same rows as now. If there are
        triggers, these may hide that it has returned something else. So the rows must not have
        changed either."""
        table = quoted(shape.alias or shape.table)
        row = f"{table}.{quoted(ids.row or '')}"
        row += f", {table}.*" if ids.triggers else ""
        before = part(write.sql, changes, 0, shape.begins)
        chosen = ""
        if shape.chosen >= 0:
            chosen = part(write.sql, changes, shape.chosen, shape.returning)
            if chosen[:4].upper() == "FROM":
                chosen = f", {chosen[4:]}"
        query = f"{before} SELECT DISTINCT {row} FROM {source(shape)} {chosen}"
        if not isinstance(args, dict) and args:
            end = len(args) - shape.returning_args
            args = [*args[: shape.begins_args], *args[end - shape.chosen_args : end]]
        await self._comes_again(query, args, write.sql, seconds)

    async def _updates_again(
        self, shape: Shape, write: Write, upsert: Try, ids: Ids, seconds: float
    ) -> None:
        """The same for an upsert. Only a trial shows which rows it will update."""
        tried = await self._ask_in_time(upsert, seconds)
        if isinstance(tried, Tried) and tried.ids:
            chosen = f"{quoted(ids.row or '')} IN ({','.join(map(str, tried.ids))})"
            query = f"SELECT * FROM {quoted(shape.table)} WHERE {chosen}"
            await self._comes_again(query, None, write.sql, seconds)

    async def _comes_again(self, query: str, args: Arguments, of: str, seconds: float) -> None:
        """Make sure that this query has the same answer as now. ``of``: the client's statement that
        it belongs to."""
        run = Run(query, packed(_plain(args)), math.ceil(seconds), self.rows, told=True)
        ran = await self._ask(run, seconds)
        if isinstance(ran, Failed):
            self.tape.spoil(f"what it has returned cannot be checked: {ran.text}")
        else:
            self.tape.told(other_rows(query, ran.form, ordered=False), args, ran.text, of)

    def _last_of(self, write: Write, shape: Shape, ran: Ran, ids: Ids, first: int) -> int:
        """The id of the last new row, if it is certain to be the same on the cluster."""
        if not write.insert or not ran.affected:
            return 0
        # An upsert may have updated here, and insert on the cluster, or the other way round.
        certain = shape.plain or first
        self._last_id = ("last_insert_rowid()" if ran.last_id else "0") if certain else ""
        if first and ids.key is not None:
            last = ran.last_id
            return last if first <= last < first + len(shape.rows) else 0  # an upsert may update
        told = ids.key is not None and shape.given and shape.plain
        if told or (write.returning and shape.plain and not first):
            self.tape.add(other_value("last_insert_rowid()", ran.last_id), None, write.sql)
        return ran.last_id if told else 0

    async def _ids_of(self, shape: Shape, write: Write, seconds: float) -> Ids:
        if not write.insert and not write.returning:
            return Ids(None, None, 0)
        known = self._ids.get(shape.table)
        # New rows need the largest id of this moment.
        if known is None or shape.rows or (write.insert and write.returning):
            found = await self._ask(Target(shape.table), seconds)
            known = self._ids[shape.table] = found if isinstance(found, Ids) else Ids(None, None, 0)
        return known

    def _wrote(self, write: Write) -> None:
        self.tape.writes = True
        self.tape.growth = max(self.tape.growth, write.growth)

    async def _note_failure(self, failed: Failed, of: str, seconds: float) -> None:
        """Make sure that the cluster meets this failure again. A statement that could not be
        prepared speaks of the schema. All else cannot be asked again."""
        if failed.because == "args" or failed.because in _FAILURES:
            return  # the client was told nothing of the database
        if failed.because == "schema":
            await self._comes_again(_SCHEMA, None, of, seconds)
            return
        self.tape.spoil(f"nobody can tell whether this would fail again: {failed.text}")

    async def _fails_again(
        self,
        failed: Failed,
        write: Write,
        shape: Shape,
        changes: list[Edit],
        args: Arguments,
        seconds: float,
    ) -> bool:
        """Make sure that a constraint is violated again: OR IGNORE has to change fewer rows than
        there were to change. OR REPLACE tells how many these are, if the statement does not. False:
        that is not certain here. ``changes`` has none of our ids: they may be taken by then, which
        would be another failure."""
        self._last_id = ""
        if failed.because != "constraint" or not shape.plain or shape.verb in ("DELETE", "REPLACE"):
            return False
        counts: list[tuple[str, int]] = []
        at = shape.after_verb
        for how in ("IGNORE",) if shape.given else ("IGNORE", "REPLACE"):
            instead = sorted([*changes, (at, at, f" OR {how}")])
            text, _ = parts(write.sql, instead, shape.returning)
            if (count := await self._tried(text, args, seconds)) is None:
                return False
            counts.append((text, count))
        if counts[0][1] >= (shape.count or counts[-1][1]):
            return False
        for text, count in counts:
            self.tape.add(f"SAVEPOINT {_FAILED}", None, write.sql)
            self.tape.add(text, args, write.sql)
            self.tape.add(other_value("changes()", count), None, write.sql)
            self.tape.add(f"ROLLBACK TO {_FAILED}", None, write.sql)
            self.tape.add(f"RELEASE {_FAILED}", None, write.sql)
        return True

    @property
    def _setting(self) -> tuple[str, ...]:
        return present.setting(self.tape.moment) if self.tape.moment else ()

    async def _tried(self, text: str, args: Arguments, seconds: float) -> int | None:
        tried = await self._ask(Try(text, packed(_plain(args)), self._setting), seconds)
        return tried.affected if isinstance(tried, Tried) else None

    async def _ask_in_time(self, question: Run | Try, seconds: float) -> Any:
        """If a default or a trigger needs the present time, ask again with it."""
        answer = await self._ask(question, seconds)
        if isinstance(answer, Failed) and present.NEEDED in answer.text:
            self.tape.moment = self.tape.moment or datetime.now(UTC)
            return await self._ask(evolve(question, setting=self._setting), seconds)
        return answer

    async def _ask(self, question: Run | Target | Try, seconds: float) -> Any:
        """Raises :class:`Over` when the transaction has ended by that."""
        try:
            answer = await self.private.ask(question, seconds)
        except Ended:
            raise Over("a statement took too long, or too much memory") from None
        if isinstance(answer, Failed) and answer.because == "gone":
            raise Over("rqlite has folded its log, or has started again, since it began")
        if isinstance(answer, Ran | Failed) and answer.over:
            because = answer.text if isinstance(answer, Failed) else "OR ROLLBACK"
            raise Over(f"a statement has rolled it back: {because}")
        return answer


def _changes(open_: Unsettled, args: Arguments) -> list[Edit]:
    values = args.values() if isinstance(args, dict) else args or ()
    try:
        return edits_now(open_, values)
    except Forbidden as refusal:
        raise Refusal("sql-refused", str(refusal)) from None


def _rows(ran: Ran, form: Form) -> dict[str, Any]:
    result = orjson.loads(ran.result)
    check_names([result], form)
    return written(result, form)


def _refusal(failed: Failed) -> Refusal:
    return Refusal(_FAILURES.get(failed.because, "sql-error"), failed.text)
