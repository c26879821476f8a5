"""Length-prefixed messages on a blocking socket: the sandbox's side of its channel."""

from __future__ import annotations

import socket
import struct
from typing import Final

LENGTH: Final = struct.Struct(">I")
READY: Final = b"ready"
"""The first message of a process, once it is confined."""
STARTS_S: Final = 30.0
"""How long a process may take until it is ready. On an idle machine it takes a fifth of a
second."""
FINDINGS: Final = b"findings"
"""The first word of the message with which an import reports that it has built its file."""
TOO_LARGE: Final = b"too large"
"""The answer of an export whose result exceeds its limit."""
_SHORT: Final = 1 << 16


def framed(message: bytes | bytearray) -> tuple[bytes, bytes | bytearray]:
    """The message with its length before it."""
    return LENGTH.pack(len(message)), message


def receive(channel: socket.socket) -> bytes | None:
    """Return the next message, or None if the other side has closed the socket."""
    head = _exactly(channel, LENGTH.size)
    return None if head is None else _exactly(channel, *LENGTH.unpack(head))


def send(channel: socket.socket, message: bytes | bytearray) -> None:
    """Send one message. A short one goes in one piece, so that the other side wakes only once."""
    parts = framed(message)
    for part in (b"".join(parts),) if len(message) <= _SHORT else parts:
        channel.sendall(part)


def _exactly(channel: socket.socket, size: int) -> bytes | None:
    data = bytearray()
    while len(data) < size:
        more = channel.recv(min(1 << 20, size - len(data)))
        if not more:
            return None
        data += more
    return bytes(data)
