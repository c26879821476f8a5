"""libSQL's vectors: their formats, and the SQL functions that convert and compare them.

The formats and the texts of errors are libSQL's (``libsql-sqlite3/src/vector.c``), because stored
blobs move between the two systems, and because programs match those texts. A blob of even length
is an array of 32-bit floats. Any other blob ends with a byte that names its :class:`Format`.
"""

from __future__ import annotations

import math
import re
import struct
from array import array
from collections.abc import Sequence
from enum import IntEnum
from functools import lru_cache, partial
from typing import Any, Final, Literal

import apsw
from attrs import frozen

from runtime.sandbox.vectors import extension

type Metric = Literal["cosine", "l2"]

MAX_DIMENSIONS: Final = 65_536
_NUMBER: Final = re.compile(r"[+-]?+(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?:[eE][+-]?+[0-9]++)?+")
_WITHOUT_SPACES: Final = str.maketrans("", "", " \t\n\v\f\r")
_HALF_OVERFLOW: Final = 65_520.0
"""The least number that is rounded to infinity as a 16-bit float."""
_TYPES: Final = {type(None): "NULL", int: "INTEGER", float: "FLOAT"}


class Format(IntEnum):
    """How the elements of a vector are stored. The value is the last byte of its blob."""

    FLOAT32 = 1
    FLOAT64 = 2
    FLOAT1BIT = 3
    """One bit for each element, which stands for 1 or -1. A byte with the number of unused bits
    follows."""
    FLOAT8 = 4
    """One byte for each element, padded to a multiple of four. Then come the scale and the shift
    as 32-bit floats, a zero, and the number of padding bytes."""
    FLOAT16 = 5
    FLOATB16 = 6
    """Two bytes for each element, which are the upper half of a 32-bit float (bfloat16)."""


_ELEMENT_BYTES: Final = {
    Format.FLOAT32: 4,
    Format.FLOAT64: 8,
    Format.FLOAT16: 2,
    Format.FLOATB16: 2,
}
_CONVERTERS: Final = {
    "vector": Format.FLOAT32,
    "vector32": Format.FLOAT32,
    "vector64": Format.FLOAT64,
    "vector1bit": Format.FLOAT1BIT,
    "vector8": Format.FLOAT8,
    "vector16": Format.FLOAT16,
    "vectorb16": Format.FLOATB16,
}


