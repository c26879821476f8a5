"""The audit log: who has changed or accessed what through this node (R70).

Each node stores the entries of the requests that it has received, in ``audit.db``, and writes them
to its own log too. A reader gets the entries of all nodes that respond, and the names of those that
do not. With a bucket, it also gets the uploaded entries of all other machines.

- An entry has the id of a key, never its secret.
- Entries are kept for each application and scope of the caller separately. So no key can push out
  the entries of an operator, of another application, or of a wider scope. Accesses and rejected
  credentials are further divided by operation and by success, so they push out no change.
- An entry that cannot be stored does not fail its change: an operator has to be able to drop
  databases when the disk is full. It is tried again, and is in the node's log.
"""

from __future__ import annotations

import math
import re
import sqlite3
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import closing
from typing import Any, Final, NamedTuple, cast

import msgspec
import structlog
import trio

from runtime.common.machine import clock, lookup, threads
from runtime.common.operations.admin import AUDIT, AuditEntry, AuditPage, ReadAudit
from runtime.common.operations.declaration import PAGE, Identity
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles

FILE: Final = "audit.db"
KEPT: Final = 100_000
"""The number of entries that are kept in each partition of the log. A partition has the entries of
callers with the same application and scope; see :meth:`AuditLog.record`."""
PENDING: Final = 10_000
"""The capacity of each of the two queues (changes, and all other entries) in which entries wait to
be written to the disk. A full queue drops its oldest entry."""
RETRY_S: Final = 5.0
_MAX_ARGUMENT_CHARACTERS: Final = 256
"""The length, in characters, at which a string argument is cut off."""
_SECRET: Final = re.compile(r"(torpor_[0-9a-f]{8}_|eyJ)[\w.-]{16,}")
"""Matches an API key or a token. A caller may pass one by mistake in place of an id or a name, and
it must not be stored."""
_SCHEMA: Final = """
    CREATE TABLE IF NOT EXISTS entries (
        at INTEGER PRIMARY KEY, caller TEXT, n INTEGER, app TEXT, key TEXT, entry BLOB);
    CREATE UNIQUE INDEX IF NOT EXISTS by_caller ON entries (caller, n);
    CREATE INDEX IF NOT EXISTS by_app ON entries (app);
    CREATE INDEX IF NOT EXISTS by_key ON entries (key);
"""

log = structlog.stdlib.get_logger("audit")

Rows = list[tuple[int, AuditEntry]]
"""Audit entries, each with its time in microseconds. No two entries of a node have the same
time."""


class Archived(NamedTuple):
    """The audit entries that a search has found in the backup bucket. Each row has the time in
    microseconds, the peer id of the node that recorded the entry, and the entry."""

    rows: list[tuple[int, str, AuditEntry]]
    is_complete: bool


def time_limit(query: ReadAudit, peer: str) -> int:
    """Return the time, in microseconds, that an entry of the node ``peer`` must precede to be on
    the requested page. Pages go back in time, and the cursor is the time and the peer id of the
    last entry of the previous page."""
    at, _, cursor_peer = query.cursor.partition("-")
    return int(at) + (peer < cursor_peer) if at else 2**63 - 1


