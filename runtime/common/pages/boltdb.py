"""Reads Raft log entries from rqlited's BoltDB file, without locking it or needing a process.

The file is a B+tree whose bucket ``logs`` maps each index to its entry. Pages are read lazily.
This module also makes small files of that format, for replicas that do not run."""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec

_HEAD: Final = struct.Struct("<QHHI")
"""The header of a page: its number, its kind, its count of elements, and its count of overflow
pages."""
_META: Final = struct.Struct("<IIIIQQQQQ")
_BRANCH: Final = struct.Struct("<IIQ")
_LEAF: Final = struct.Struct("<IIII")
_BUCKET: Final = struct.Struct("<QQ")
_MAGIC: Final = 0xED0CDAED
_IS_BRANCH: Final = 1
_IS_LEAF: Final = 0x02
_IS_META: Final = 0x04
_IS_FREELIST: Final = 0x10
_PAGE: Final = 4096
"""The page size, in bytes, of the BoltDB files that this module writes."""
_NO_OP: Final = 1
_ERASED: Final = "erased"
"""The payload that marks a no-op entry by which :func:`compacted` has replaced a write. Raft
ignores the payload."""
_MAX_DEPTH: Final = 16
_MAX_PAGE_BYTES: Final = 1 << 30
"""The largest plausible size of a page with its overflow pages, in bytes. A page that rqlited is
writing at this moment may appear to be larger, and is rejected."""
_COMMAND = 0
_CONFIGURATION = 5
_CHUNK: Final = 1 << 20
"""About how many bytes of entries :func:`between` reads at a time, before it compares them with a
second reading."""
_ATTEMPTS: Final = 50
_YEAR_ONE_S: Final = 62_135_596_800
"""The seconds from Go's zero time, in the year 1, to the Unix epoch."""
_HEADS: Final = {0xC4: 2, 0xC5: 3, 0xC6: 5, 0xD9: 2, 0xDA: 3, 0xDB: 5}
"""Maps the first byte of a MessagePack string to the length of its header. For any other first
byte, the header is that byte alone."""
_NO_WRITES: Final = (b"\x08\x01", b"\x08\x03")
"""The first two bytes of rqlited's commands that do not write: a query, and a no-op. Those bytes
encode the command's type."""


class Unreadable(Exception):
    """Raised if the Raft log's file is damaged, has a layout that this module does not support, or
    was changed by rqlited while it was being read."""


class Entry(msgspec.Struct, rename="pascal"):
    """An entry of the Raft log, as hashicorp/raft encodes it in MessagePack."""

    term: int
    index: int
    type: int
    data: msgspec.Raw
    """The payload. It is left undecoded, because Go encodes these bytes as if they were text."""
    appended_at: msgspec.Raw = msgspec.Raw(b"\xc0")

    def command(self) -> bytes | None:
        """Return the command that rqlited applies, or None if this is one of Raft's own entries."""
        return _contents(self.data) if self.type == _COMMAND else None

    def write(self) -> bytes | None:
        """Return the entry's command for rqlited if that may write. Return None for a strong read,
        a no-op, or one of Raft's own entries."""
        command = self.command()
        return None if command is None or command[:2] in _NO_WRITES else command

    def is_erased(self) -> bool:
        """Return whether this was a write, which :func:`compacted` has replaced by a no-op."""
        return self.type == _NO_OP and _contents(self.data) == _ERASED.encode()

    def time(self) -> int:
        """Return when the leader appended this entry, in Unix nanoseconds. Depending on the version
        of Go's library, the time is encoded as a MessagePack timestamp, or in the binary form of
        ``time.Time``."""
        raw = bytes(self.appended_at)
        data = raw[2:] if raw[0] in (0xD6, 0xD7) else _contents(self.appended_at)
        if len(data) >= 15:
            seconds, nanoseconds = struct.unpack_from(">qi", data, 1)
            return max(1, (seconds - _YEAR_ONE_S) * 10**9 + nanoseconds)
        nanoseconds, seconds = divmod(int.from_bytes(data[:8]), 1 << 34)
        return max(1, seconds * 10**9 + nanoseconds)

    def is_configuration(self) -> bool:
        return self.type == _CONFIGURATION

    def configuration(self) -> Any:
        """Return the Raft configuration that this entry sets, or None if it does not change the
        members."""
        if not self.is_configuration():
            return None
        return msgspec.msgpack.decode(_contents(self.data))


class _Page(NamedTuple):
    """A page of the BoltDB file with its overflow pages, which are read only on demand. BoltDB
    splits no leaf with fewer than five entries, so a leaf that holds parts of a large transaction
    can have megabytes."""

    file: BinaryIO
    offset: int
    size: int
    start: bytes
    """The first bytes of the page, which have been read already."""

    def read(self, at: int, count: int) -> bytes:
        """Return ``count`` bytes from the offset ``at`` in this page. Raises ValueError if they
        extend beyond the page."""
        if at + count <= len(self.start):
            return self.start[at : at + count]
        if at + count > self.size:
            raise ValueError("an element is outside its page")
        self.file.seek(self.offset + at)
        return self.file.read(count)


