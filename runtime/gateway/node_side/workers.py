"""Starts, watches and ends the gateway workers of a node.

It runs on trio and has one listening socket for clients, others for other nodes' gateways and for
clients of rqlite, N processes, and a channel to each. These rules hold:

- A worker counts as gone only when its process was reaped. Until then it may still hold a door open
  (P30).
- A worker that does not read its channel (because it is stopped, stuck or flooded) is killed.
  Otherwise the votes of every database would wait for its acknowledgements (F56), and starts would
  wait for the end of its readers (P34).
- The number of a worker is never used again within one process of the node. So a late frame is
  never taken for one of the next worker.
- A restart ends a worker only when its successor serves. If the successor does not come to serve,
  the old worker stays.
- Nothing is left behind. However :meth:`GatewayHost.run` ends, its workers get SIGTERM, after a
  deadline SIGKILL, and are reaped.

The host stores no doors. After WorkerJoined, the engine sends the new worker those that are open.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs
import structlog
import trio
from attrs import define, field

from runtime.gateway.channel import pack
from runtime.gateway.frames import (
    Alive,
    ChannelBroken,
    Closed,
    FromWorker,
    Leave,
    Renewed,
    SealedAck,
    SealedCopy,
    Served,
    ToHost,
    ToWorker,
    Unpinned,
    WorkerJoined,
    WorkerLeft,
    Writes,
)
from runtime.gateway.node_side.bind import bound
from runtime.gateway.node_side.folds import Folds
from runtime.gateway.node_side.process import (
    KILL_MARGIN_S,
    STARTUP_S,
    Place,
    Restart,
    WorkerProcess,
    reap,
    start,
)
from runtime.gateway.node_side.public_tls import PublicTls
from runtime.gateway.worker_config import WorkerConfig
from runtime.machine.quota import AppLimits, Full
from runtime.settings.load import Address
from runtime.settings.tls_pair import Pair

IDLE_S: Final = 5.0
"""How long a worker that is being replaced keeps its idle connections."""
_FIRST_BACKOFF_S: Final = 0.1
_LONGEST_BACKOFF_S: Final = 5.0

log = structlog.stdlib.get_logger("gateway")


class NotRestarted(Exception):
    """Not all workers were replaced; the text is one line that says why. The old ones still
    serve."""


@define(eq=False)
class GatewayHost:
    """All gateway workers of a node."""

    listen: str
    """``host:port``; port 0 means any free one."""
    workers: int
    config: WorkerConfig
    deliver: Callable[[FromWorker], None]
    """Is called with every frame, in the order in which each worker sent them. It must not block,
    and may call the methods of this object."""
    internal: socket.socket | None = None
    """The bound socket for other nodes' gateways, which this object closes. None: it accepts no
    queries from them."""
    rqlite: socket.socket | None = None
    """The bound socket for clients of rqlite, which this object closes. None: it serves none."""
    tls: PublicTls | None = None
    """The certificate for clients; None means plain HTTP."""
    longest_s: float = 60.0
    """How long a request in flight may still take when its worker is replaced."""
    stderr: int | None = None
    """A descriptor to which workers write their log; None means our standard error."""
    served: Callable[[Served], None] = lambda _: None
    """Is called with what each worker has counted."""
    url: str = field(default="", init=False)
    """Where it serves, as soon as it does."""
    rqlite_url: str = field(default="", init=False)
    """Where it serves clients of rqlite, if it does."""
    folds: Folds = field(init=False)
    _running: dict[int, WorkerProcess] = field(factory=dict[int, WorkerProcess], init=False)
    _started: int = field(default=0, init=False)
    _places: list[Place] = field(factory=list[Place], init=False)
    _nursery: trio.Nursery | None = field(default=None, init=False)
    _restart: Restart | None = field(default=None, init=False)
    _listener: socket.socket | None = field(default=None, init=False)
    _stopping: trio.Event = field(factory=trio.Event, init=False)
    _idle: trio.Event = field(factory=trio.Event, init=False)

    def __attrs_post_init__(self) -> None:
        self.folds = Folds(lambda frame: self.tell(None, frame))

    async def run(
        self, task_status: trio.TaskStatus[tuple[str, int]] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Bind the socket, report (host, port), and keep the workers running until
        :meth:`stop_accepting` or cancellation. When this returns, no worker is left. Raises
        :class:`GatewayFailed` when the address cannot be bound."""
        try:
            listener = await bound(self.listen, "gateway.listen")
        except BaseException:
            self._close()
            raise
        try:
            async with trio.open_nursery() as watching:
                if self.tls is not None:
                    self._show(self.tls.pair)
                    watching.start_soon(self.tls.watch, self._show)
                self._listener = listener
                async with trio.open_nursery() as self._nursery:
                    for _ in range(self.workers):
                        self._keep_another()
                    host, port = listener.getsockname()[:2]
                    self.url = self._url(listener)
                    self.rqlite_url = "" if self.rqlite is None else self._url(self.rqlite)
                    task_status.started((host, port))
                watching.cancel_scope.cancel()
        finally:
            self._nursery = None
            listener.close()
            self._close()
            self._idle.set()

    def _url(self, listener: socket.socket) -> str:
        return f"{'http' if self.tls is None else 'https'}://{Address(*listener.getsockname()[:2])}"

    def _close(self) -> None:
        for each in (self.internal, self.rqlite):
            if each is not None:
                each.close()

    async def restart(self) -> int:
        """Replace each worker by a new one, one after another. Returns their number when all new
        ones serve. Meanwhile the old ones finish their requests. A call during a restart waits for
        that restart. Raises :class:`NotRestarted`."""
        if self._nursery is None or self._stopping.is_set():
            raise NotRestarted("the gateway is stopping")
        if self._restart is None:
            self._restart = Restart()
            self._nursery.start_soon(
                self._replace_all, self._restart
            )  # in a task of its own, since the caller may give up waiting
        restart = self._restart
        await restart.ended.wait()
        if restart.because:
            raise NotRestarted(restart.because)
        return self.workers

    async def _replace_all(self, restart: Restart) -> None:
        try:
            for place in list(self._places):
                successor = self._keep_another()
                with trio.move_on_after(STARTUP_S):
                    await successor.settled.wait()
                if successor.worker is None or not successor.worker.joined:
                    self._places.remove(successor)
                    successor.scope.cancel()
                    if not self._stopping.is_set():
                        restart.because = (
                            "a new worker did not come to serve, see the log; those before "
                            "it serve on"
                        )
                    return
                self._leave(place)
            restart.because = ""
            log.info("gateway workers restarted", workers=self.workers)
        finally:
            self._restart = None
            restart.ended.set()

    def _leave(self, place: Place) -> None:
        """End the worker in this place: its successor serves."""
        self._places.remove(place)
        place.left.set()
        worker = place.worker
        if worker is None:  # it has ended, and the next one is not started yet
            place.scope.cancel()
        elif worker.joined:
            worker.send(pack(Leave(self.longest_s, IDLE_S)))
        else:
            worker.process.terminate()

    async def stop_accepting(self) -> None:
        """Stop all workers, and return when they are reaped. Each gets SIGTERM, and then accepts no
        more connections. Requests in flight may end within the drain, so the node should still
        answer the workers' questions. After that comes SIGKILL.

        First the system is told to refuse connections. Otherwise it would still accept them, and
        reset them at the end, so their clients would not know what became of a write (F302)."""
        self._stopping.set()
        for listener in self._sockets().values():
            with suppress(OSError):  # it is closed already, or this system cannot do it
                listener.shutdown(socket.SHUT_RD)
        for worker in self._running.values():
            worker.process.terminate()
        await self._idle.wait()

    def tell(self, worker: int | None, frame: ToWorker) -> list[int]:
        """Send a frame to one worker, or to all (None). Only those that have joined get it. When
        the worker has gone, nothing is sent. Returns the numbers of those that get it."""
        data = pack(frame)
        told = [
            one for one in self._running.values() if one.joined and worker in (None, one.number)
        ]
        for one in told:
            if isinstance(frame, SealedCopy):
                one.expect_closed(frame)
            one.send(data)
        return [one.number for one in told]

    def take_writes(self, taken: bool) -> None:
        """Whether this node accepts writes from now on."""
        self._tell_for_good(Writes(taken), writes=taken)

    def limit(self, full: Full) -> None:
        """These databases and applications hold as much as they may, and no others."""
        self._tell_for_good(full, full=full)

    def allow(self, limits: AppLimits) -> None:
        """These applications have limits of their own, and no others."""
        self._tell_for_good(limits, limits=limits)

    def close(self, names: tuple[str, ...]) -> None:
        """These databases are being recovered, and no others."""
        self._tell_for_good(Closed(names), closed=names)

    def _show(self, pair: Pair) -> None:
        """Use this certificate for clients from now on."""
        self._tell_for_good(
            Renewed(pair.certificate, pair.key), certificate=pair.certificate, key=pair.key
        )

    def _tell_for_good(self, frame: ToWorker, **changes: Any) -> None:
        """Send this to every worker that runs or starts, and put it into the settings for later
        ones."""
        self.config = attrs.evolve(self.config, **changes)
        data = pack(frame)
        for worker in self._running.values():
            worker.send(data)

    def _keep_another(self) -> Place:
        assert self._nursery is not None
        place = Place()
        self._places.append(place)
        self._nursery.start_soon(self._keep_one, place)
        return place

    async def _keep_one(self, place: Place) -> None:
        backoff = _FIRST_BACKOFF_S
        with place.scope:
            while not self._stopping.is_set() and not place.left.is_set():
                began = trio.current_time()
                code = await self._one(place)
                if self._stopping.is_set() or place.left.is_set():
                    return
                lasted = trio.current_time() - began
                backoff = (
                    _FIRST_BACKOFF_S
                    if lasted > _LONGEST_BACKOFF_S
                    else min(2 * backoff, _LONGEST_BACKOFF_S)
                )
                log.warning(
                    "gateway worker ended",
                    exit_code=code,
                    lasted_s=round(lasted, 3),
                    next_in_s=backoff,
                )
                with trio.move_on_after(backoff):
                    await self._stopping.wait()

    async def _one(self, place: Place) -> int | None:
        """Run one worker until it is reaped. Returns its exit code."""
        self._started += 1
        worker = place.worker = await start(self._started, self._sockets(), self.stderr)
        self._running[worker.number] = worker
        worker.send(pack(attrs.evolve(self.config, worker=worker.number)))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(worker.write)
                nursery.start_soon(worker.read, partial(self._hear, worker, place))
                nursery.start_soon(worker.lease, self.config.lease_s)
                if self._stopping.is_set():  # it started while the stop began
                    worker.process.terminate()
                nursery.start_soon(worker.kill_when_late, self._stopping, self.config.drain_s)
                nursery.start_soon(worker.kill_when_late, place.left, self.longest_s)
                await worker.process.wait()
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await reap(worker.process, self.config.drain_s + KILL_MARGIN_S)
                await worker.stream.aclose()
            del self._running[worker.number]
            place.worker = None
            place.settled.set()
            self.folds.left(worker.number)
            if worker.joined:
                self.deliver(WorkerLeft(worker.number))
        return worker.process.returncode

    def _sockets(self) -> dict[str, socket.socket]:
        """The sockets, under the names of the worker's options."""
        given = {"listen": self._listener, "internal": self.internal, "rqlite": self.rqlite}
        return {name: each for name, each in given.items() if each is not None}

    def _hear(self, worker: WorkerProcess, place: Place, frame: Any) -> None:
        if isinstance(frame, WorkerLeft) or not isinstance(frame, FromWorker | ToHost):
            raise ChannelBroken(f"a {type(frame).__name__} goes the other way")
        if frame.worker != worker.number:
            raise ChannelBroken("it speaks for another worker")
        worker.heard = trio.current_time()
        if isinstance(frame, Alive):
            return
        if isinstance(frame, Unpinned):
            self.folds.hear(frame)
            return
        if isinstance(frame, Served):
            self.served(frame)
            return
        if isinstance(frame, SealedAck):
            worker.note_closed(frame)
        if isinstance(frame, WorkerJoined):
            worker.joined = True
            place.settled.set()
            log.debug("gateway worker serves", worker=worker.number, pid=worker.process.pid)
        self.deliver(frame)