@frozen
class Vector:
    """A vector whose length has been validated. ``data`` is its blob, without the trailing byte
    that names the format."""

    format: Format
    dimensions: int
    data: bytes

    @classmethod
    def of(cls, value: Any, text_as: Format = Format.FLOAT32) -> Vector:
        """Parse a vector from an SQL value, which is a blob, or a text such as ``[1, 2.5]`` that
        gets the format ``text_as``. Raises :class:`apsw.SQLError`."""
        if isinstance(value, bytes):
            return _from_blob(value)
        if isinstance(value, str):
            return _from_text(value, text_as)
        got = _TYPES[type(value)]
        raise _error(f"unexpected value type: got {got}, expected TEXT or BLOB")

    @property
    def blob(self) -> bytes:
        return self.data if self.format is Format.FLOAT32 else self.data + bytes([self.format])

    @property
    def elements(self) -> Sequence[float]:
        data = self.data
        count = self.dimensions
        match self.format:
            case Format.FLOAT32:
                return array("f", data)
            case Format.FLOAT64:
                return array("d", data)
            case Format.FLOAT16:
                return struct.unpack(f"<{count}e", data)
            case Format.FLOATB16:
                return array("f", array("I", [half << 16 for half in array("H", data)]).tobytes())
            case Format.FLOAT1BIT:
                return [1.0 if data[at // 8] >> at % 8 & 1 else -1.0 for at in range(count)]
            case Format.FLOAT8:
                scale, shift = array("f", data[-10:-2])
                return array("f", [_single(scale * byte) + shift for byte in data[:count]])


def _error(text: str) -> apsw.SQLError:
    return apsw.SQLError(f"vector: {text}")


def _single(number: float) -> float:
    """Round to a 32-bit float."""
    return array("f", [number])[0]


def _from_blob(blob: bytes) -> Vector:
    tag, data = (blob[-1], blob[:-1]) if len(blob) % 2 else (Format.FLOAT32, blob)
    if tag not in Format.__members__.values():
        raise _error(f"unexpected binary type: {tag}")
    kind = Format(tag)
    unused = data[-1] if data else 0
    if kind is Format.FLOAT1BIT:
        dimensions = 8 * len(data) - unused
        is_valid = unused >= 8
    elif kind is Format.FLOAT8:
        dimensions = len(data) - 10 - unused
        is_valid = unused < 4 and len(data) % 4 == 2
    else:
        dimensions, rest = divmod(len(data), _ELEMENT_BYTES[kind])
        is_valid = not rest
    if not is_valid or dimensions < 0:
        raise _error(f"a {kind.name.lower()} vector cannot have a blob of {len(blob)} bytes")
    if dimensions > MAX_DIMENSIONS:
        raise _error(f"max size exceeded: {dimensions} > {MAX_DIMENSIONS}")
    return Vector(kind, dimensions, data)


@lru_cache(2)  # A search compares the same text with every row, so it is parsed only once.
def _from_text(text: str, kind: Format) -> Vector:
    text = text.translate(_WITHOUT_SPACES)
    inside, bracket, rest = text[1:].partition("]")
    if not text.startswith("["):
        raise _error("must start with '['")
    if not bracket:
        raise _error("must end with ']'")
    if rest:
        raise _error("non-space symbols after closing ']' are forbidden")
    if inside.count(",") >= MAX_DIMENSIONS:
        raise _error(f"max size exceeded {MAX_DIMENSIONS}")
    numbers = inside.split(",") if inside else []
    for position, number in enumerate(numbers):
        if not _NUMBER.fullmatch(number):
            raise _error(f"invalid float at position {position}: '{number}'")
    return _encoded([*map(float, numbers)], kind)


def _encoded(elements: Sequence[float], kind: Format) -> Vector:
    count = len(elements)
    match kind:
        case Format.FLOAT32:
            data = array("f", elements).tobytes()
        case Format.FLOAT64:
            data = array("d", elements).tobytes()
        case Format.FLOAT16:
            singles = array("f", elements)
            halves = [x if abs(x) < _HALF_OVERFLOW else x * math.inf for x in singles]
            data = struct.pack(f"<{count}e", *halves)
        case Format.FLOATB16:
            data = array("H", array("f", elements).tobytes())[1::2].tobytes()
        case Format.FLOAT1BIT:
            bits = sum(1 << at for at, element in enumerate(elements) if element > 0)
            length = (count + 7) // 8 | 1  # The length is odd, so that the whole blob's is odd too.
            data = bits.to_bytes(length, "little") + bytes([8 * (length + 1) - count])
        case Format.FLOAT8:
            data = _quantized(elements)
    return Vector(kind, count, data)


def _quantized(elements: Sequence[float]) -> bytes:
    """Encode elements as the data of a :attr:`Format.FLOAT8` vector. Each is rounded to one of 256
    evenly spaced levels between the smallest and the largest element."""
    shift = _single(min(elements, default=0.0))
    scale = _single(_single(_single(max(elements, default=0.0)) - shift) / 255)
    levels = [_single(_single(element - shift) / scale) if scale else 0.0 for element in elements]
    rounded = bytes(int(min(level, 255) + 0.5) if level > 0 else 0 for level in levels)
    padding = -len(elements) % 4
    return rounded + bytes(padding) + array("f", [scale, shift]).tobytes() + bytes([0, padding])


def _convert(kind: Format, value: Any) -> bytes:
    vector = Vector.of(value, kind if kind is Format.FLOAT64 else Format.FLOAT32)
    return (vector if vector.format is kind else _encoded(vector.elements, kind)).blob


def _extract(value: Any) -> str:
    """Return a vector as text, with six digits of each element. SQLite formats the numbers, because
    it rounds and spells some of them differently from Python."""
    elements = Vector.of(value).elements
    texts = extension.EMPTY.executemany("SELECT printf('%g', ?)", [(x,) for x in elements])
    return f"[{','.join(text for (text,) in texts)}]"


@lru_cache(2)  # A search compares the same vector with every row, so it is decoded only once.
def _elements(vector: Vector) -> Sequence[float]:
    return vector.elements


def distance(metric: Metric, first: Any, second: Any) -> float | None:
    """Return the distance between two vectors, which are given as SQL values. Returns None if the
    distance is undefined, as the cosine distance of a vector of zeros is. Raises
    :class:`apsw.SQLError`."""
    a = Vector.of(first)
    b = Vector.of(second)
    for what, of_a, of_b in (("type", a.format, b.format), ("length", a.dimensions, b.dimensions)):
        if of_a != of_b:
            detail = f"vectors must have the same {what}: {of_a:d} != {of_b:d}"
            raise apsw.SQLError(f"vector_distance: {detail}")
    if a.format is Format.FLOAT32 and a.dimensions:
        # This is the usual format. sqlite-vec computes it some twenty times as fast as Python.
        return extension.EMPTY.execute(f"SELECT vec_distance_{metric}(?, ?)", (a.data, b.data)).get
    x = _elements(a)
    y = _elements(b)
    if a.format is Format.FLOAT1BIT:
        if metric == "l2":
            raise apsw.SQLError(
                "vector_distance: l2 distance is not supported for float1bit vectors"
            )
        return float(sum(p != q for p, q in zip(x, y, strict=True)))  # the Hamming distance
    if metric == "l2":
        return _single(math.dist(x, y))
    lengths = math.sqrt(math.sumprod(x, x) * math.sumprod(y, y))
    return _single(1 - math.sumprod(x, y) / lengths) if lengths else None


def add_functions(db: Any) -> None:
    """Give a connection the functions that convert and compare vectors."""
    add = partial(db.create_scalar_function, deterministic=True, flags=apsw.SQLITE_INNOCUOUS)
    for name, kind in _CONVERTERS.items():
        add(name, partial(_convert, kind), 1)
    add("vector_extract", _extract, 1)
    add("vector_distance_cos", partial(distance, "cosine"), 2)
    add("vector_distance_l2", partial(distance, "l2"), 2)
