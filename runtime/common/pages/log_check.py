"""Checks a replica's file against its own Raft log.

If SQLite fails to apply an entry, as after one I/O error, rqlited goes on with the next entry. The
file then differs from what every other member, a restart and the backup make of the same log.

A *takeover* is the entry with which a new writer raises the fencing token, after which the batches
of earlier writers are *fenced*, and do nothing.

Every batch and every takeover changes the row of the table ``state``, in the same transaction as
its pages, and how it does so depends only on that row (:mod:`runtime.common.sql.batch`). So this
module computes from the log which values the row must take, and looks for the file's row among
them. A fenced batch changes nothing in that computation either, so it is never taken for a missed
one.

The computation starts at the newest *anchor* from which the log continues:

- where the last comparison of this process has ended;
- the one in ``anchor.json``, which the node writes before each snapshot. It exposes a snapshot that
  lacks an entry which has failed while the snapshot began;
- the newest snapshot itself.

The node and its gateway workers both use this module. It only reads rqlited's files, without locks.

See ``specs/design/writes.md#the-log-decides``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from runtime.common.machine.directories import ReplicaFiles, write_atomic
from runtime.common.pages import boltdb, outer
from runtime.common.pages.compression import gzip_prefix
from runtime.common.pages.snapshot_files import is_unfinished, newest_snapshot, snapshot_end
from runtime.common.pages.wal_view import FilesReplaced, ViewLost

_END: Final = 1 << 62
_QUICK_ENTRIES: Final = 32
_QUICK_BYTES: Final = 256 << 10
""":meth:`LogCheck.compare_quickly` gives up after this many bytes of log entries, because it runs
in an event loop."""
_PREFIX_BYTES: Final = 1024
"""How many bytes at the beginning of a request to rqlited are enough to contain the text of its
first statement."""

# The framing is that of rqlite's command.proto: a command has a request, which may be compressed,
# and that has the flag `transaction` and then the statements.
_VARINT: Final = rb"[\x80-\xff]{0,9}[\x00-\x7f]"
_COMMAND: Final = re.compile(rb"\x08[\x02\x06]\x12" + _VARINT)
_GZIP: Final = b"\x1f\x8b"
_NEXT_TOKEN: Final = (
    rb"\x0a%b\x08\x01\x12%b\x0a%b" % (_VARINT, _VARINT, _VARINT)
    + rb"UPDATE state SET epoch = epoch \+ 1, began = batches, writer = "
)
_TIME: Final = rb"(?: /\* at \d+ \*/)?"
"""A pattern for the optional SQL comment with a timestamp that
:func:`runtime.common.sql.batch.dated` adds. Entries that Torpor 0.3.0 has written lack it."""
_ARGUMENT: Final = rb"\?%b\x12[\x02-\x0b]\x08(%b)" % (_TIME, _VARINT)
_TAKEOVER: Final = re.compile(_NEXT_TOKEN + _ARGUMENT)
_END_OF_TOKEN: Final = re.compile(_NEXT_TOKEN + rb"0 WHERE epoch = " + _ARGUMENT)
_FENCE: Final = re.compile(
    _NEXT_TOKEN + rb"0 WHERE epoch = (\d+) AND head NOT NULL AND "
    rb"\(batches > (\d+) OR batches = \d+ AND head <> (head|\d+)\); "
    rb"UPDATE state SET head = iif\([^,]*, (head|\d+), NULL\)"
)


class Unknown(Exception):
    """Raised if a replica's file cannot be compared with its Raft log now, for example because
    rqlited is replacing the files."""


class LacksWrites(outer.Damaged):
    """Raised if a Raft snapshot may lack committed writes. Unlike a damaged page, that would not
    make any query fail."""


class _Disconnected(Exception):
    """Raised if the Raft log does not continue from the entry at which a comparison starts, because
    entries were truncated or replaced."""


class _TooLong(Exception):
    """Raised if :meth:`LogCheck.compare_quickly` would have to read too many entries or bytes."""


_UNREADABLE: Final = (OSError, FilesReplaced, ViewLost, _Disconnected)
_MALFORMED: Final = (boltdb.Unreadable, ValueError)


class Row(NamedTuple):
    """The columns of the row in the table ``state`` (:class:`runtime.common.pages.layout.State`)
    whose values can be computed from the Raft log."""

    fencing_token: int
    batches: int
    began: int
    writer: int
    head: int | None


class Anchor(NamedTuple):
    """A starting point for a comparison: the ``state`` row that an intact replica has after it has
    applied the log entry with the index ``at`` and this ``term``."""

    at: int
    term: int
    row: Row


class Comparison(NamedTuple):
    """The result of comparing a replica's file with its Raft log."""

    row: Row | None
    """The file's ``state`` row, or None if no prefix of the log produces that row."""
    lacks: int | None
    """The index of the first log entry whose effect the file lacks, or None if the file has the
    effects of all entries. If ``row`` is None, this is the index at which the comparison has
    started."""
    only_last: bool = False
    """Whether the entry at the index ``lacks`` is the last one in the log."""

    def differs(self, applied: int) -> bool:
        """Return whether the file lacks an entry that rqlited claims to have applied, so that it is
        wrong and not merely behind. ``applied`` is an index that rqlited had applied before the
        comparison began."""
        return self.lacks is not None and self.lacks <= applied


