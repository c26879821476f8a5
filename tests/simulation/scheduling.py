"""Threads, event loops and connections that trio's scheduler and its mock clock control."""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import itertools
import math
import random
from collections import deque
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from typing import Any

import trio
from greenlet import getcurrent, greenlet


def block(seconds: float) -> None:
    """Within the work of :meth:`Threads.run`, let all others run for this time."""
    getcurrent().parent.switch(seconds)


@contextmanager
def suspended(is_chosen: Callable[[contextvars.Context], bool]) -> Generator[None]:
    """Within this context, trio runs no task whose context variables satisfy ``is_chosen``."""
    runnable = trio._core._run.GLOBAL_RUN_CONTEXT.runner.runq
    held: list[trio.lowlevel.Task] = []

    class Hold(trio.abc.Instrument):
        def task_scheduled(self, task: trio.lowlevel.Task) -> None:
            if is_chosen(task.context):
                runnable.remove(task)
                held.append(task)

    trio.lowlevel.add_instrument(instrument := Hold())
    try:
        yield
    finally:
        trio.lowlevel.remove_instrument(instrument)
        runnable.extend(held)


class Threads:
    """A node's threads, as greenlets. Work is atomic, except where it calls :func:`block`."""

    def __init__(self, tasks: trio.Nursery, chance: random.Random) -> None:
        self._tasks = tasks
        self._chance = chance

    async def run(
        self, work: Callable[..., Any], *arguments: object, limiter: object, abandon_on_cancel: bool
    ) -> Any:
        # Most work takes no time, because a timer costs far more than a turn of the scheduler.
        await trio.sleep(self._chance.random() / 100 if self._chance.random() < 0.05 else 0)
        thread = greenlet(work)
        thread.gr_context = contextvars.copy_context()
        result = thread.switch(*arguments)
        if not thread.dead:
            outcome: list[Any] = []
            ended = trio.Event()
            self._tasks.start_soon(self._finish, thread, result, outcome, ended)
            with trio.CancelScope(shield=not abandon_on_cancel):
                await ended.wait()
            (result,) = outcome
            if isinstance(result, Exception):
                raise result
        await trio.lowlevel.cancel_shielded_checkpoint()
        return result

    async def _finish(
        self, thread: greenlet, result: Any, outcome: list[Any], ended: trio.Event
    ) -> None:
        try:
            while not thread.dead:
                await trio.sleep(result)
                result = thread.switch()
        except Exception as error:  # noqa: BLE001 (the caller raises it)
            result = error
        finally:
            if not thread.dead:
                thread.throw()
                result = OSError("the node was killed")
            outcome.append(result)
            ended.set()


class EventLoop(asyncio.AbstractEventLoop):
    """A worker's event loop, which one trio task runs. ``connect`` returns the endpoint of a new
    connection to a host, a port and a TLS server name, and ``on_error`` gets the exceptions that
    nobody has caught."""

    def __init__(
        self,
        connect: Callable[[str, int, str | None], Endpoint],
        on_error: Callable[[BaseException], None],
    ) -> None:
        self.context = contextvars.copy_context()
        self.endpoints: dict[Endpoint, None] = {}
        self._connect = connect
        self._on_error = on_error
        self._ready = deque[asyncio.Handle]()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._numbers = itertools.count()
        self._idle = trio.CancelScope()
        self._killed = False

    async def run(self) -> None:
        """Run callbacks until cancelled, and then end as a process does that is killed."""
        try:
            while True:
                while self._timers and self._timers[0][2].cancelled():
                    heapq.heappop(self._timers)
                due = self._timers[0][0] if self._timers else math.inf
                if self._ready:
                    await trio.lowlevel.checkpoint()
                else:
                    with trio.CancelScope(deadline=due) as self._idle:
                        await trio.sleep_forever()
                while self._timers and self._timers[0][0] <= self.time():
                    self._ready.append(heapq.heappop(self._timers)[2])
                self._run_ready()
        finally:
            # The tasks are unwound only to free their resources. Nobody hears of them any more.
            self._killed = True
            for endpoint in [*self.endpoints]:
                endpoint.abort()
            for _ in range(20):
                for task in asyncio.all_tasks(self):
                    task.cancel()
                self._run_ready()

    def _run_ready(self) -> None:
        asyncio._set_running_loop(self)
        try:
            for _ in range(len(self._ready)):
                handle = self._ready.popleft()
                if not handle.cancelled():
                    handle._run()
        finally:
            asyncio._set_running_loop(None)

    def time(self) -> float:
        return trio.current_time()

    def call_soon(self, callback, *arguments, context=None):
        self._ready.append(handle := asyncio.Handle(callback, arguments, self, context))
        self._idle.cancel()
        return handle

    def call_later(self, delay, callback, *arguments, context=None):
        return self.call_at(self.time() + delay, callback, *arguments, context=context)

    def call_at(self, when, callback, *arguments, context=None):
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)
        heapq.heappush(self._timers, (when, next(self._numbers), handle))
        self._idle.deadline = min(self._idle.deadline, when)
        return handle

    def create_future(self):
        return asyncio.Future(loop=self)

    def create_task(self, coroutine, **options):
        return asyncio.Task(coroutine, loop=self, **options)

    def run_in_executor(self, executor, work, *arguments):
        async def run() -> Any:
            return work(*arguments)

        return self.create_task(run())

    async def create_connection(self, make, host=None, port=None, *, sock=None, **tls):
        if self._killed:
            raise ConnectionRefusedError
        endpoint = sock or self._connect(host, port, tls.get("server_hostname"))
        endpoint.attach(self, protocol := make())
        return endpoint, protocol

    def call_exception_handler(self, context) -> None:
        # Whether an exception was never retrieved depends on the garbage collector.
        if not self._killed and "handle" in context:
            self._on_error(context["exception"])

    def get_debug(self) -> bool:
        return False

    def add_signal_handler(self, *_) -> None:
        pass

    def _timer_handle_cancelled(self, _handle) -> None:
        pass