_decode: Final = msgspec.msgpack.Decoder(Entry).decode
_MALFORMED: Final = (ValueError, OverflowError, struct.error, msgspec.MsgspecError)


def _contents(string: msgspec.Raw) -> bytes:
    """Return the bytes of a MessagePack string, without its header."""
    view = memoryview(string)
    return bytes(view[_HEADS.get(view[0], 1) :])


def backwards(path: Path) -> Iterator[Entry]:
    """Yield all entries of the log, the newest first. Raises OSError and :class:`Unreadable`."""
    with path.open("rb") as file:
        try:
            for _, value in _values(file):
                yield _decode(value)
        except _MALFORMED as error:
            raise Unreadable(str(error)) from None


def between(path: Path, first: int, last: int) -> Iterator[Entry]:
    """Yield the entries that the log has from index ``first`` to ``last`` inclusive, in ascending
    order. rqlited may write meanwhile. It reuses pages, which have no checksums, so the tree is
    read twice and only entries on which both readings agree are returned. Raises OSError and
    :class:`Unreadable`."""
    failures = 0
    with path.open("rb", 0) as file:
        while first <= last:
            (chunk, complete), (other, confirmed) = (_chunk(file, first, last) for _ in range(2))
            pairs = zip(chunk, other, strict=False)
            agreed = [pair[0] for pair in takewhile(lambda pair: pair[0] == pair[1], pairs)]
            try:
                entries = [_decode(value) for value in agreed]
            except _MALFORMED as error:
                raise Unreadable(str(error)) from None
            yield from entries
            if complete and confirmed and chunk == other:
                return
            if entries:
                first = entries[-1].index + 1
                failures = 0
            elif (failures := failures + 1) == _ATTEMPTS:
                raise Unreadable(f"no two readings of entry {first} agree")


def _chunk(file: BinaryIO, first: int, last: int) -> tuple[list[bytes], bool]:
    """Read consecutive encoded entries from the index ``first`` on, up to about :data:`_CHUNK`
    bytes. Return them, and whether they are all that the log has up to the index ``last``."""
    values: list[bytes] = []
    size = 0
    previous = None
    with suppress(*_MALFORMED):
        for key, value in _values(file, first.to_bytes(8)):
            index = int.from_bytes(key)
            if size >= _CHUNK or previous not in (None, index - 1):
                return values, False
            if index > last:
                break
            values.append(value)
            size, previous = size + len(value), index
            if index == last:
                break
        return values, True
    return values, False