class LogCheck:
    """Compares a replica's file with its Raft log, repeatedly during the life of one rqlited
    process. Several threads may use it at once."""

    def __init__(self, files: ReplicaFiles) -> None:
        self._files = files
        self._anchor: Anchor | None = None
        self.applied = 0
        """The highest index of a log entry whose effect a comparison has found in the file. That
        entry is therefore committed and applied."""
        self.configured = 0
        """A log index after which the entries compared so far have no change of Raft's members. It
        is the index of the last such change, or a later one if comparisons have skipped entries."""

    def compare(self) -> Comparison:
        """Compare the file with the log. This blocks, and may read all entries since the last
        snapshot. Raises :class:`Unknown`, and :class:`outer.Damaged` if either is malformed."""
        try:
            for anchor in _anchors(self._files, self._anchor):
                with suppress(_Disconnected):
                    return self._compare(anchor, _entries(self._files, anchor))
            anchor = snapshot_anchor(self._files)
            return self._compare(anchor, _consecutive(self._files, anchor.at + 1, _END))
        except _UNREADABLE as error:
            raise Unknown(f"its file cannot be compared with its log: {error!r}") from None
        except _MALFORMED as error:
            raise outer.Damaged(f"its Raft log is malformed: {error}") from None

    def compare_quickly(self) -> Comparison | None:
        """Compare the file with the log from where the last comparison has ended, reading only a
        few entries. Return None if those do not explain the file's state. Only :meth:`compare` can
        show that a file is wrong."""
        if (anchor := self._anchor) is None:
            return None
        entries = _within_quick_limits(
            _entries(self._files, anchor, anchor.at + _QUICK_ENTRIES + 1)
        )
        try:
            comparison = self._compare(anchor, entries)
        except (*_UNREADABLE, *_MALFORMED, outer.Damaged, _TooLong):
            return None
        return None if comparison.row is None else comparison

    def _compare(self, start: Anchor, entries: Iterator[boltdb.Entry]) -> Comparison:
        # The file is read after the anchor was chosen, and before the log is read. So an intact
        # file is neither older than the anchor nor newer than the log.
        actual = row_of(self._files.database, self._files.wal, self._files.wal_index)
        if self._anchor is None or start.at > self._anchor.at:
            self.configured = max(self.configured, start.at)  # The entries up to it are skipped.
        anchor = start
        for entry in entries:
            expected = row_after(anchor.row, entry.write())
            if anchor.row == actual != expected:
                self._anchor = anchor
                return Comparison(actual, entry.index, only_last=next(entries, None) is None)
            if anchor.row != actual == expected:
                self.applied = max(self.applied, entry.index)
            if entry.is_configuration():
                self.configured = max(self.configured, entry.index)
            anchor = Anchor(entry.index, entry.term, expected)
        if anchor.row != actual:
            return Comparison(None, start.at)
        self._anchor = anchor
        return Comparison(actual, None)

    def store(self) -> None:
        """Save the point at which the file last agreed with the log in ``anchor.json``. Raises
        OSError."""
        assert self._anchor is not None
        store(self._files, self._anchor)


def row_of(*paths: Path) -> Row:
    """Read the row of the table ``state`` from an outer file. The arguments and errors are those of
    :func:`outer.state_of`."""
    state = outer.state_of(*paths)
    return Row(state.fencing_token, state.batches, state.began, state.writer, state.head)


