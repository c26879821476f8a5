"""Reads where the Raft log of a copy ends, whether or not an rqlited runs on it.

Without a quorum, no rqlited says that. The log is a file of BoltDB: a tree of pages, of which only
the root and the last leaf of the bucket ``logs`` are needed here.
"""

from __future__ import annotations

import struct
from typing import BinaryIO, Final

import msgspec

from runtime.machine.directories import Instance
from runtime.rqlited.snapshot_files import snapshot_end

_HEAD: Final = struct.Struct("<QHHI")
"""Of a page: its number, its kind, its elements, and how many more pages it takes."""
_META: Final = struct.Struct("<IIIIQQQQQ")
_BRANCH: Final = struct.Struct("<IIQ")
_LEAF: Final = struct.Struct("<IIII")
_BUCKET: Final = struct.Struct("<QQ")
_MAGIC: Final = 0xED0CDAED
_IS_BRANCH: Final = 1
_DEEPEST: Final = 16


class _Entry(msgspec.Struct, rename="pascal"):
    term: int
    index: int


def end_of(place: Instance) -> tuple[int, int]:
    """The term and the index of the last entry. Of two copies, that with the larger pair has all
    that the other one knows to be committed. (0, 0): there is no copy."""
    try:
        with place.raft_log.open("rb") as file:
            entry = msgspec.msgpack.decode(_last_entry(file), type=_Entry)
    except (OSError, LookupError, ValueError, struct.error, msgspec.MsgspecError):
        return snapshot_end(place)
    return max((entry.term, entry.index), snapshot_end(place))


def is_blank(place: Instance) -> bool:
    """Whether this copy surely has no entry, and so knows no group. rqlited makes the file of its
    log at its first start, before it has joined one. A damaged log is not blank. Raises OSError."""
    try:
        with place.raft_log.open("rb") as file:
            _last_entry(file)
    except LookupError:
        return snapshot_end(place) == (0, 0)
    except (ValueError, struct.error):
        pass
    return False


def _last_entry(file: BinaryIO) -> bytes:
    def meta(at: int) -> tuple[int, ...]:
        file.seek(at + _HEAD.size)
        return _META.unpack(file.read(_META.size))

    def page(number: int) -> bytes:
        file.seek(number * size)
        first = file.read(size)
        return first + file.read(_HEAD.unpack_from(first)[3] * size)

    magic, _, size, *_ = meta(0)
    if magic != _MAGIC:
        raise ValueError("no file of BoltDB")
    root = max(meta(0), meta(size), key=lambda one: one[-1])[4]  # that of the later transaction
    bucket = _items(page(root))[b"logs"]
    number, _ = _BUCKET.unpack_from(bucket)
    node = page(number) if number else bucket[_BUCKET.size :]  # a small one stands in its parent
    for _ in range(_DEEPEST):
        _, kind, count, _ = _HEAD.unpack_from(node)
        if kind != _IS_BRANCH:
            return [*_items(node).values()][-1]
        node = page(_BRANCH.unpack_from(node, _HEAD.size + (count - 1) * _BRANCH.size)[2])
    raise ValueError("its pages are no tree")


def _items(leaf: bytes) -> dict[bytes, bytes]:
    items: dict[bytes, bytes] = {}
    for number in range(_HEAD.unpack_from(leaf)[2]):
        at = _HEAD.size + number * _LEAF.size
        _, offset, key_size, value_size = _LEAF.unpack_from(leaf, at)
        key = at + offset
        items[leaf[key : key + key_size]] = leaf[key + key_size : key + key_size + value_size]
    return items
