"""A pool of sandbox processes, each of which serves one application.

A process is kept for a while after its work, since a fork takes some milliseconds. The fork server
is started on demand, and again whenever it has exited.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Final

from attrs import define, field

from runtime.gateway.sandbox.child import STARTS_S, Channel, pair, spawn
from runtime.gateway.sandbox.fork_server import NUMBER
from runtime.gateway.sandbox.framing import READY

IDLE_S: Final = 30.0
"""How long a process waits for more work."""


@define(eq=False)
class _ForkServer:
    process: asyncio.subprocess.Process
    control: socket.socket
    _numbers: count[int] = field(factory=count, init=False)

    @classmethod
    async def start(cls, module: str, arguments: Sequence[str]) -> _ForkServer:
        """Raises OSError."""
        ours, theirs = pair()
        try:
            process = await spawn(theirs, module, *arguments)
        except BaseException:
            ours.close()
            raise
        server = cls(process, ours)
        try:
            async with asyncio.timeout(STARTS_S):
                received = await asyncio.get_running_loop().sock_recv(server.control, len(READY))
            if received != READY:
                raise OSError(0, "it ended before it was ready")
        except BaseException:
            await server.end()
            raise
        return server

    async def make(self, app: str) -> Confined:
        """A new process for this application. Raises OSError."""
        ours, theirs = pair()
        number = next(self._numbers) % 2**32
        try:
            socket.send_fds(self.control, [NUMBER.pack(number)], [theirs.fileno()])
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        return Confined(app, self, number, ours.dup(), await Channel.over(ours))

    def kill(self, number: int) -> None:
        """Kill one of the others."""
        with contextlib.suppress(OSError):  # this one has ended, and all others with it
            self.control.send(NUMBER.pack(number))

    async def end(self) -> None:
        """End it, and so all others."""
        self.control.close()
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()
        await self.process.wait()


@define(eq=False)
class Confined:
    """A process that serves one application."""

    app: str
    server: _ForkServer
    number: int
    files: socket.socket
    """The socket of the channel again, for open files."""
    channel: Channel
    idle_timer: asyncio.TimerHandle | None = None
    """Ends it when no more work comes."""

    def give(self, files: Sequence[int]) -> None:
        """Give it these open files. Raises OSError."""
        socket.send_fds(self.files, [b"f"], files)

    def kill(self) -> None:
        self.server.kill(self.number)
        self.files.close()


@define(eq=False)
class Processes:
    """The processes of one kind. ``module`` is what they run, with these ``arguments``. ``kept``:
    the most that wait for work."""

    module: str
    arguments: tuple[str, ...]
    kept: int
    _server: asyncio.Task[_ForkServer] | None = field(default=None, init=False)
    idle: list[Confined] = field(factory=list[Confined], init=False)
    """The most recently used one is last."""

    @asynccontextmanager
    async def one(self, app: str) -> AsyncGenerator[Confined]:
        """A process for this application, as long as the block runs. If it fails or is cancelled,
        the process is killed, whatever it is doing. Raises OSError."""
        process = await self.take(app)
        try:
            yield process
        except BaseException:
            await self.kill(process)
            raise
        self.keep(process)

    async def take(self, app: str) -> Confined:
        """An idle process of this application, or a new one. Raises OSError."""
        for one in reversed(self.idle):
            if one.app == app and not one.channel.reader.at_eof():
                self.idle.remove(one)
                if one.idle_timer is not None:
                    one.idle_timer.cancel()
                return one
        return await self._made(app)

    def keep(self, one: Confined) -> None:
        """Return a process to the pool."""
        one.idle_timer = asyncio.get_running_loop().call_later(IDLE_S, self._evict, one)
        self.idle.append(one)
        if len(self.idle) > self.kept:
            self._evict(self.idle[0])

    @staticmethod
    async def kill(one: Confined) -> None:
        """End it, whatever it is doing. Returns when it has ended."""
        one.kill()
        await one.channel.ended()
        one.channel.close()

    @staticmethod
    def discard(one: Confined) -> None:
        """End it, whatever it is doing, without waiting."""
        one.kill()
        one.channel.close()

    def _evict(self, one: Confined) -> None:
        self.idle.remove(one)
        if one.idle_timer is not None:
            one.idle_timer.cancel()
        self.discard(one)

    async def prepare(self) -> None:
        """Start the fork server."""
        with contextlib.suppress(OSError):  # the first one that is needed tries again
            await asyncio.shield(self._started())

    def _started(self) -> asyncio.Task[_ForkServer]:
        if self._server is None:
            self._server = asyncio.create_task(_ForkServer.start(self.module, self.arguments))
        return self._server

    async def _made(self, app: str, again: bool = True) -> Confined:
        """A new process. Raises OSError."""
        server = self._started()
        try:
            return await (await asyncio.shield(server)).make(app)
        except OSError:  # it was killed, since it never ends by itself
            if self._server is server:
                self._server = None
                if server.exception() is None:
                    await server.result().end()
            if not again:
                raise
        return await self._made(app, again=False)

    async def end(self) -> None:
        while self.idle:
            self._evict(self.idle[0])
        if self._server is not None:
            with contextlib.suppress(OSError):
                await (await self._server).end()