def row_after(row: Row, command: bytes | None) -> Row:
    """Return the ``state`` row that results from applying one log entry to ``row``, as the SQL of
    :mod:`runtime.common.sql.batch` would. ``command`` is the entry's write command, or None if it
    has none. Raises ValueError if the command cannot be decompressed."""
    if command is None or (header := _COMMAND.match(command)) is None:
        return row
    request = command[header.end() : header.end() + 2 * _PREFIX_BYTES]
    if request.startswith(_GZIP):
        request = gzip_prefix(request, _PREFIX_BYTES)
    taken_over = Row(row.fencing_token + 1, row.batches, row.batches, 0, row.head)
    if fence := _FENCE.match(request):
        token = int(fence[1])
        batches = int(fence[2])
        base, head = (row.head if text == b"head" else int(text) for text in fence.group(3, 4))
        if row.fencing_token > token:
            return row
        if row.fencing_token < token or row.batches < batches or row.head is None:
            return Row(token, max(row.batches, batches) + 1, row.began, row.writer, None)
        if row.batches > batches or row.head != base:
            return taken_over
        return Row(token, batches + 1, row.began, row.writer, head)
    if end := _END_OF_TOKEN.match(request):
        return taken_over if row.fencing_token == _integer(end[1]) else row
    if takeover := _TAKEOVER.match(request):
        return taken_over._replace(writer=_integer(takeover[1]))
    return row


def _integer(varint: bytes) -> int:
    """Decode an integer argument of a statement, which must not be negative. It is a varint in
    ZigZag encoding, whose lowest bit is the sign."""
    return sum((byte & 127) << 7 * place for place, byte in enumerate(varint)) >> 1


def store(files: ReplicaFiles, anchor: Anchor) -> None:
    """Durably write ``anchor`` to the replica's ``anchor.json``. Raises OSError."""
    write_atomic(files.anchor, msgspec.json.encode(anchor))


def verify_snapshot(files: ReplicaFiles) -> None:
    """Raise :class:`LacksWrites` if the log shows that the newest snapshot has missed an entry.
    This blocks. Raises :class:`outer.Damaged` and OSError too."""
    with suppress(_Disconnected, ViewLost, *_MALFORMED):
        snapshot = snapshot_anchor(files)
        for anchor in _anchors(files, None):
            # The snapshot's row cannot be computed from an anchor that is later than the snapshot.
            if anchor.at <= snapshot.at:
                row = anchor.row
                for entry in _entries(files, anchor, snapshot.at):
                    row = row_after(row, entry.write())
                if row != snapshot.row:
                    raise LacksWrites("it has missed an entry of the log")


def _anchors(files: ReplicaFiles, latest: Anchor | None) -> list[Anchor]:
    """Return the points from which a comparison may start, the newest first: the one in
    ``anchor.json``, and ``latest``. One that precedes the newest snapshot is left out unless the
    log contains that snapshot's last entry."""
    anchors = [] if latest is None else [latest]
    with suppress(FileNotFoundError, msgspec.MsgspecError):
        anchors.append(msgspec.json.decode(files.anchor.read_bytes(), type=Anchor))
    term, index = snapshot_end(files)
    # Below a snapshot that a leader has sent, the log may end early, or have entries that were
    # never committed.
    if any(anchor.at < index for anchor in anchors):
        if [entry.term for entry in boltdb.between(files.raft_log, index, index)] != [term]:
            anchors = [anchor for anchor in anchors if anchor.at >= index]
    return sorted(anchors, key=lambda anchor: anchor.at, reverse=True)


def snapshot_anchor(files: ReplicaFiles) -> Anchor:
    """Return the index and term at which the newest snapshot ends, with the ``state`` row in its
    file. Raises :class:`ViewLost` while rqlited is changing the snapshot, and also
    :class:`outer.Damaged` and OSError."""
    term, index = snapshot_end(files)
    if (snapshot := newest_snapshot(files)) is None or is_unfinished(files):
        raise ViewLost
    row = row_of(snapshot[0])
    if snapshot_end(files) != (term, index):
        raise ViewLost
    return Anchor(index, term, row)


def _entries(files: ReplicaFiles, anchor: Anchor, last: int = _END) -> Iterator[boltdb.Entry]:
    """Yield the log entries after ``anchor``, up to the index ``last``. Raises
    :class:`_Disconnected` unless the anchor's own entry is still in the log with the same term,
    which proves that no entry up to it has been replaced (Raft, section 5.3)."""
    entries = _consecutive(files, anchor.at, last)
    if (anchor_entry := next(entries, None)) is None or anchor_entry.term != anchor.term:
        raise _Disconnected
    yield from entries


def _consecutive(files: ReplicaFiles, first: int, last: int) -> Iterator[boltdb.Entry]:
    for index, entry in enumerate(boltdb.between(files.raft_log, first, last), first):
        if entry.index != index:
            raise _Disconnected
        yield entry


def _within_quick_limits(entries: Iterable[boltdb.Entry]) -> Iterator[boltdb.Entry]:
    size = 0
    for count, entry in enumerate(entries):
        if count == _QUICK_ENTRIES or size > _QUICK_BYTES:
            raise _TooLong
        size += len(entry.data)
        yield entry
