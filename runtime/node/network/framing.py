"""Length-prefixed frames on a libp2p stream.

A frame that announces more than the maximum length is rejected, so no peer can make this node
allocate much memory. A frame may come in any number of pieces; py-libp2p's own ``read_exactly``
gives up after 100.
"""

from __future__ import annotations

import struct
from typing import Final, Protocol

from runtime.node.network import bounds

HEAD: Final = struct.Struct("!I")


class FrameTooLong(Exception):
    """A peer announced a longer frame than it may send."""


class ByteStream(Protocol):
    """The part of a libp2p stream that frames need."""

    async def read(self, n: int | None = None) -> bytes: ...

    async def write(self, data: bytes) -> None: ...


def framed(data: bytes) -> bytes:
    """Return ``data`` with its length in front of it, as four bytes in network order."""
    return HEAD.pack(len(data)) + data


class Frames:
    """Reads length-prefixed frames, of at most ``limit`` bytes each, from one stream."""

    def __init__(self, stream: ByteStream, limit: int) -> None:
        self._stream: Final = stream
        self._limit: Final = limit
        self._buffer = bytearray()

    async def next(self) -> bytes:
        """Return the next frame. Raises :class:`FrameTooLong`, and whatever the stream raises at
        its end."""
        await self._fill(HEAD.size)
        (length,) = HEAD.unpack_from(self._buffer)
        if length > self._limit:
            raise FrameTooLong(f"a frame of {length} bytes is above the bound of {self._limit}")
        await self._fill(HEAD.size + length)
        frame = bytes(self._buffer[HEAD.size : HEAD.size + length])
        del self._buffer[: HEAD.size + length]
        return frame

    async def _fill(self, size: int) -> None:
        while len(self._buffer) < size:
            chunk = await self._stream.read(bounds.WRITE_BYTES)
            if not chunk:
                raise EOFError("the stream ended")
            self._buffer += chunk
