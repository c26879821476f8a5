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

from runtime.common.machine import clock, threads
from runtime.common.operations.admin import AUDIT, AuditEntry, AuditPage, ReadAudit
from runtime.common.operations.declaration import PAGE, Identity
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service, handles

FILE: Final = "audit.db"
KEPT: Final = 100_000
"""The number of entries that are kept in each partition."""
PENDING: Final = 10_000
"""The number of changes that may wait for the disk, and also that of other entries."""
RETRY_S: Final = 5.0
_LONGEST: Final = 256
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
"""Pairs of a time in microseconds and an entry. The time is unique within a node."""


class Archived(NamedTuple):
    """The result of a search in the bucket. Each row has a time, a peer id and an entry."""

    rows: list[tuple[int, str, AuditEntry]]
    is_complete: bool


def time_limit(wanted: ReadAudit, peer: str) -> int:
    """Return the time, in microseconds, before which a node's entries follow the query's cursor."""
    at, _, cursor_peer = wanted.cursor.partition("-")
    return int(at) + (peer < cursor_peer) if at else 2**63 - 1


class AuditLog(Service):
    """This node's audit log, which can also read those of the other nodes."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._me = node.peer
        self._path = node.data_dir / FILE
        self._changes: deque[tuple[str, AuditEntry]] = deque(maxlen=PENDING)
        """The changes that wait for the disk, each with its partition."""
        self._accesses: deque[tuple[str, AuditEntry]] = deque(maxlen=PENDING)
        """The other entries that wait. A flood of them must not displace a change."""
        self.on_stored: Callable[[], None] = lambda: None
        """Is called when new entries have reached the disk."""
        self.search_archive: Callable[[ReadAudit, Collection[str]], Awaitable[Archived]] | None = (
            None
        )
        """Searches the bucket for the entries of all nodes but the given ones."""
        self._arrived = trio.Event()
        self._tried = trio.Event()
        """Is set when the entries that are pending now have been written, or that has failed."""
        self._disk = trio.Lock()
        rows = cast("type[Rows | None]", Rows | None)
        self._query = PeerQuery[Rows | None](node.network, node.peer, "audit", rows, self._own)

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
        shown = {
            name: _SECRET.sub(r"\1…", value)[:_LONGEST] if isinstance(value, str) else value
            for name, value in arguments.items()
        }
        app = shown.get("app", "") if caller.scope == "operator" else caller.app
        if shown.get("app") == app:
            del shown["app"]
        node = self._node.names.shown().get(self._me, self._me)
        entry = AuditEntry(
            clock.now(),
            node,
            caller.key,
            caller.scope,
            app,
            operation,
            shown,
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
            arguments=shown,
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
        """Store entries as they come, until cancelled, and then those that are left."""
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
        """Call this right after :meth:`record`, to wait until its entry is written. Unlike
        :meth:`store`, this can be cancelled while the disk hangs."""
        await self._tried.wait()

    async def store(self) -> bool:
        """Store the pending entries in one transaction. Returns whether that has succeeded."""
        async with self._disk:
            changes = [*self._changes]
            accesses = [*self._accesses]
            self._changes.clear()
            self._accesses.clear()
            batch = sorted([*changes, *accesses], key=lambda pending: pending[1].time)
            tried, self._tried = self._tried, trio.Event()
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
                tried.set()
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
    async def read(self, wanted: ReadAudit) -> AuditPage:
        """A page of the entries of all nodes, newest first."""
        limit = min(wanted.limit, PAGE)
        wanted = msgspec.structs.replace(wanted, limit=limit + 1)
        subject = msgspec.json.encode(wanted).decode()
        # A node that has just restarted is connected a moment before its heartbeat makes it live.
        connected = self._node.network.connected() & set(self._node.state.known)
        answers = await self._query.send(self._node.live() | connected | {self._me}, subject)
        found = [(at, peer, entry) for peer, rows in answers.items() for at, entry in rows or ()]
        missing = sorted(
            name for peer, name in self._node.names.shown().items() if answers.get(peer) is None
        )
        if self.search_archive is not None:
            responded = [peer for peer, rows in answers.items() if rows is not None]
            archived = await self.search_archive(wanted, responded)
            found += archived.rows
            if not archived.is_complete:
                missing.append("the bucket")
        found.sort(key=lambda row: row[:2], reverse=True)
        cursor = "{}-{}".format(*found[limit - 1]) if len(found) > limit else None
        return AuditPage([entry for _, _, entry in found[:limit]], missing, cursor)

    async def _own(self, subject: str) -> Rows | None:
        """Return this node's entries that match the query. Returns None if they cannot be read, or
        if some are not stored yet, so that the reader lists this node as missing."""
        wanted = msgspec.json.decode(subject, type=ReadAudit)
        if not await self.store():
            return None
        try:
            return await threads.run(self._read, wanted, abandon_on_cancel=True)
        except (sqlite3.Error, OSError, msgspec.MsgspecError) as error:
            log.warning("audit log not read", file=str(self._path), because=str(error))
            return None

    def _read(self, wanted: ReadAudit) -> Rows:
        equal = {name: value for name in ("app", "key") if (value := getattr(wanted, name))}
        where = "".join(f" AND {name} = ?" for name in equal)
        values = [time_limit(wanted, self._me), *equal.values(), min(wanted.limit, PAGE + 1)]
        return self._select(f"at < ?{where} ORDER BY at DESC LIMIT ?", values)

    def _select(self, clauses: str, values: list[Any]) -> Rows:
        if not self._path.exists():
            return []
        with self._open() as file:
            file.executescript(_SCHEMA)
            rows = file.execute(f"SELECT at, entry FROM entries WHERE {clauses}", values)  # noqa: S608
            return [(at, msgspec.json.decode(entry, type=AuditEntry)) for at, entry in rows]
