"""A sandbox process, as its worker sees it.

Its standard input is a socket, which carries length-prefixed messages both ways. It exits when the
worker closes the socket or dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import sys
from typing import Final, cast

from attrs import define

from runtime.confinement import limits
from runtime.confinement.framing import LENGTH, READY, STARTS_S, framed
from runtime.machine import priority

_ITS_FAULT: Final = frozenset(
    {1, -signal.SIGXCPU, -signal.SIGSEGV, -signal.SIGBUS, -signal.SIGABRT}
)
"""The exit codes which show that the message itself has ended the process. The code 1 stands for an
exception, such as a MemoryError."""
_LEAVES_S: Final = 1.0
"""How long a process may take to exit after closing its socket."""
_BUFFER: Final = 4 << 20
"""The size of a socket's buffer in each direction, in bytes. The system may allow less."""


class Ended(Exception):
    """The process exited or timed out before it responded."""


async def spawn(
    theirs: socket.socket, module: str, *arguments: str, logs: bool = False
) -> asyncio.subprocess.Process:
    """Run ``module`` with this socket, which is closed here. With ``logs`` it inherits our standard
    error, which it has to close before it sees anything of a tenant. Raises OSError."""
    try:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            module,
            *arguments,
            stdin=theirs.fileno(),
            stdout=asyncio.subprocess.DEVNULL,
            stderr=None if logs else asyncio.subprocess.DEVNULL,
            env=limits.environment(),
            # The process must not get the Ctrl-C that is meant for the node.
            start_new_session=True,
        )
    finally:
        theirs.close()
    return process


def pair() -> tuple[socket.socket, socket.socket]:
    """Return the two ends of a socket to a process: first the worker's, then the process's."""
    ours, theirs = socket.socketpair()
    # Use large buffers, because one side has to wait for the other each time a buffer is full.
    for end in (ours, theirs):
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER)
    ours.setblocking(False)
    return ours, theirs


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
        elif len(self._input) > _BUFFER and not self._paused:  # nobody has asked for these bytes
            self._paused = True
            self._transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self.has_ended = True
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)


@define(eq=False)
class Child:
    """One spawned sandbox process."""

    process: asyncio.subprocess.Process
    channel: Channel

    @classmethod
    async def start(cls, module: str, *arguments: str) -> Child:
        """Start the program of this module, and wait until it is confined. Raises OSError."""
        ours, theirs = pair()
        channel = await Channel.over(ours)
        try:
            process = await spawn(theirs, module, *arguments)
        except BaseException:
            channel.close()
            raise
        # It works for one application, so it gets no higher priority than the databases of others.
        priority.lower(process.pid, priority.RQLITED)
        child = cls(process, channel)
        try:
            await child.channel.answer(len(READY), STARTS_S)
        except Ended:
            await child.end()
            raise OSError(0, f"it ended before it was ready ({process.returncode})") from None
        except BaseException:
            await child.end()
            raise
        return child

    async def broke(self) -> bool:
        """Return whether the last message itself has ended the process, rather than something from
        outside. Call this after :class:`Ended`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LEAVES_S):
                return await self.process.wait() in _ITS_FAULT
        return False

    async def end(self) -> None:
        """End the process, if it still runs."""
        self.channel.close()
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()
        await self.process.wait()
