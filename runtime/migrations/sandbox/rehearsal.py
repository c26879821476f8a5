"""The sandbox process of a scan, for one application.

It applies migrations as a writer's session would, to a database that it can only read, and discards
the change set, after a query if there is one. Its node sends a :class:`Task`, or the name and then
the descriptors of a database. Each is answered with a :class:`Finding`; that of a task is about an
empty database. It also parses a :class:`Folder`.

See ``specs/design/migrations.md#scans``.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any, Final

import apsw
import msgspec

from runtime.channel.sql_limits import Limits
from runtime.migrations.sandbox import folders
from runtime.migrations.sandbox.connection import MigratingConnection
from runtime.migrations.sandbox.migrator import Migrator
from runtime.migrations.sandbox.standing import Schema, differences
from runtime.pages.inner import cost
from runtime.pages.outer import Damaged
from runtime.pages.vfs import NoRoom
from runtime.pages.wal_view import FilesReplaced, ViewLost
from runtime.sql import lexer
from runtime.sql.messages import Form, Statement, encode
from runtime.sql.plans import LARGEST, RESULT_BYTES, Finding, Folder, Parsed, Plan, Query, Task
from runtime.sql.sandbox import limits
from runtime.sql.sandbox.framing import READY, receive, send
from runtime.sql.session.effects import from_json
from runtime.sql.session.errors import NO_MEMORY, Failed, NeedsLock, no_room

_FILES: Final = 3
_DRIFTS: Final = 5
"""The most differences that are listed for one database."""
_CHARACTERS: Final = 600


class Rehearsal:
    """One task, for any number of databases."""

    def __init__(self, task: Task, bounds: Limits) -> None:
        self._task, self._limits = task, bounds
        self._schemas: dict[tuple[str, ...], Schema] = {}

    def run(self, database: str, files: Sequence[int]) -> Finding:
        """Do the task for ``database`` (``APP/NAME``), and close the descriptors ``files``. Without
        any files, the task runs on a new database."""
        finding, began = Finding(), time.monotonic()
        if self._task.query is not None and not files:
            return finding
        with closing(MigratingConnection(files, self._limits)) as connection:
            connection.deadline = began + self._task.seconds
            try:
                connection.refresh()
                connection.adopt(None)
                connection.file.writable = True
                migrator = connection.migrator()
                migrator.schemas = self._schemas
                if self._task.query is not None:
                    finding.number = 0  # It can be read, so no other member needs to try.
                    finding.result = self._query(connection, migrator, database, self._task.query)
                elif files:
                    self._rehearse(migrator, database, finding)
                    finding.changed_bytes = sum(map(cost, connection.file.edits()))
                elif self._task.runs:
                    self._rehearse_new(migrator)
            except Failed as error:
                finding.error = str(error)[:_CHARACTERS]
            except MemoryError:
                finding.error = NO_MEMORY.detail
            except NoRoom as error:
                finding.error = no_room(error).detail
            except Damaged as damage:
                return Finding(error=f"its replica is damaged: {damage}")
            except (ViewLost, FilesReplaced):
                return Finding(error="its files changed while they were read")
        finding.seconds = time.monotonic() - began
        return finding

    def _query(
        self, connection: MigratingConnection, migrator: Migrator, database: str, query: Query
    ) -> bytes:
        """Return the result of a query as JSON. Raises :class:`Failed`."""
        parts = lexer.split(query.sql, 2)
        if [verb for _, verb in parts] != ["select"]:
            raise Failed("sql-refused", "a query across databases is one SELECT")
        if query.schema:
            migrator.apply(self._task.plan, query.schema, database)
        connection.read_only = True
        try:
            statement = Statement(parts[0][0], "select", _arguments(query.args))
            _, _, rows = connection.run(statement, Form(rows=True), sys.maxsize, RESULT_BYTES)
        except NeedsLock:
            raise Failed("sql-refused", "this statement writes") from None
        except Failed as error:
            raise _explained(error, self._task.seconds) from None
        return b"{%b}" % rows

    def _rehearse(self, migrator: Migrator, database: str, finding: Finding) -> None:
        plan = self._task.plan
        standing = migrator.standing(plan, database)
        finding.number, finding.recorded = standing.number(plan), standing.recorded
        if standing.unknown:
            finding.unknown = standing.unknown[-1].number, standing.unknown[-1].digest[:64]
        if standing.error:
            raise Failed("sql-refused", standing.error)
        if not self._task.runs:
            return
        # An error here is reported by the finding about a new database.
        with suppress(Failed):
            expected = migrator.expected(
                plan, [name for name in plan.names if name in standing.has]
            )
            drift = [text[:_CHARACTERS] for text in differences(expected, migrator.schema(plan))]
            finding.drift = drift[:_DRIFTS]
            if len(drift) > _DRIFTS:
                finding.drift.append(f"and {len(drift) - _DRIFTS} more")
        migrator.apply(plan, plan.last, database)

    def _rehearse_new(self, migrator: Migrator) -> None:
        """Run the plan on a new database, and compare the result with that of the folder's order. A
        merged migration runs after those that were pushed before it. If one of them rebuilds a
        table that another has changed, the result depends on their order."""
        plan, folder_order = self._task.plan, self._task.folder_order
        found = migrator.expected(plan, plan.names)
        for text in differences(migrator.expected(plan, folder_order or plan.names), found):
            if not text.startswith("defines"):  # such as by the order of columns
                raise Failed(
                    "sql-refused",
                    "a migration sorts before one that was pushed, and has to run after it. But "
                    f"then the database {text}: generate that migration again, as the last one",
                )


def _arguments(given: list[Any] | dict[str, Any]) -> list[Any] | dict[str, Any]:
    try:
        if isinstance(given, dict):
            return {name: from_json(value) for name, value in given.items()}
        return [*map(from_json, given)]
    except (KeyError, TypeError, ValueError):
        raise Failed(
            "bad-request", "an argument that is an object has either base64 or real"
        ) from None


def _explained(error: Failed, seconds: float) -> Failed:
    """Name the limits of a query across databases, in place of those of the gateway."""
    if error.failure.type == "result-too-large":
        detail = f"its result exceeds {RESULT_BYTES >> 10} KiB: query this database by itself"
        return Failed(error.failure.type, detail)
    if error.failure.type == "query-timeout":
        return Failed(error.failure.type, f"the query takes longer than its timeout, {seconds:g} s")
    return error


def _parse(folder: Folder) -> bytes:
    """Parse a folder, and return an encoded :class:`Parsed` of at most :data:`LARGEST` bytes."""
    try:
        reply = encode(Parsed(folders.parse(folder.files)))
    except folders.FolderError as error:
        return encode(Parsed(error=str(error)[:_CHARACTERS]))
    except MemoryError:
        reply = None
    return reply if reply and len(reply) <= LARGEST else encode(Parsed(too_large=True))


def main(bounds: Limits) -> None:
    channel = socket.socket(fileno=sys.stdin.fileno())
    limits.end_with(os.getppid())
    apsw.randomness(1)
    limits.confine(limits.Allowance.for_sql(bounds))
    send(channel, READY)
    rehearsal = Rehearsal(Task(Plan(), runs=False), bounds)
    while (message := receive(channel)) is not None:
        given = msgspec.msgpack.decode(message, type=Folder | Task | str)
        if isinstance(given, Folder):
            send(channel, _parse(given))
        elif isinstance(given, Task):
            rehearsal = Rehearsal(given, bounds)
            send(channel, encode(rehearsal.run("", [])))
        else:
            send(channel, encode(rehearsal.run(given, socket.recv_fds(channel, 1, _FILES)[1])))


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Limits))
