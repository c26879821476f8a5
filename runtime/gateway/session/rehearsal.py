"""The sandbox process that rehearses migrations for one application (decision 0066).

It applies them as a writer's session would, to a database that it can only read, and discards the
change set. Its node sends a :class:`Plan`, or an empty message and then the descriptors of a
database. Each is answered with a :class:`Finding`; that of a plan is about an empty database.
"""

from __future__ import annotations

import math
import os
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any, Final

import apsw
import msgspec
import orjson
from attrs import frozen

from runtime.gateway.sandbox import limits
from runtime.gateway.sandbox.framing import READY, receive, send
from runtime.gateway.session.connection import Connection, load_vector_search
from runtime.gateway.session.errors import NO_MEMORY, Failed
from runtime.gateway.session.snapshot import FilesReplaced, SnapshotLost
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import MIGRATIONS, Finding, Form, Limits, Plan, Statement, encode

_FILES: Final = 3
_DRIFTS: Final = 5
"""The most differences that are listed for one database."""
_CHARACTERS: Final = 500
_DEFINITIONS: Final = (
    "SELECT type, name, sql, rootpage FROM main.sqlite_schema "
    "WHERE sql NOT NULL AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '_torpor_*'"
)


@frozen
class _Definition:
    """What is compared of a table, index, view or trigger. Case, quotes, space and comments are
    not."""

    words: tuple[str, ...]
    columns: frozenset[str]


_Schema = dict[str, _Definition]
"""By kind and name, such as ``table users``."""


class Rehearsal:
    """Run it on the empty database first, and then on any number of others."""

    def __init__(self, plan: Plan, bounds: Limits) -> None:
        self._plan, self._limits = plan, bounds
        self._expected: list[_Schema] = [{}]
        """The schema after each number of migrations, as far as an empty database gets."""
        created = (one.prepare[0] for one in plan.migrations if one.prepare)
        self._tools = {f"table {lexer.unquoted(lexer.words(sql, 6)[5])}" for sql in created}

    def run(self, files: Sequence[int]) -> Finding:
        """``files`` are closed. Without any, it learns the expected schemas."""
        finding, began = Finding(), time.monotonic()
        with closing(Connection(files, self._limits)) as connection:
            connection.deadline = began + self._plan.seconds
            try:
                connection.refresh()
                if connection.diverged:
                    return Finding(error="its replica has missed a write")
                connection.adopt(None)
                connection.snapshot.writable = True
                self._read_number(connection, finding)
                if self._plan.migrations:
                    self._migrate(connection, finding, learns=not files)
            except Failed as error:
                finding.error = str(error)[:_CHARACTERS]
            except MemoryError:
                finding.error = NO_MEMORY.detail
            except (SnapshotLost, FilesReplaced):
                return Finding(error="its files changed while they were read")
        finding.seconds = time.monotonic() - began
        return finding

    def _read_number(self, connection: Connection, finding: Finding) -> None:
        last = []
        if _select(connection, f"SELECT 1 FROM main.sqlite_schema WHERE name = '{MIGRATIONS}'"):
            sql = f"SELECT number, checksum FROM main.{MIGRATIONS} ORDER BY number DESC LIMIT 1"
            last = _select(connection, sql)
        finding.number, checksum = last[0] if last else (0, "")
        finding.checksum = str(checksum)[:64]

    def _migrate(self, connection: Connection, finding: Finding, *, learns: bool) -> None:
        migrations, has = self._plan.migrations, finding.number or 0
        if has > len(migrations):
            raise Failed(
                "sql-refused", f"it has {has} migrations, and the folder {len(migrations)}"
            )
        # Adopting a migration changes no definition, so this is also the schema after those.
        before = self._schema(connection)
        try:
            for number in range(max(has, 1), len(migrations) + 1):
                counts, *_ = connection.run(migrations[number - 1].statement(number), Form(), 0, 0)
                if counts and counts[0]:
                    finding.runs += 1
                elif number > has:
                    finding.adopts += 1
                if learns:
                    self._expected.append(self._schema(connection))
        finally:
            at = has + finding.adopts
            expected = self._expected[at] if at < len(self._expected) and not learns else before
            drift = [*_differences(expected, before)]
            finding.drift = [one[:_CHARACTERS] for one in drift[:_DRIFTS]]
            finding.drift += [f"and {len(drift) - _DRIFTS} more"] * (len(drift) > _DRIFTS)
        lacking = [one for one in drift if one.startswith("lacks")]
        if lacking and finding.adopts and migrations[at - 1].baseline:
            raise Failed("sql-refused", f"it is behind the baseline: it {lacking[0]}")
        if drift and finding.runs:
            _check_nothing_is_lost(expected, before, self._schema(connection))

    def _schema(self, connection: Connection) -> _Schema:
        schema: _Schema = {}
        for kind, name, sql, root in _select(connection, _DEFINITIONS):
            info = f"PRAGMA main.table_xinfo({lexer.quoted(name)})"
            columns = _select(connection, info) if kind == "table" and root else []
            schema[f"{kind} {name.lower()}"] = _Definition(
                tuple(map(_word, lexer.tokens(sql))), frozenset(one[1].lower() for one in columns)
            )
        return {key: one for key, one in schema.items() if key not in self._tools}


def _word(token: str) -> str:
    return token if token[0] == "'" else lexer.unquoted(token).lower()


def _select(connection: Connection, sql: str) -> list[list[Any]]:
    statement = Statement(sql, lexer.verb(sql))
    *_, members = connection.run(statement, Form(rows=True), sys.maxsize, sys.maxsize)
    return orjson.loads(b"{%b}" % members).get("rows", [])


def _differences(expected: _Schema, found: _Schema) -> Iterator[str]:
    for key in sorted(expected.keys() | found.keys()):
        if key not in found:
            yield f"lacks the {key}"
        elif key not in expected:
            yield f"has an extra {key}"
        elif (wanted := expected[key].columns) != (columns := found[key].columns):
            yield from (f"lacks the column {one} in the {key}" for one in sorted(wanted - columns))
            yield from (
                f"has an extra column {one} in the {key}" for one in sorted(columns - wanted)
            )
        elif expected[key] != found[key]:
            yield f"defines the {key} differently"


def _check_nothing_is_lost(expected: _Schema, before: _Schema, after: _Schema) -> None:
    """A rebuild copies the columns that its author knew of. Raises :class:`Failed`."""
    for key in sorted(expected.keys() & before.keys() & after.keys()):
        if lost := before[key].columns - expected[key].columns - after[key].columns:
            raise Failed(
                "sql-refused",
                f"the migrations would delete the column {min(lost)} of the {key}, which none of "
                "them has created: drop it, or move its values elsewhere first",
            )


def main(bounds: Limits) -> None:
    channel = socket.socket(fileno=sys.stdin.fileno())
    limits.end_with(os.getppid())
    os.environ["TZ"] = "UTC0"  # as in a writer's session
    time.tzset()
    load_vector_search(loaded := apsw.Connection(":memory:"))
    apsw.randomness(1)
    limits.confine(bounds.memory_bytes, given=_FILES)
    send(channel, READY)
    rehearsal = Rehearsal(Plan([], math.inf), bounds)
    while (message := receive(channel)) is not None:
        if message:
            rehearsal = Rehearsal(msgspec.msgpack.decode(message, type=Plan), bounds)
        files = [] if message else socket.recv_fds(channel, 1, _FILES)[1]
        send(channel, encode(rehearsal.run(files)))
    loaded.close()


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Limits))