class Endpoint(asyncio.Transport):
    """One end of a connection: a trio stream, or an asyncio transport after :meth:`attach`. Each
    write arrives whole. It is also its own socket, and its own TLS session."""

    peer: Endpoint

    def __init__(self, latency: float) -> None:
        super().__init__()
        self.certificate = b""
        """What this end shows to the other one."""
        self.is_cut: Callable[[], bool] = lambda: False
        """Returns whether a partition separates the two ends."""
        self._unsent: list[bytes] = []
        self._latency = latency
        self._sender, self._receiver = trio.open_memory_channel[bytes](math.inf)
        self._loop: EventLoop | None = None
        self._closed = False

    @classmethod
    def pair(cls, latency: float = 0.0) -> tuple[Endpoint, Endpoint]:
        ours, theirs = cls(latency), cls(latency)
        ours.peer, theirs.peer = theirs, ours
        return ours, theirs

    def attach(self, loop: EventLoop, protocol: asyncio.Protocol) -> None:
        self._loop = loop
        self._protocol = protocol
        loop.endpoints[self] = None
        protocol.connection_made(self)
        with suppress(trio.WouldBlock):
            while True:
                self._arrive(self._receiver.receive_nowait())

    def write(self, data: bytes) -> None:
        if data and not self._closed:
            self._unsent.append(bytes(data))
            self.transmit()

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._unsent.append(b"")
            self.transmit()
            if (loop := self._loop) is not None:
                del loop.endpoints[self]
                loop.call_soon(self._protocol.connection_lost, None, context=loop.context)

    abort = close

    def transmit(self) -> None:
        """Send what has been written. As with TCP, a partition only delays it."""
        while self._unsent and not self.is_cut():
            self.peer._arrive(self._unsent.pop(0))

    def _arrive(self, data: bytes) -> None:
        """Take data from the other end. Empty data says that it has closed the connection."""
        if (loop := self._loop) is None:
            self._sender.send_nowait(data)
        else:
            loop.call_later(self._latency, self._receive, data, context=loop.context)

    def _receive(self, data: bytes) -> None:
        if not data:
            self.close()
        elif not self._closed:
            self._protocol.data_received(data)

    async def send_all(self, data: bytes) -> None:
        self.write(data)

    async def receive_some(self, _limit: int = 0) -> bytes:
        return await self._receiver.receive()

    async def aclose(self) -> None:
        self.close()

    def is_closing(self) -> bool:
        return self._closed

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self if self.peer.certificate else default

    def getpeercert(self, binary_form: bool) -> bytes:
        return self.peer.certificate

    def get_write_buffer_size(self) -> int:
        return 0

    def _ignore(self, *_: object, **__: object) -> None:
        pass

    setsockopt = set_write_buffer_limits = pause_reading = resume_reading = _ignore


class Process:
    """What a node needs of a :class:`trio.Process`. Its program runs within ``scope``."""

    pid = 2**22 + 1
    """No real process has this id, because it is beyond the limit of Linux."""

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.exited = trio.Event()
        self.returncode: int | None = None

    def exit(self, code: int) -> None:
        if self.returncode is None:
            self.returncode = code
            self.scope.cancel()

    def kill(self) -> None:
        self.exit(-9)

    def terminate(self) -> None:
        self.exit(0)

    async def wait(self) -> int | None:
        await self.exited.wait()
        return self.returncode
