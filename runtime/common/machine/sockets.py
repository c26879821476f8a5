"""A socket stream for the node's messages, which yields to other tasks only in order to wait.

trio's own streams also yield after each system call that has succeeded. On a node that is short of
CPU time, an iteration of the event loop takes a tenth of a second, and a lease passes eight such
calls on its way. The reads that wait for it then took seconds."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

import trio

_READ_BYTES: Final = 64 << 10


class PromptStream(trio.abc.Stream):
    """Wraps a trio socket stream so that it yields to other tasks less often, and raises the same
    errors. :meth:`send_all` is a trio checkpoint only if the socket's buffer is full, so a loop
    that sends needs a checkpoint of its own."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self.socket: Final = stream.socket

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while self.socket.fileno() >= 0:
            await trio.lowlevel.wait_readable(self.socket)
            try:
                return os.read(self.socket.fileno(), max_bytes or _READ_BYTES)
            except BlockingIOError:
                pass
            except OSError as error:
                if self.socket.fileno() >= 0:
                    raise trio.BrokenResourceError(f"socket connection broken: {error}") from error
        raise trio.ClosedResourceError("this socket was already closed")

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        sent = 0
        with suppress(OSError):  # The wrapped stream waits for room, or meets the error again.
            sent = os.write(self.socket.fileno(), data)
        if sent < len(data):
            await self._stream.send_all(memoryview(data)[sent:])

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()
