"""A sandbox process, as its worker sees it.

Its standard input is a socket, which carries length-prefixed messages both ways. It exits when the
worker closes the socket or dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import subprocess
from typing import Final, Self, cast

from attrs import define

from runtime.common.confinement.framing import LENGTH, READY, STARTS_S, framed
from runtime.common.confinement.spawning import BUFFER, spawn

_ITS_FAULT: Final = frozenset(
    {1, -signal.SIGXCPU, -signal.SIGSEGV, -signal.SIGBUS, -signal.SIGABRT}
)
"""The exit codes which show that the message itself has ended the process. The code 1 stands for an
exception, such as a MemoryError."""
_LEAVES_S: Final = 1.0
"""How long a process may take to exit after closing its socket."""


class Ended(Exception):
    """The process exited or timed out before it responded."""


class Channel(asyncio.Protocol):
    """The socket to a process, with one request at a time."""

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self.has_ended = False
        self._loop = asyncio.get_running_loop()
        self._input = bytearray()
        self._arrival: asyncio.Future[None] | None = None
        self._paused = False

    @classmethod
    async def over(cls, ours: socket.socket) -> Channel:
        """Use this socket, which belongs to the channel from now on."""
        return (await asyncio.get_running_loop().create_connection(cls, sock=ours))[1]

    def send(self, message: bytes) -> None:
        """Send a message, and wait for nothing."""
        if not self._transport.is_closing():
            self._transport.writelines(framed(message))

    async def answer(self, limit: int, within: float | None) -> bytes:
        """Wait for the next message from the process. It may have at most ``limit`` bytes, and must
        come ``within`` this many seconds (None means no timeout). Raises :class:`Ended`, after
        which the process must not be used."""
        timer = None if within is None else self._loop.call_later(within, self._transport.abort)
        try:
            while (message := self._take(limit)) is None:
                if self.has_ended:
                    raise Ended
                if self._paused and not self._transport.is_closing():
                    self._paused = False
                    self._transport.resume_reading()
                self._arrival = self._loop.create_future()
                await self._arrival
            return message
        finally:
            self._arrival = None
            if timer is not None:
                timer.cancel()

    def _take(self, limit: int) -> bytes | None:
        if len(self._input) < LENGTH.size:
            return None
        (size,) = LENGTH.unpack_from(self._input)
        if size > limit:
            raise Ended
        if len(self._input) < (end := LENGTH.size + size):
            return None
        message = bytes(memoryview(self._input)[LENGTH.size : end])
        del self._input[:end]
        return message

    def close(self) -> None:
        self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._input += data
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)
        elif len(self._input) > BUFFER and not self._paused:  # nobody has asked for these bytes
            self._paused = True
            self._transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self.has_ended = True
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)


@define(eq=False)
class Child:
    """One spawned sandbox process, or a fork server."""

    process: subprocess.Popen[bytes]
    channel: Channel
    control: socket.socket
    """A duplicate of the channel's socket, over which file descriptors are sent."""

    @classmethod
    async def start(cls, module: str, *arguments: str, forks: bool = False) -> Self:
        """Start a program with :func:`spawn`, and wait until it is ready. Raises OSError."""
        process, ours = spawn(module, *arguments, forks=forks)
        async with contextlib.AsyncExitStack() as undo:
            undo.push_async_callback(_reap, process)
            undo.enter_context(ours).setblocking(False)
            channel = await Channel.over(ours.dup())
            undo.callback(channel.close)
            with contextlib.suppress(Ended):
                await channel.answer(len(READY), STARTS_S)
                undo.pop_all()
                return cls(process, channel, ours)
        raise OSError(0, f"it ended before it was ready ({process.returncode})")

    async def broke(self) -> bool:
        """Return whether the last message itself has ended the process, rather than something from
        outside. Call this after :class:`Ended`."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            return await asyncio.to_thread(self.process.wait, _LEAVES_S) in _ITS_FAULT
        return False

    async def end(self) -> None:
        """End the process, if it still runs."""
        self.channel.close()
        self.control.close()
        await _reap(self.process)


async def _reap(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    await asyncio.to_thread(process.wait)
