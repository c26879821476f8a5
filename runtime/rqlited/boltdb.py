"""Reads Raft log entries from rqlited's BoltDB file, without locking it or needing a process.

The file is a B+tree whose bucket ``logs`` maps each index to its entry. Pages are read lazily."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec

_HEAD: Final = struct.Struct("<QHHI")
"""Of a page: its number, its kind, its elements, and how many more pages it takes."""
_META: Final = struct.Struct("<IIIIQQQQQ")
_BRANCH: Final = struct.Struct("<IIQ")
_LEAF: Final = struct.Struct("<IIII")
_BUCKET: Final = struct.Struct("<QQ")
_MAGIC: Final = 0xED0CDAED
_IS_BRANCH: Final = 1
_DEEPEST: Final = 16
_LARGEST: Final = 1 << 30
"""No page has so many bytes. One that rqlited writes just now may seem to."""
_CONFIGURATION: Final = 5
_HEADS: Final = {0xC4: 2, 0xC5: 3, 0xC6: 5, 0xD9: 2, 0xDA: 3, 0xDB: 5}
"""In MessagePack, the first byte of a string → how many stand before its contents, if not one."""


class Unreadable(Exception):
    """The file is damaged, or rqlited has changed it meanwhile."""


class Entry(msgspec.Struct, rename="pascal"):
    term: int
    index: int
    type: int
    data: msgspec.Raw
    """Go writes these bytes as if they were text."""

    def configuration(self) -> Any:
        """The members of the group from this entry on; None if it does not change them."""
        if self.type != _CONFIGURATION:
            return None
        data = bytes(self.data)
        return msgspec.msgpack.decode(data[_HEADS.get(data[0], 1) :])


def backwards(path: Path) -> Iterator[Entry]:
    """All entries, the last one first. Raises OSError and :class:`Unreadable`."""
    with path.open("rb") as file:
        try:
            for value in _values(file):
                yield msgspec.msgpack.decode(value, type=Entry)
        except (ValueError, OverflowError, struct.error, msgspec.MsgspecError) as error:
            raise Unreadable(str(error)) from None


def _values(file: BinaryIO) -> Iterator[bytes]:
    def meta(at: int) -> tuple[int, ...]:
        file.seek(at + _HEAD.size)
        return _META.unpack(file.read(_META.size))

    def page(number: int) -> bytes:
        file.seek(number * size)
        first = file.read(size)
        own, _, _, more = _HEAD.unpack_from(first)
        if own != number or more * size > _LARGEST:
            raise ValueError(f"page {number} is none")
        return first + file.read(more * size)

    def below(node: bytes, depth: int) -> Iterator[bytes]:
        _, kind, count, _ = _HEAD.unpack_from(node)
        if depth > _DEEPEST:
            raise ValueError("its pages are no tree")
        if kind != _IS_BRANCH:
            yield from reversed(_items(node).values())
            return
        for number in reversed(range(count)):
            child = _BRANCH.unpack_from(node, _HEAD.size + number * _BRANCH.size)[2]
            yield from below(page(child), depth + 1)

    magic, _, size, *_ = meta(0)
    if magic != _MAGIC:
        raise ValueError("no file of BoltDB")
    root = max(meta(0), meta(size), key=lambda one: one[-1])[4]  # that of the later transaction
    if (bucket := _items(page(root)).get(b"logs")) is not None:
        number, _ = _BUCKET.unpack_from(bucket)
        # A small bucket stands in its parent.
        yield from below(page(number) if number else bucket[_BUCKET.size :], 0)


def _items(leaf: bytes) -> dict[bytes, bytes]:
    items: dict[bytes, bytes] = {}
    for number in range(_HEAD.unpack_from(leaf)[2]):
        at = _HEAD.size + number * _LEAF.size
        _, offset, key_size, value_size = _LEAF.unpack_from(leaf, at)
        key = at + offset
        items[leaf[key : key + key_size]] = leaf[key + key_size : key + key_size + value_size]
    return items
