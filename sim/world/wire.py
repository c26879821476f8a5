"""A cache in front of the codec. Messages and rows are immutable, so it changes only the speed.

Without it, a heartbeat among five nodes is encoded nine times and decoded four times, for packets
and traces. That was half the cost of a simulated cluster.
"""

from __future__ import annotations

from typing import Any, Final

from protocol.wire import codec
from protocol.wire.messages import Message

KEPT: Final = 2048
"""How many messages each cache holds. A full cache is cleared, which is cheaper than evicting
single entries."""
KEPT_ROWS: Final = 32_768
"""How many decoded rows the cache holds. It is larger, because the checks read all rows of all
nodes again and again."""

_encoded: dict[int, tuple[Any, bytes, str]] = {}
"""The ``id()`` of a message → the message, its bytes and their text. The message itself is kept
too, so that no other object can get the same id meanwhile."""
_decoded: dict[bytes, Message] = {}
_texts: dict[bytes, str] = {}
"""The bytes of an encoded message → their ``repr``."""
_rows: dict[bytes, Any] = {}


def encode(message: Message) -> bytes:
    """Encode a message as :func:`protocol.wire.codec.encode` does, using the cache."""
    return (_encoded.get(id(message)) or _encode(message))[1]


def text(message: Message) -> str:
    """Return the encoded message as a Python literal, which is how the traces of the sender and of
    each receiver show it."""
    return (_encoded.get(id(message)) or _encode(message))[2]


def decode(data: bytes) -> Message:
    """Decode a message as :func:`protocol.wire.codec.decode` does, using the cache."""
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
    """Decode a row as :func:`protocol.wire.codec.decode_row` does. Many nodes store the same rows,
    so the result is cached."""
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
    entry = _encoded[id(message)] = (message, data, literal)
    return entry
