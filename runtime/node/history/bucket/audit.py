"""The copy of the audit log in the bucket, which outlives the machines.

An object ``audit/PEER/OLDEST-NEWEST`` has entries of one node, and its name has their range of
times. Each node uploads and merges only its own entries, so no consensus is needed. An entry may be
in two objects, for example after a response was lost, and readers take it once.

Entries expire by age and never by number, so a flood cannot push any out. The functions block, and
raise :class:`runtime.node.history.bucket.encryption.BucketError`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Final, NamedTuple

import structlog
import trio

from protocol.report.advice import Finding
from runtime.common.machine import clock
from runtime.common.operations.admin import AuditEntry, ReadAudit
from runtime.node.history.bucket.encryption import Damaged, WrongSecret
from runtime.node.history.bucket.objects import Missing, Objects, Stored
from runtime.node.history.bucket.prefix import pack, unpack
from runtime.node.history.bucket.service import Bucket
from runtime.node.history.bucket.source import thread
from runtime.node.history.errors import HistoryError
from runtime.node.services.audit import Archived, AuditLog, Rows, time_limit
from runtime.node.services.service import Service

KEEP_S: Final = 400 * 86_400
"""An object of the audit log is deleted from the bucket when its newest entry is older than this
many seconds."""
BATCH: Final = 5_000
"""The maximum number of audit entries in one uploaded object."""
MERGED: Final = 32
"""A node merges its small audit objects in the bucket into one when it has this many of them."""
_SMALL_BYTES: Final = 32 << 10
_AT_ONCE: Final = 8
_RETRY_S: Final = 10.0
_READ_S: Final = 10.0
_NAME: Final = re.compile(r"audit/(\w+)/([0-9]+)-([0-9]+)~.*")

log = structlog.stdlib.get_logger("bucket")


class _Object(NamedTuple):
    """An object in the bucket with audit entries of the node ``peer``. ``oldest`` and ``newest``
    are the times of its first and last entry, in Unix microseconds."""

    peer: str
    oldest: int
    newest: int
    stored: Stored


def _list(objects: Objects, folder: str = "audit") -> list[_Object]:
    return [
        _Object(name[1], int(name[2]), int(name[3]), stored)
        for stored in objects.list(folder)
        if (name := _NAME.fullmatch(stored.name))
    ]


def _put(objects: Objects, peer: str, rows: Rows, *, read_back: bool = False) -> None:
    objects.put(f"audit/{peer}/{rows[0][0]}-{rows[-1][0]}", [pack(rows)], read_back=read_back)


def _get(objects: Objects, stored: Stored, errors: list[str]) -> Rows:
    """Return the entries of an object. If it is unreadable, add the cause to ``errors``."""
    try:
        return unpack(objects.read(stored), Rows, stored)
    except (Damaged, WrongSecret, Missing) as error:
        errors.append(str(error))
        return []


def _get_all(
    objects: Objects, listing: list[_Object], errors: list[str]
) -> Iterator[tuple[_Object, Rows]]:
    """Yield each of these objects with its entries, as :func:`_get` returns them."""
    return objects.each(
        lambda listed: (listed, _get(objects, listed.stored, errors)), listing, at_once=_AT_ONCE
    )


def upload(objects: Objects, peer: str, entries_after: Callable[[int, int], Rows]) -> None:
    """Upload this node's audit entries that are newer than those in the bucket. If the node has
    many small objects there, merge them, and delete the expired objects of all nodes.
    ``entries_after`` is :meth:`AuditLog.entries_after`, so this also raises OSError."""
    own = _list(objects, f"audit/{peer}")
    newest = max((listed.newest for listed in own), default=0)
    while rows := entries_after(newest, BATCH):
        _put(objects, peer, rows)
        newest = rows[-1][0]
    small = [listed for listed in own if listed.stored.size < _SMALL_BYTES]
    if len(small) >= MERGED:
        _merge(objects, peer, small)
        # Expire the objects of all nodes, because a lost machine cannot delete its own.
        cutoff = (clock.earliest() - KEEP_S) * 1e6
        objects.delete(listed.stored.name for listed in _list(objects) if listed.newest < cutoff)


def _merge(objects: Objects, peer: str, sources: list[_Object]) -> None:
    """Replace these audit objects of the node ``peer`` by a single one with all their entries.
    Unreadable objects are not deleted, so that readers go on reporting them."""
    contents = {listed.stored.name: rows for listed, rows in _get_all(objects, sources, errors=[])}
    entries = {at: entry for rows in contents.values() for at, entry in rows}
    if entries:
        _put(objects, peer, sorted(entries.items()), read_back=True)
        objects.delete(name for name, rows in contents.items() if rows)


def search(objects: Objects, wanted: ReadAudit, except_peers: Collection[str]) -> Archived:
    """Return the newest ``wanted.limit`` entries that match, of all nodes but ``except_peers``."""
    matches: dict[tuple[int, str], AuditEntry] = {}
    is_complete = True
    listing = [
        listed
        for listed in sorted(_list(objects), key=lambda listed: listed.newest, reverse=True)
        if listed.peer not in except_peers and listed.oldest < time_limit(wanted, listed.peer)
    ]
    for listed, entries in _get_all(objects, listing, errors=[]):
        if len(matches) == wanted.limit and listed.newest < min(matches)[0]:
            break
        before = time_limit(wanted, listed.peer)
        is_complete &= bool(entries)
        for at, entry in entries:
            if at < before and wanted.app in ("", entry.app) and wanted.key in ("", entry.key):
                matches[at, listed.peer] = entry
        matches = dict(sorted(matches.items(), reverse=True)[: wanted.limit])
    rows = [(at, peer, entry) for (at, peer), entry in matches.items()]
    return Archived(rows, is_complete=is_complete)


def all_entries(objects: Objects, errors: list[str]) -> Iterator[AuditEntry]:
    """Yield every entry once, node by node. ``errors`` gets a line for each unreadable object."""
    seen: set[tuple[str, int]] = set()
    for listed, rows in _get_all(objects, sorted(_list(objects)), errors):
        seen = {(peer, at) for peer, at in seen if peer == listed.peer and at >= listed.oldest}
        for at, entry in rows:
            if (listed.peer, at) not in seen:
                seen.add((listed.peer, at))
                yield entry


def copy(source: Objects, target: Objects) -> list[str]:
    """Copy the audit log from an old cluster's objects to those of the cluster that is restored
    from it. Returns an error message for each unreadable object."""
    errors: list[str] = []
    copied = {listed[:3] for listed in _list(target)}

    def copy_object(listed: _Object) -> None:
        if rows := _get(source, listed.stored, errors):
            _put(target, listed.peer, rows)

    source.run_all(copy_object, [listed for listed in _list(source) if listed[:3] not in copied])
    return errors


class AuditArchive(Service):
    """Uploads this node's new audit entries to the bucket, at most every ``lag`` seconds, and lets
    the audit log ``audit`` search the bucket for the entries of other nodes. A node without new
    entries uploads nothing."""

    def __init__(self, peer: str, audit: AuditLog, bucket: Bucket, lag: float) -> None:
        self._bucket = bucket
        self._lag = lag
        self._upload = partial(upload, bucket.objects, peer, audit.entries_after)
        self._due = trio.Event()
        self._due.set()
        self._lock = trio.Lock()
        self._error = ""
        audit.on_stored = lambda: self._due.set()  # noqa: PLW0108 (the event is replaced)
        audit.search_archive = self._search

    def problems(self) -> list[Finding]:
        if not self._error:
            return []
        summary = "The bucket may lack entries of the audit log"
        return [Finding("warning", "audit-behind", summary, f"This node retries: {self._error}.")]

    async def run(self) -> None:
        await self._bucket.opened.wait()
        while True:
            await self._due.wait()
            await self.flush()
            await trio.sleep(_RETRY_S if self._error else self._lag)

    async def flush(self) -> None:
        async with self._lock:
            if not (self._bucket.opened.is_set() and self._due.is_set()):
                return
            self._due = trio.Event()
            try:
                await thread(self._upload)
                self._error = ""
            except (HistoryError, OSError) as error:
                self._error = str(error)
                self._due.set()

    async def _search(self, wanted: ReadAudit, except_peers: Collection[str]) -> Archived:
        with trio.move_on_after(_READ_S):
            try:
                return await thread(search, self._bucket.objects, wanted, except_peers)
            except HistoryError as error:
                log.warning("audit log not read", because=str(error))
        return Archived([], is_complete=False)
