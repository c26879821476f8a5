"""Bounds the time that parsing takes in each iteration of the event loop.

Tiny chunks, headers and pipelined requests can take a thousand times as long to parse as other
input of the same size. Limits for one request do not help if thousands of connections send such
input at once. So the connections of a listener share a time budget, and their input is parsed in
small *slices*. Authenticated connections go first, and *costly* ones, which have sent such input,
go last. Nothing is read from a connection while it has unparsed bytes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Protocol

from runtime.common.machine import clock

BUDGET_S: Final = 0.002
SLICE: Final = 1_024
"""The number of bytes that are parsed in one step. The worst input of this size takes half a
millisecond."""
_NOTHING: Final = memoryview(b"")


class Reader(Protocol):
    """Parses the bytes of one connection."""

    @property
    def costly(self) -> bool: ...

    @property
    def anonymous(self) -> bool: ...

    def parse_size(self) -> int:
        """Return how many bytes the reader accepts now, which may be 0."""
        ...

    def parse(self, data: bytes) -> None: ...


class ParseBudget:
    """The time for parsing that the connections of one listener share."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._queues = deque[InputBuffer](), deque[InputBuffer](), deque[InputBuffer]()
        """The connections that wait for parsing time, in three queues by priority: authenticated
        ones, anonymous ones, and costly ones."""
        self._until = 0.0
        """The monotonic time at which this iteration's budget ends, or 0 if nothing was parsed in
        it yet."""

    def left(self) -> bool:
        """Return whether this iteration of the event loop has parsing time left. The first call in
        an iteration starts its budget."""
        if not self._until:
            self._until = clock.monotonic() + BUDGET_S
            self._loop.call_soon(self._next)
            return True
        return clock.monotonic() < self._until

    def wait(self, buffer: InputBuffer, reader: Reader) -> None:
        """Queue a connection's input, to be parsed in a later iteration of the event loop."""
        self._queues[2 if reader.costly else reader.anonymous].append(buffer)
        self.left()

    def _next(self) -> None:
        """Begin a new budget, and resume the waiting connections. Each queue gets at least one
        slice, so that none starves."""
        self._until = 0.0
        for queue in filter(None, self._queues):
            more = True
            while more:
                queue.popleft().resume_parsing()
                more = bool(queue) and self.left()
            if queue:
                self.left()


class InputBuffer:
    """Holds the input of one connection that has not been parsed yet, and manages the connection's
    flow control for both reading and writing."""

    def __init__(self, transport: asyncio.Transport, reader: Reader, budget: ParseBudget) -> None:
        self.transport = transport
        self.encrypted = transport.get_extra_info("ssl_object") is not None
        peer = transport.get_extra_info("peername")
        self.address: str = peer[0] if isinstance(peer, tuple) else ""
        """The IP address of the client."""
        self.read_paused = self.write_paused = False
        self._writable = asyncio.Event()
        self.unparsed = _NOTHING
        self._reader = reader
        self._budget = budget
        self._reading = True
        self._queued = False

    def receive(self, data: bytes) -> None:
        reader = self._reader
        fits_one_slice = (
            not (self.unparsed or self.read_paused) and len(data) <= reader.parse_size()
        )
        if fits_one_slice and not reader.costly and self._budget.left():
            reader.parse(data)
            return
        self.unparsed = memoryview(bytes(self.unparsed) + data)
        while (
            not (self._queued or reader.costly) and self._next_slice_size() and self._budget.left()
        ):
            self._parse_slice()
        self._update()

    def resume_parsing(self) -> None:
        self._queued = False
        self._parse_slice()
        self._update()

    def _parse_slice(self) -> None:
        if size := self._next_slice_size():
            data, self.unparsed = self.unparsed[:size], self.unparsed[size:] or _NOTHING
            self._reader.parse(bytes(data))

    def _update(self) -> None:
        """Join the budget's queue if there is input to parse, and read from the socket only if
        there is none."""
        if not self._queued and self._next_slice_size():
            self._queued = True
            self._budget.wait(self, self._reader)
        reading = not (self.unparsed or self.read_paused)
        if reading != self._reading and not self.transport.is_closing():
            self._reading = reading
            (self.transport.resume_reading if reading else self.transport.pause_reading)()

    def _next_slice_size(self) -> int:
        if not self.unparsed or self.read_paused or self.transport.is_closing():
            return 0
        return self._reader.parse_size()

    def discard(self) -> None:
        """Discard the unparsed input, because nothing more will be parsed."""
        self.unparsed = _NOTHING
        self.read_paused = False
        self._update()

    def pause_reading(self) -> None:
        self.read_paused = True
        self._update()

    def resume_reading(self) -> None:
        if self.read_paused or self.unparsed:
            self.read_paused = False
            self._update()

    def pause_writing(self) -> None:
        self.write_paused = True
        self._writable.clear()

    def resume_writing(self) -> None:
        self.write_paused = False
        self._writable.set()

    async def drain(self) -> None:
        """Wait until writing may resume, because the client has read enough or has disconnected.
        Call this only after :meth:`pause_writing`."""
        await self._writable.wait()