def _values(file: BinaryIO, since: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of the bucket ``logs``, in ascending order from the key ``since``.
    Without ``since``, yield all of them in descending order."""
    size, buckets = _root(file)

    def below(page: _Page, depth: int) -> Iterator[tuple[bytes, bytes]]:
        _, kind, count, _ = _HEAD.unpack_from(page.start)
        if depth > _MAX_DEPTH:
            raise ValueError("its pages do not form a tree")
        if kind != _IS_BRANCH:
            places = _places(page).items()
            for key, place in reversed(places) if since is None else places:
                if since is None or key >= since:
                    yield key, page.read(*place)
            return
        branch = page.read(0, page.size)
        numbers = range(count)
        if since is not None:
            begin = bisect_right(numbers, since, key=lambda number: _branch_key(branch, number))
            numbers = numbers[max(0, begin - 1) :]
        for number in reversed(numbers) if since is None else numbers:
            child = _BRANCH.unpack_from(branch, _HEAD.size + number * _BRANCH.size)[2]
            yield from below(_page(file, size, child), depth + 1)

    if (bucket := buckets.get(b"logs")) is not None:
        number, _ = _BUCKET.unpack_from(bucket)
        # BoltDB stores a small bucket inline in its parent, and gives it the page number 0.
        inline = bucket[_BUCKET.size :]
        root = _page(file, size, number) if number else _Page(file, 0, len(inline), inline)
        yield from below(root, 0)


def _root(file: BinaryIO) -> tuple[int, dict[bytes, bytes]]:
    """Return the file's page size, and its buckets by name."""

    def meta(at: int) -> tuple[int, ...]:
        file.seek(at + _HEAD.size)
        return _META.unpack(file.read(_META.size))

    magic, _, size, *_ = meta(0)
    if magic != _MAGIC:
        raise ValueError("it is not a BoltDB file")
    # The current root is in the meta page with the later transaction.
    root = max(meta(0), meta(size), key=lambda fields: fields[-1])[4]
    page = _page(file, size, root)
    return size, {name: page.read(*place) for name, place in _places(page).items()}


def _page(file: BinaryIO, size: int, number: int) -> _Page:
    file.seek(number * size)
    first = file.read(size)
    stored_number, _, _, overflow_pages = _HEAD.unpack_from(first)
    if stored_number != number or overflow_pages * size > _MAX_PAGE_BYTES:
        raise ValueError(f"page {number} has an invalid header")
    return _Page(file, number * size, (1 + overflow_pages) * size, first)


def _branch_key(branch: bytes, number: int) -> bytes:
    at = _HEAD.size + number * _BRANCH.size
    offset, size, _ = _BRANCH.unpack_from(branch, at)
    return branch[at + offset : at + offset + size]


def _places(leaf: _Page) -> dict[bytes, tuple[int, int]]:
    """Return the keys of a leaf, each with the offset and the size of its value."""
    places: dict[bytes, tuple[int, int]] = {}
    total = 0
    elements = leaf.read(_HEAD.size, _HEAD.unpack_from(leaf.start)[2] * _LEAF.size)
    for number, (_, offset, key_size, value_size) in enumerate(_LEAF.iter_unpack(elements)):
        # A page that rqlited has just reused may hold a tenant's bytes, whose elements could all
        # claim the same large range.
        total += key_size + value_size
        if total > leaf.size:
            raise ValueError("the elements of a page are larger than the page")
        key = _HEAD.size + number * _LEAF.size + offset
        places[leaf.read(key, key_size)] = key + key_size, value_size
    return places


# Making a file.


def new_file(term: int, index: int) -> bytes:
    """Return the bytes of a BoltDB file whose Raft log has only a no-op with this term and
    index."""
    return file_with(_log(term, index, []))


def file_with(entries: Mapping[int, bytes]) -> bytes:
    """Return the bytes of a BoltDB file whose Raft log has these entries. ``entries`` maps each
    index to its encoded entry."""
    return _file({b"logs": _bucket(entries)})


def compacted(path: Path, term: int, index: int) -> bytes | None:
    """Return a copy of a stopped replica's file without the entries that its snapshot includes, and
    without free pages, which still have deleted entries. Raft's term and vote stay.

    ``term`` and ``index`` are those of the snapshot's last entry, which becomes a no-op. No leader
    sends that to anybody, because it would need the term of the entry before it.

    Returns None if the log lacks that entry, or more than a MiB follows it. Raises OSError and
    :class:`Unreadable`."""
    with path.open("rb") as file:
        try:
            values, complete = _chunk(file, index, 1 << 62)
            first = _decode(values[0]) if values else None
            if not complete or first is None or (first.term, first.index) != (term, index):
                return None
            payload = _ERASED if first.write() is not None or first.is_erased() else None
            buckets = _root(file)[1] | {b"logs": _bucket(_log(term, index, values[1:], payload))}
            if any(_BUCKET.unpack_from(bucket)[0] for bucket in buckets.values()):
                raise Unreadable("a bucket beside the log has pages of its own")
            return _file(buckets)
        except _MALFORMED as error:
            raise Unreadable(str(error)) from None


def _log(term: int, index: int, later: list[bytes], payload: str | None = None) -> dict[int, bytes]:
    """Return the encoded entries of a Raft log by their indexes: a no-op with this ``term``,
    ``index`` and ``payload``, followed by the entries in ``later``."""
    no_op = {"Index": index, "Term": term, "Type": _NO_OP, "Data": payload, "Extensions": None}
    return dict(enumerate([msgspec.msgpack.encode(no_op), *later], index))


def _bucket(entries: Mapping[int, bytes]) -> bytes:
    """Return an inline bucket with these encoded entries."""
    items = {index.to_bytes(8): value for index, value in entries.items()}
    head = _BUCKET.pack(0, 0) + _HEAD.pack(0, _IS_LEAF, len(items), 0)
    return head + _elements(items, are_buckets=False)


def _elements(items: Mapping[bytes, bytes], *, are_buckets: bool) -> bytes:
    """Encode the body of a leaf page with these keys and values, which is all that follows the
    page's header."""
    elements = bytearray()
    contents = bytearray()
    for key, value in sorted(items.items()):
        offset = len(items) * _LEAF.size - len(elements) + len(contents)
        elements += _LEAF.pack(are_buckets, offset, len(key), len(value))
        contents += key + value
    return bytes(elements + contents)


def _file(buckets: Mapping[bytes, bytes]) -> bytes:
    """Return the bytes of a BoltDB file with these inline buckets. It consists of two meta pages,
    an empty freelist, and the root page."""

    def page(number: int, kind: int, body: bytes = b"", count: int = 0) -> bytes:
        overflow_pages = (_HEAD.size + len(body) - 1) // _PAGE
        return (_HEAD.pack(number, kind, count, overflow_pages) + body).ljust(
            (1 + overflow_pages) * _PAGE, b"\0"
        )

    def meta(transaction: int) -> bytes:
        fields = _META.pack(_MAGIC, 2, _PAGE, 0, 3, 0, 2, 3 + len(root) // _PAGE, transaction)
        checksum = 0xCBF29CE484222325  # The checksum is FNV-1a.
        for byte in fields:
            checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
        return page(transaction, _IS_META, fields + struct.pack("<Q", checksum))

    root = page(3, _IS_LEAF, _elements(buckets, are_buckets=True), len(buckets))
    return meta(0) + meta(1) + page(2, _IS_FREELIST) + root
