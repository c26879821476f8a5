"""Supervises the gateway workers of a node: their sockets, processes and channels.

- A worker counts as dead only once it is reaped. Until then it may hold a gate open (P30).
- A worker that does not read its channel is killed. Otherwise every vote to hibernate would wait
  for its acknowledgement, and every start for its readers (P34).
- Worker numbers are not reused within a node's process, so a late frame is never misattributed.
- A restart stops a worker only once its successor serves. Otherwise the old one stays.
- However :meth:`GatewayHost.run` ends, its workers get SIGTERM, then SIGKILL, and are reaped.

The host stores no gates. After WorkerJoined, the engine sends the open ones to the new worker.

A *frame* is a message on the *channel* between the node and one worker. A worker's *lease* is a
periodic frame, without which it soon rejects requests.
"""

from __future__ import annotations

import itertools
import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs
import structlog
import trio
from attrs import define, field

from protocol.workers import SealedAck, WorkerJoined, WorkerLeft
from runtime.common.channel.frames import (
    PROBE,
    SNAPSHOT_WAIT_S,
    Abandoned,
    Alive,
    Audited,
    AwaitStopped,
    Drain,
    Echo,
    FromWorker,
    Hold,
    Issuers,
    IssuerWanted,
    Lease,
    Leave,
    MigrationSets,
    NewCertificate,
    Operate,
    SealedReplica,
    Served,
    SetsLoaded,
    ShortOfDisk,
    SnapshotPending,
    Submit,
    Submitted,
    Time,
    TokenKeys,
    ToWorker,
    Unpinned,
    Writes,
    check_sender,
    pack,
)
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.confinement import trial
from runtime.common.machine import threads, timeouts
from runtime.common.machine.clock import Estimate
from runtime.common.machine.quota import AppLimits, Full
from runtime.common.requests.problems import ApiError
from runtime.common.settings.load import Address
from runtime.common.settings.tls_pair import Pair
from runtime.common.sql.sets import SYSTEM_APP
from runtime.common.trust.credentials import TokenKey
from runtime.common.trust.key_ring import new_key
from runtime.node.network.cluster_ca import IssuedTls
from runtime.node.workers.bind import GatewayFailed, bound
from runtime.node.workers.process import (
    KILL_MARGIN_S,
    STARTUP_S,
    Restart,
    Slot,
    WorkerProcess,
    reap,
    start,
)
from runtime.node.workers.public_tls import PublicTls
from torpor.backoff import Backoff


@define(eq=False)
class _PendingSnapshot:
    awaited: set[int]
    """The numbers of the workers that have not responded to the frame yet."""
    unpinned: trio.Event = field(factory=trio.Event)

    def answered(self, worker: int) -> None:
        self.awaited.discard(worker)
        if not self.awaited:
            self.unpinned.set()


@define(eq=False)
class PendingSnapshots:
    """Sends a frame to all workers, and waits until each has responded with :class:`Unpinned`.

    This delays a Raft snapshot while sessions read an older state of the database, which the
    snapshot's checkpoint would overwrite. :class:`Hold`, :class:`Drain` and :class:`AwaitStopped`
    are awaited in the same way."""

    send: Callable[[SnapshotPending | Hold | Drain | AwaitStopped], Iterable[int]]
    """Sends a frame to all workers that serve, and returns their numbers."""
    _last_number: int = 0
    _running: dict[int, _PendingSnapshot] = field(factory=dict[int, _PendingSnapshot], init=False)

    async def unpinned(self, file: str) -> bool:
        """Wait until each worker has reported that none of its sessions reads an old state of the
        database at ``file``. Returns False if that takes more than :data:`SNAPSHOT_WAIT_S`
        seconds."""
        return await self.confirmed(lambda number: SnapshotPending(number, file), SNAPSHOT_WAIT_S)

    async def confirmed(
        self, frame: Callable[[int], SnapshotPending | Hold | Drain | AwaitStopped], within: float
    ) -> bool:
        """Send a frame to all workers, and return whether each has responded or exited within
        ``within`` seconds. ``frame`` builds the frame from the number that its responses will
        carry."""
        self._last_number += 1
        number = self._last_number
        snapshot = self._running[number] = _PendingSnapshot(set(self.send(frame(number))))
        try:
            if snapshot.awaited:
                with trio.move_on_after(within):
                    await snapshot.unpinned.wait()
            return not snapshot.awaited
        finally:
            del self._running[number]

    def on_frame(self, frame: Unpinned) -> None:
        if frame.number in self._running:
            self._running[frame.number].answered(frame.worker)

    def left(self, worker: int) -> None:
        """Stop waiting for a worker that has ended."""
        for snapshot in self._running.values():
            snapshot.answered(worker)