class AuditLog(Service):
    """This node's audit log, which can also read those of the other nodes."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._me = node.peer
        self._path = node.data_dir / FILE
        self._changes: deque[tuple[str, AuditEntry]] = deque(maxlen=PENDING)
        """The entries about changes that are not written to the disk yet, each with the name of its
        partition."""
        self._accesses: deque[tuple[str, AuditEntry]] = deque(maxlen=PENDING)
        """The unwritten entries about accesses to data and rejected credentials. They have their
        own queue, so that a flood of them cannot displace an entry about a change."""
        self.on_stored: Callable[[], None] = lambda: None
        """Is called when new entries have reached the disk."""
        self.search_archive: Callable[[ReadAudit, Collection[str]], Awaitable[Archived]] | None = (
            None
        )
        """Searches the backup bucket for the entries that match a query, except those of the nodes
        with the given peer ids. It is None if there is no bucket."""
        self._arrived = trio.Event()
        self._write_attempted = trio.Event()
        """Is set when the attempt to write the entries that are pending now has ended, whether or
        not it has succeeded."""
        self._disk = trio.Lock()
        rows = cast("type[Rows | None]", Rows | None)
        self._query = PeerQuery[Rows | None](
            node.network, node.peer, "audit", rows, self._own_entries
        )

    def record(
        self,
        caller: Identity,
        operation: str,
        arguments: Mapping[str, Any],
        outcome: str,
        request_id: str = "",
        *,
        address: str = "",
        count: int = 1,
        is_change: bool = True,
    ) -> None:
        """Add an entry, which :meth:`run` stores. See :class:`AuditEntry` for the arguments.
        ``is_change`` is false for an access to data, and for a rejected credential."""
        redacted = {
            name: _SECRET.sub(r"\1…", value)[:_MAX_ARGUMENT_CHARACTERS]
            if isinstance(value, str)
            else value
            for name, value in arguments.items()
        }
        app = redacted.get("app", "") if caller.scope == "operator" else caller.app
        if redacted.get("app") == app:
            del redacted["app"]
        node = self._node.names.shown().get(self._me, self._me)
        entry = AuditEntry(
            clock.now(),
            node,
            caller.key,
            caller.scope,
            app,
            operation,
            redacted,
            outcome,
            request_id,
            address,
            count,
        )
        log.info(
            "audit",
            key=caller.key,
            app=app,
            do=operation,
            arguments=redacted,
            outcome=outcome,
            address=address,
            count=count,
        )
        partition = f"{caller.app}/{caller.scope}"
        if is_change:
            self._changes.append((partition, entry))
        else:
            result = "ok" if outcome == "ok" else "failed"
            self._accesses.append((f"{partition}/{operation}/{result}", entry))
        self._arrived.set()

    async def run(self) -> None:
        """Write new entries to the disk until cancelled. On cancellation, make a last attempt to
        write the pending ones."""
        try:
            while True:
                with trio.move_on_after(RETRY_S if self._changes or self._accesses else math.inf):
                    await self._arrived.wait()
                self._arrived = trio.Event()
                await self.store()
        finally:
            with trio.move_on_after(0.5, shield=True):
                await self.store()

    async def stored(self) -> None:
        """Wait until the entry that :meth:`record` has just added is written, or until writing it
        has failed. Unlike :meth:`store`, this can be cancelled while the disk hangs."""
        await self._write_attempted.wait()

    async def store(self) -> bool:
        """Store the pending entries in one transaction. Returns whether that has succeeded."""
        async with self._disk:
            changes = [*self._changes]
            accesses = [*self._accesses]
            self._changes.clear()
            self._accesses.clear()
            batch = sorted([*changes, *accesses], key=lambda pending: pending[1].time)
            attempted, self._write_attempted = self._write_attempted, trio.Event()
            try:
                if batch:
                    with trio.CancelScope(shield=True):
                        await threads.run(self._write, batch)
                    self.on_stored()
            except (sqlite3.Error, OSError) as error:
                log.warning("audit log not written", file=str(self._path), because=str(error))
                self._changes = deque([*changes, *self._changes], PENDING)
                self._accesses = deque([*accesses, *self._accesses], PENDING)
                return False
            finally:
                attempted.set()
            return True

    def _open(self) -> closing[sqlite3.Connection]:
        self._path.touch(0o600)
        return closing(sqlite3.connect(self._path))

    def _write(self, batch: list[tuple[str, AuditEntry]]) -> None:
        with self._open() as file, file:
            # Deleting the journal commits the transaction, and only EXTRA syncs that deletion.
            file.execute("PRAGMA synchronous = EXTRA")
            file.executescript(f"BEGIN IMMEDIATE; {_SCHEMA}")
            (at,) = file.execute("SELECT ifnull(max(at), 0) FROM entries").fetchone()
            for caller, entry in batch:
                # Keep the times increasing, even if the clock has been set back.
                at = max(at + 1, round(entry.time * 1e6))
                last = "SELECT ifnull(max(n), 0) FROM entries WHERE caller = ?"
                n = file.execute(last, [caller]).fetchone()[0] + 1
                row = (at, caller, n, entry.app, entry.key, msgspec.json.encode(entry))
                file.execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", row)
                file.execute("DELETE FROM entries WHERE caller = ? AND n <= ?", [caller, n - KEPT])

    def entries_after(self, after: int, limit: int) -> Rows:
        """Return the oldest ``limit`` stored entries whose time, in microseconds, is later than
        ``after``. This blocks, and raises OSError."""
        try:
            return self._select("at > ? ORDER BY at LIMIT ?", [after, limit])
        except (sqlite3.Error, msgspec.MsgspecError) as error:
            raise OSError(f"{self._path} cannot be read: {error}") from None

    @handles(AUDIT)
    async def read(self, query: ReadAudit) -> AuditPage:
        """Return one page of the audit entries of all nodes, newest first."""
        limit = min(query.limit, PAGE)
        query = msgspec.structs.replace(query, limit=limit + 1)
        subject = msgspec.json.encode(query).decode()
        # A node that has just restarted is connected a moment before its heartbeat makes it live.
        connected = self._node.network.connected() & set(self._node.state.known)
        answers = await self._query.send(self._node.live() | connected | {self._me}, subject)
        merged = [(at, peer, entry) for peer, rows in answers.items() for at, entry in rows or ()]
        missing = sorted(
            name for peer, name in self._node.names.shown().items() if answers.get(peer) is None
        )
        if self.search_archive is not None:
            responded = [peer for peer, rows in answers.items() if rows is not None]
            archived = await self.search_archive(query, responded)
            merged += archived.rows
            if not archived.is_complete:
                missing.append("the bucket")
        merged.sort(key=lambda row: row[:2], reverse=True)
        cursor = "{}-{}".format(*merged[limit - 1]) if len(merged) > limit else None
        return AuditPage([entry for _, _, entry in merged[:limit]], missing, cursor)

    async def _own_entries(self, subject: str) -> Rows | None:
        """Return this node's entries that match the query. Returns None if they cannot be read, or
        if some are not stored yet, so that the reader lists this node as missing."""
        query = msgspec.json.decode(subject, type=ReadAudit)
        if not await self.store():
            return None
        try:
            return await threads.run(self._read, query, abandon_on_cancel=True)
        except (sqlite3.Error, OSError, msgspec.MsgspecError) as error:
            log.warning("audit log not read", file=str(self._path), because=str(error))
            return None

    def _read(self, query: ReadAudit) -> Rows:
        filters = {name: value for name in ("app", "key") if (value := getattr(query, name))}
        where = "".join(f" AND {name} = ?" for name in filters)
        values = [time_limit(query, self._me), *filters.values(), min(query.limit, PAGE + 1)]
        return self._select(f"at < ?{where} ORDER BY at DESC LIMIT ?", values)

    def _select(self, clauses: str, values: list[Any]) -> Rows:
        if not lookup.exists(self._path):
            return []
        with self._open() as file:
            file.executescript(_SCHEMA)
            rows = file.execute(f"SELECT at, entry FROM entries WHERE {clauses}", values)  # noqa: S608
            return [(at, msgspec.json.decode(entry, type=AuditEntry)) for at, entry in rows]
