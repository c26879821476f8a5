"""A cache in front of the codec. Messages and rows are immutable, so it changes only the speed.

Without it, a heartbeat among five nodes is encoded nine times and decoded four times, for packets
and traces. That was half the cost of a simulated cluster.
"""

from __future__ import annotations

from typing import Any, Final

from protocol.wire import codec
from protocol.wire.messages import Message

KEPT: Final = 2048
"""The capacity for messages. A full cache is cleared, which is cheaper than evicting."""
KEPT_ROWS: Final = 32_768
"""The same for rows. The checks read all rows of all nodes again and again."""

_encoded: dict[int, tuple[Any, bytes, str]] = {}
"""Identity → the message, its bytes and their text. The message itself is kept too, so that no
other object can get its identity meanwhile."""
_decoded: dict[bytes, Message] = {}
_texts: dict[bytes, str] = {}
_rows: dict[bytes, Any] = {}


def encode(message: Message) -> bytes:
    """As :func:`protocol.wire.codec.encode`."""
    return (_encoded.get(id(message)) or _encode(message))[1]


def text(message: Message) -> str:
    """The bytes as a Python literal, as the traces of the sender and of each receiver show them."""
    return (_encoded.get(id(message)) or _encode(message))[2]


def decode(data: bytes) -> Message:
    """As :func:`protocol.wire.codec.decode`."""
    message = _decoded.get(data)
    if message is None:
        message = codec.decode(data)
        if len(_decoded) >= KEPT:
            _decoded.clear()
        _decoded[data] = message
    if id(message) not in _encoded:
        _remember(message, data)
    return message


def decode_row(data: bytes) -> Any:
    """As :func:`protocol.wire.codec.decode_row`. Many nodes store the same rows, so each is decoded
    once."""
    row = _rows.get(data)
    if row is None:
        row = codec.decode_row(data)
        if len(_rows) >= KEPT_ROWS:
            _rows.clear()
        _rows[data] = row
    return row


def _encode(message: Message) -> tuple[Any, bytes, str]:
    return _remember(message, codec.encode(message))


def _remember(message: Message, data: bytes) -> tuple[Any, bytes, str]:
    literal = _texts.get(data)
    if literal is None:
        literal = repr(data)
        if len(_texts) >= KEPT:
            _texts.clear()
        _texts[data] = literal
    if len(_encoded) >= KEPT:
        _encoded.clear()
    found = _encoded[id(message)] = (message, data, literal)
    return found
