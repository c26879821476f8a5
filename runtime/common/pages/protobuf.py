"""The wire format of Protocol Buffers, as far as rqlited and local copies need it.

Only a handful of fields are used, so there is no generated code. All their numbers are below 16, so
a tag is one byte.

The ``protobuf`` library (6.33) cannot limit a message's fields: a client's 4 MiB of empty steps
took it 108 MiB and 160 ms. It also adds 3 MiB and 25 ms to the start of each gateway worker and
replay, and saves only 20 µs on a small batch, and 3 ms on one of 4 MB.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

_VARINT: Final = 0
_FIXED_64: Final = 1
_DELIMITED: Final = 2


def integer(number: int, value: int) -> bytes:
    """Encode a field whose value is an unsigned integer, a member of an enum, or a boolean."""
    return bytes([number << 3 | _VARINT]) + varint(value)


def delimited(number: int, *parts: bytes) -> bytes:
    """Encode a field whose value is bytes, text or a message. The value is ``parts`` joined."""
    return b"".join((bytes([number << 3 | _DELIMITED]), varint(sum(map(len, parts))), *parts))


def varint(value: int) -> bytes:
    """Encode an unsigned integer without a tag."""
    encoded = bytearray()
    while value > 127:
        encoded.append(value & 127 | 128)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the number and the value of each field of a message. A value is an int, or bytes.
    Raises ValueError if the message is malformed."""
    at = 0
    end = len(data)
    while at < end:
        tag, at = data[at], at + 1
        if tag & 7 == _FIXED_64:
            value = 8
        else:
            value = shift = 0
            while True:
                if at >= end or shift > 63:
                    raise ValueError("a message is cut short")
                byte, at = data[at], at + 1
                value |= (byte & 127) << shift
                if byte < 128:
                    break
                shift += 7
        if tag & 7 == _VARINT:
            yield tag >> 3, value
        else:
            if (at := at + value) > end:
                raise ValueError("a message is cut short")
            yield tag >> 3, data[at - value : at]


def as_bytes(value: int | bytes) -> bytes:
    """Return the value of a field that has to be bytes. Raises ValueError if it is an integer."""
    if isinstance(value, int):
        raise ValueError("a field has the wrong type")  # noqa: TRY004 (the bytes are wrong)
    return value