IDLE_S: Final = 5.0
"""How long a worker that is being replaced keeps its idle connections."""
_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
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
    deliver: Callable[[FromWorker | WorkerLeft], None]
    """Is called with every frame, in the order in which each worker sent them. It must not block,
    and may call the methods of this object."""
    internal: socket.socket | None = None
    """The listening socket for queries that the gateways of other nodes forward, or None if this
    gateway accepts none. This object closes the socket."""
    tls: PublicTls | IssuedTls | None = None
    """The certificate for clients; None means plain HTTP."""
    longest_s: float = 60.0
    """How long a request in flight may still take when its worker is replaced."""
    stderr: int | None = None
    """A descriptor to which workers write their log; None means our standard error."""
    served: Callable[[Served], None] = lambda _: None
    """Is called with each worker's reports of the requests that it has served."""
    lease: Callable[[], Lease] = Lease
    """Returns the frame that renews a worker's lease, which tells the worker that its node is alive
    and that it may go on serving."""
    managed: Callable[[Operate | Abandoned | Audited], None] = lambda _: None
    """Is called with the frames for the management API: a request, the notice that its client has
    abandoned it, or an entry for the audit log."""
    bind: Callable[[str, str], Awaitable[socket.socket]] = bound
    """The function that opens the listening socket for clients. Tests replace it."""
    start_worker: Callable[..., Awaitable[WorkerProcess]] = start
    """The function that starts a worker's process, by default
    :func:`runtime.node.workers.process.start`. Tests replace it."""
    url: str = field(default="", init=False)
    """The URL for clients. It is empty until the socket is bound."""
    issuer_keys_wanted: dict[int, trio.Event] = field(factory=dict[int, trio.Event], init=False)
    """For each issuer's index, an event that :class:`IssuerWanted` sets. Whoever reads the keys
    replaces it."""
    snapshots: PendingSnapshots = field(init=False)
    _running: dict[int, WorkerProcess] = field(factory=dict[int, WorkerProcess], init=False)
    _sets: dict[str, bytes] = field(factory=dict[str, bytes], init=False)
    """The latest packed :class:`MigrationSets` frame of each application, which is sent to workers
    that start later. The :class:`SetsLoaded` frame is stored under the empty string."""
    _submitted: dict[tuple[int, int], trio.MemorySendChannel[Submitted]] = field(
        factory=dict[tuple[int, int], trio.MemorySendChannel[Submitted]], init=False
    )
    """The channels for the responses to submitted requests, by worker number and request number."""
    _numbers: Iterator[int] = field(factory=itertools.count, init=False)
    _last_worker_number: int = field(default=0, init=False)
    _local_key: str = field(init=False, repr=False)
    _slots: list[Slot] = field(factory=list[Slot], init=False)
    _nursery: trio.Nursery | None = field(default=None, init=False)
    _restart: Restart | None = field(default=None, init=False)
    _listener: socket.socket | None = field(default=None, init=False)
    _stopping: trio.Event = field(factory=trio.Event, init=False)
    _all_reaped: trio.Event = field(factory=trio.Event, init=False)

    def __attrs_post_init__(self) -> None:
        self.snapshots = PendingSnapshots(lambda frame: self.send(None, frame))
        self._local_key, digest = new_key()
        self.config = attrs.evolve(self.config, local_key=digest)

    def local_access(self) -> dict[str, str]:
        """Return what a command on this machine needs to reach the gateway: its ``url``, the
        ``certificate`` that it presents (PEM, or empty), and an operator's ``key``. That key is
        stored nowhere, and only this gateway accepts it, until the node ends."""
        url = self.url.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:")
        # Return only the certificate, because its file may hold the private key too.
        certificate = _CERTIFICATE.search(self.config.certificate)
        return {
            "url": url,
            "certificate": certificate[0].decode() if certificate else "",
            "key": self._local_key,
        }

    async def run(
        self, task_status: trio.TaskStatus[tuple[str, int]] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Bind the socket, report (host, port), and keep the workers running until
        :meth:`stop_accepting` or cancellation. When this returns, no worker is left. Raises
        :class:`GatewayFailed` when the address cannot be bound."""
        try:
            listener = await self.bind(self.listen, "gateway.listen")
        except BaseException:
            self._close()
            raise
        try:
            async with trio.open_nursery() as monitoring:
                if self.tls is not None:
                    self._use_certificate(self.tls.pair)
                    monitoring.start_soon(self.tls.monitor, self._use_certificate)
                self._listener = listener
                async with trio.open_nursery() as self._nursery:
                    for _ in range(self.workers):
                        self._add_slot()
                    host, port = listener.getsockname()[:2]
                    scheme = "http" if self.tls is None else "https"
                    self.url = f"{scheme}://{Address(host, port)}"
                    task_status.started((host, port))
                monitoring.cancel_scope.cancel()
        finally:
            self._nursery = None
            listener.close()
            self._close()
            self._all_reaped.set()

    async def check(self) -> None:
        """Wait until the first workers serve, and one of them has run a statement in a sandbox.
        Otherwise raise :class:`GatewayFailed`, because starting them again would not help."""
        for slot in [*self._slots]:
            await slot.started.wait()
            if slot.worker is None or not slot.worker.joined:
                raise GatewayFailed(
                    "the gateway's worker ended before it served: its error is in the node's log"
                )
        try:
            await self.submit(SYSTEM_APP, PROBE, b"", STARTUP_S)
        except ApiError as problem:
            if rejection := await threads.run(trial.rejection):
                raise GatewayFailed(
                    f"this machine rejects the confinement of SQL ({rejection}), as an emulator "
                    "may. For development only, `torpor up --unconfined` runs without it"
                ) from None
            raise GatewayFailed(
                f"the gateway cannot run SQL ({problem.detail}): see the node's log"
            ) from None

    def _close(self) -> None:
        if self.internal is not None:
            self.internal.close()

    async def restart(self) -> int:
        """Replace the workers with new ones, one after another. Returns the number of workers once
        all new ones serve. Meanwhile the old ones finish their requests. A call during a restart
        waits for that restart. Raises :class:`NotRestarted`."""
        if self._nursery is None or self._stopping.is_set():
            raise NotRestarted("the gateway is stopping")
        if self._restart is None:
            self._restart = Restart()
            # The restart has a task of its own, so that it goes on if the caller is cancelled.
            self._nursery.start_soon(self._replace_all, self._restart)
        restart = self._restart
        await restart.ended.wait()
        if restart.because:
            raise NotRestarted(restart.because)
        return self.workers

    async def _replace_all(self, restart: Restart) -> None:
        try:
            for slot in list(self._slots):
                successor = self._add_slot()
                with trio.move_on_after(STARTUP_S):
                    await successor.started.wait()
                if successor.worker is None or not successor.worker.joined:
                    self._slots.remove(successor)
                    successor.scope.cancel()
                    if not self._stopping.is_set():
                        restart.because = (
                            "a new worker did not start, see the log; the old ones keep serving"
                        )
                    return
                self._leave(slot)
            restart.because = ""
            log.info("gateway workers restarted", workers=self.workers)
        finally:
            self._restart = None
            restart.ended.set()

    def _leave(self, slot: Slot) -> None:
        """Stop the worker in this slot, whose successor now serves."""
        self._slots.remove(slot)
        slot.left.set()
        worker = slot.worker
        if worker is None:  # The slot's worker has exited, and was not started again yet.
            slot.scope.cancel()
        elif worker.joined:
            worker.send(pack(Leave(self.longest_s, IDLE_S)))
        else:
            worker.process.terminate()

    async def drain(self, within: float) -> None:
        """Wait for at most ``within`` seconds until the work that clients have begun is done.

        The ports stay open meanwhile, because a load balancer may take a closed port for a dead
        machine, and cut off the requests in flight."""
        await self.snapshots.confirmed(Drain, within)

    async def stop_accepting(self) -> None:
        """Stop all workers, and return when they are reaped. After SIGTERM a worker has
        ``config.drain_s`` seconds to finish its requests, so the node should keep responding to its
        frames. After that it is killed.

        The sockets are shut down first. Otherwise the kernel would still accept connections and
        reset them later, and their clients would not know the outcome of a write.
        """
        self._stopping.set()
        for listener in self._sockets().values():
            with suppress(OSError):  # The socket is closed already, or cannot be shut down.
                listener.shutdown(socket.SHUT_RD)
        for worker in self._running.values():
            worker.process.terminate()
        await self._all_reaped.wait()

    def send(self, worker: int | None, frame: ToWorker) -> list[int]:
        """Send a frame to one worker, or to all (None). Returns the numbers of those that get it,
        which are only the ones that have joined and still run."""
        data = pack(frame)
        receivers = [
            process
            for process in self._running.values()
            if process.joined and worker in (None, process.number)
        ]
        for receiver in receivers:
            if isinstance(frame, SealedReplica):
                receiver.expect_closed(frame)
            receiver.send(data)
        return [receiver.number for receiver in receivers]

    def set_time(self, estimate: Estimate) -> None:
        """Give the workers the node's estimate of the cluster's time."""
        self._reconfigure(Time(estimate), time=estimate)

    def take_writes(self, taken: bool) -> None:
        """Notify the workers whether this node accepts writes from now on."""
        self._reconfigure(Writes(taken), writes=taken)

    def restrict(self, short: ShortOfDisk) -> None:
        """Send the workers the complete list of databases that are short of disk space, and so
        accept only writes that delete."""
        self._reconfigure(short, short_of_disk=short.incarnations)

    def limit(self, full: Full) -> None:
        """Send the workers the complete list of databases and applications that have reached their
        storage limit."""
        self._reconfigure(full, full=full)

    def allow(self, limits: AppLimits) -> None:
        """Send the workers the complete list of applications that have limits of their own."""
        self._reconfigure(limits, limits=limits)

    def use_token_keys(self, keys: tuple[TokenKey, ...]) -> None:
        self._reconfigure(TokenKeys(keys), token_keys=keys)

    def use_issuers(self, frame: Issuers) -> None:
        self._reconfigure(frame, issuers=frame.issuers)

    async def hold(self, incarnation: str, run: int, seconds: float, within: float) -> bool:
        """Make the workers hold back new queries to the rqlited process number ``run`` of a
        database, which is about to be restarted, for at most ``seconds``. A value of 0 ends the
        hold. Returns whether the queries in flight have ended within ``within`` seconds."""
        return await self.snapshots.confirmed(
            lambda number: Hold(number, incarnation, run, seconds), within
        )

    def publish(self, frame: MigrationSets | SetsLoaded) -> None:
        """Send the frame to every worker that is running or starting, and keep it for later
        workers."""
        data = self._sets[frame.app if isinstance(frame, MigrationSets) else ""] = pack(frame)
        for worker in self._running.values():
            worker.send(data)

    async def submit(self, app: str, endpoint: str, body: bytes, timeout_s: float) -> bytes:
        """Have a worker answer a request of the node itself; see :class:`Submit`. Returns the body
        of the response. Raises :class:`ApiError`, after which a write may have happened."""
        frame = Submit(next(self._numbers), app, endpoint, body, timeout_s)
        workers = [slot.worker for slot in self._slots if slot.worker and slot.worker.joined]
        if not workers:
            raise ApiError(
                "unavailable", "no gateway worker serves on this node: retry, or see the node's log"
            )
        return await self._submit(workers[frame.number % len(workers)], frame)

    async def flush(self) -> None:
        """Wait until each worker has applied the frames that were sent to it, or has ended."""
        for worker in [process for process in self._running.values() if process.joined]:
            with suppress(ApiError):
                await self._submit(worker, Submit(next(self._numbers), "", "", b"", 0.0))

    async def _submit(self, worker: WorkerProcess, frame: Submit) -> bytes:
        key = worker.number, frame.number
        self._submitted[key], response = trio.open_memory_channel[Submitted](1)
        try:
            if worker.number not in self._running:
                raise trio.EndOfChannel
            worker.send(pack(frame))
            submitted = await response.receive()
        except trio.EndOfChannel:
            raise ApiError(
                "unavailable", "a gateway worker ended during the request: see the node's log"
            ) from None
        finally:
            del self._submitted[key]
        if submitted.type:
            raise ApiError(submitted.type, submitted.detail, limit=submitted.limit)
        return submitted.body

    def _use_certificate(self, pair: Pair) -> None:
        """Use this certificate for clients from now on."""
        self._reconfigure(
            NewCertificate(pair.certificate, pair.key), certificate=pair.certificate, key=pair.key
        )

    def _reconfigure(self, frame: ToWorker, **changes: Any) -> None:
        """Send the frame to every worker that is running or starting, and apply ``changes`` to the
        configuration that later workers get."""
        self.config = attrs.evolve(self.config, **changes)
        data = pack(frame)
        for worker in self._running.values():
            worker.send(data)

    def _add_slot(self) -> Slot:
        assert self._nursery is not None
        slot = Slot()
        self._slots.append(slot)
        self._nursery.start_soon(self._supervise, slot)
        return slot

    async def _supervise(self, slot: Slot) -> None:
        backoff = Backoff(_FIRST_BACKOFF_S, _LONGEST_BACKOFF_S)
        with slot.scope:
            while not self._stopping.is_set() and not slot.left.is_set():
                began = trio.current_time()
                code = await self._run_worker(slot)
                if self._stopping.is_set() or slot.left.is_set():
                    return
                lasted = trio.current_time() - began
                if lasted > _LONGEST_BACKOFF_S:
                    backoff.reset()
                pause = backoff.next()
                log.warning(
                    "gateway worker ended",
                    exit_code=code,
                    lasted_s=round(lasted, 3),
                    next_in_s=pause,
                )
                with trio.move_on_after(pause):
                    await self._stopping.wait()

    async def _run_worker(self, slot: Slot) -> int | None:
        """Run one worker until it is reaped. Returns its exit code."""
        self._last_worker_number += 1
        worker = await self.start_worker(self._last_worker_number, self._sockets(), self.stderr)
        slot.worker = worker
        self._running[worker.number] = worker
        worker.send(pack(attrs.evolve(self.config, worker=worker.number)))
        worker.send(b"".join(self._sets[app] for app in sorted(self._sets, reverse=True)))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(worker.write)
                nursery.start_soon(worker.read, partial(self._on_frame, worker, slot))
                nursery.start_soon(worker.lease, self.config.lease_s, self.lease)
                if self._stopping.is_set():  # The stop began while this worker was starting.
                    worker.process.terminate()
                nursery.start_soon(worker.kill_when_late, self._stopping, self.config.drain_s)
                nursery.start_soon(worker.kill_when_late, slot.left, self.longest_s)
                await worker.process.wait()
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await reap(worker.process, self.config.drain_s + KILL_MARGIN_S)
                await worker.stream.aclose()
            del self._running[worker.number]
            slot.worker = None
            slot.started.set()
            self.snapshots.left(worker.number)
            for (number, _), response in self._submitted.items():
                if number == worker.number:
                    response.close()
            if worker.joined:
                self.deliver(WorkerLeft(0, worker.number))
        return worker.process.returncode

    def _sockets(self) -> dict[str, socket.socket]:
        """Return the listening sockets that a worker inherits, keyed by the command-line option
        that passes each one."""
        sockets = {"listen": self._listener, "internal": self.internal}
        return {name: sock for name, sock in sockets.items() if sock is not None}

    def _on_frame(self, worker: WorkerProcess, slot: Slot, frame: Any) -> None:
        check_sender(frame, worker.number)
        worker.last_seen = timeouts.now()
        if isinstance(frame, Alive):
            return
        if isinstance(frame, Echo):
            worker.send(pack(frame))
            return
        if isinstance(frame, IssuerWanted):
            if frame.index in self.issuer_keys_wanted:
                self.issuer_keys_wanted[frame.index].set()
            return
        if isinstance(frame, Unpinned):
            self.snapshots.on_frame(frame)
            return
        if isinstance(frame, Operate | Abandoned | Audited):
            self.managed(frame)
            return
        if isinstance(frame, Submitted):
            if response := self._submitted.get((frame.worker, frame.number)):
                response.send_nowait(frame)
            return
        if isinstance(frame, Served):
            self.served(frame)
            return
        if isinstance(frame, SealedAck):
            worker.note_closed(frame)
        if isinstance(frame, WorkerJoined):
            worker.joined = True
            slot.started.set()
            log.debug("gateway worker serves", worker=worker.number, pid=worker.process.pid)
        self.deliver(frame)
