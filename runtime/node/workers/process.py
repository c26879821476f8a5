"""Starts the process of one worker, and makes sure that it ends.

The process inherits its sockets and nothing else.

The node and a worker exchange messages, called *frames*, over a socket, their *channel*. The node
renews the worker's *lease* with a periodic frame, and a worker that gets no frame for a while
rejects requests. A *sealed replica* is the file of a hibernating database, which workers read
directly, and must stop reading before the database wakes.
"""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Callable, Mapping
from typing import Any, Final

import structlog
import trio
from attrs import define, field

from protocol.workers import SealedAck
from runtime.common.channel.frames import ChannelBroken, FrameReader, Lease, SealedReplica, pack
from runtime.common.confinement import unconfined
from runtime.common.machine import timeouts
from runtime.common.machine.loading import same_release
from runtime.common.machine.sockets import PromptStream

QUEUE: Final = 10_000
"""How many frames may be queued for sending to one worker. A worker whose queue overflows is
killed."""
LEASE_PERIOD_S: Final = 1.0
STARTUP_S: Final = 30.0
"""A worker that is still starting is killed if it has sent no frame for this long."""
UNRESPONSIVE_S: Final = 10.0
"""A worker that serves is killed if it has sent no frame for this long, not even the response to a
renewal of its lease."""
REVOKE_S: Final = 5.0
"""A worker is killed if it still reads a sealed replica this long after the node has told it to
stop, because the database cannot wake meanwhile. The timeout is this long because a burst of
requests delays a worker for seconds, and a kill cuts off all its clients. Unless the node lags, it
still expires before the default ``wake_timeout``."""
KILL_MARGIN_S: Final = 1.0
"""The extra time that a worker gets to exit before it is killed, once its time for finishing
requests has run out or its channel has ended."""

log = structlog.stdlib.get_logger("gateway")


@define(eq=False)
class WorkerProcess:
    """The process of one gateway worker, and the channel over which the node exchanges frames with
    it."""

    number: int
    process: trio.Process
    stream: PromptStream
    outgoing: trio.MemorySendChannel[bytes]
    pending: trio.MemoryReceiveChannel[bytes]
    last_seen: float
    """When the worker last sent a frame, by :func:`timeouts.now`."""
    joined: bool = False
    """Whether the worker has reported that it serves."""
    closing: dict[str, tuple[int, float]] = field(factory=dict[str, tuple[int, float]])
    """The sealed replicas that this worker was told to stop reading. It maps the incarnation to the
    ``revision`` of that :class:`SealedReplica` frame, and to the time when it was sent. An entry
    is removed when the worker reports that no read is in flight."""

    def send(self, data: bytes) -> None:
        """Queue a packed frame. A worker that does not read its channel is killed."""
        try:
            self.outgoing.send_nowait(data)
        except trio.WouldBlock:
            self.kill("it does not read its channel")
        except trio.BrokenResourceError:
            pass  # The worker is about to exit, and the host then delivers WorkerLeft.

    def kill(self, because: str) -> None:
        log.warning("gateway worker killed", worker=self.number, because=because)
        self.process.kill()

    def expect_closed(self, replica: SealedReplica) -> None:
        """If the frame tells the worker to stop reading a sealed replica, start the timeout
        (:data:`REVOKE_S`) within which the worker must confirm that with a :class:`SealedAck`."""
        if replica.incarnation and not replica.open:
            self.closing[replica.incarnation] = (replica.revision, timeouts.now())

    def note_closed(self, ack: SealedAck) -> None:
        revision, _ = self.closing.get(ack.incarnation, (ack.revision + 1, 0.0))
        if not ack.in_flight and revision <= ack.revision:
            del self.closing[ack.incarnation]

    async def write(self) -> None:
        """Write frames to the worker, always all queued ones at once. A loop iteration of a busy
        node takes 0.1 s, so frames that were written one by one would be seconds late."""
        try:
            async for first in self.pending:
                more = self.pending.statistics().current_buffer_used
                rest = [self.pending.receive_nowait() for _ in range(more)]
                await self.stream.send_all(b"".join([first, *rest]))
        except trio.BrokenResourceError, trio.ClosedResourceError:
            self.process.kill()

    async def read(self, on_frame: Callable[[Any], None]) -> None:
        """Pass each frame from the worker to ``on_frame`` until the channel ends. Then kill the
        worker, unless it exits by itself."""
        reader = FrameReader()
        try:
            while data := await self.stream.receive_some():
                for frame in reader.feed(data):
                    on_frame(frame)
            because = "it closed its channel"
        except ChannelBroken as error:
            because = f"its channel is broken: {error}"
        except trio.BrokenResourceError:
            because = "its channel is broken"
        # A worker that ends by itself also closes the channel, a moment before it can be reaped.
        with trio.move_on_after(KILL_MARGIN_S):
            await self.process.wait()
        if self.process.returncode is None:
            self.kill(because)

    async def lease(self, lease_s: float, frame: Callable[[], Lease]) -> None:
        """Renew the worker's lease periodically, until cancelled. Kill the worker if it is
        unresponsive, or does not stop reading a sealed replica in time. Time during which the node
        itself was stalled does not count against the worker."""
        while True:
            self.send(pack(frame()))
            await trio.sleep(min(LEASE_PERIOD_S, lease_s / 4))
            now = timeouts.now()
            idle_s = now - self.last_seen
            if idle_s > (UNRESPONSIVE_S if self.joined else STARTUP_S):
                self.kill(f"unresponsive for {idle_s:.1f} s")
            if any(now - since > REVOKE_S for _, since in self.closing.values()):
                self.kill("it still reads the sealed replica of a database that has to start")

    async def kill_when_late(self, stopping: trio.Event, drain_s: float) -> None:
        """Kill the worker if it still runs ``drain_s`` seconds, and a margin, after ``stopping`` is
        set."""
        await stopping.wait()
        await trio.sleep(drain_s + KILL_MARGIN_S)
        self.process.kill()


@define(eq=False)
class Restart:
    """The state of a rolling restart of all workers, for the callers that wait for its end."""

    ended: trio.Event = field(factory=trio.Event)
    because: str = "the gateway was stopped meanwhile"
    """Why the restart has not replaced all workers. It becomes empty if the restart succeeds."""


@define(eq=False)
class Slot:
    """A position for one worker process, which is started again whenever it exits. A rolling
    restart replaces each slot with a new one."""

    worker: WorkerProcess | None = None
    started: trio.Event = field(factory=trio.Event)
    """Is set once the slot's first worker serves, or has exited without serving."""
    left: trio.Event = field(factory=trio.Event)
    """Is set once a rolling restart has replaced this slot, so that its worker has to stop."""
    scope: trio.CancelScope = field(factory=trio.CancelScope)


async def start(
    number: int, sockets: Mapping[str, socket.socket], stderr: int | None
) -> WorkerProcess:
    """Start the process of a worker.

    The process inherits only its channel, ``sockets`` and ``stderr``, which is the node's own if it
    is None. Each key of ``sockets`` is the command-line option that passes the socket's descriptor.
    The process is in a session of its own, so that Ctrl-C reaches only the node."""
    ours, theirs = socket.socketpair()
    try:
        inherited = {"channel": theirs, **sockets}
        fds = [sock.fileno() for sock in inherited.values()]
        command = [*unconfined.PYTHON, "-m", "runtime.gateway.worker"]
        for name, fd in zip(inherited, fds, strict=True):
            command += [f"--{name}", str(fd)]
        process = await trio.lowlevel.open_process(
            command,
            stdin=subprocess.DEVNULL,
            stderr=stderr,
            pass_fds=fds,
            start_new_session=True,
            env=same_release(),
        )
    except BaseException:
        ours.close()
        raise
    finally:
        theirs.close()
    ours.setblocking(False)
    outgoing, pending = trio.open_memory_channel[bytes](QUEUE)
    stream = PromptStream(trio.SocketStream(trio.socket.from_stdlib_socket(ours)))
    return WorkerProcess(number, process, stream, outgoing, pending, timeouts.now())


async def reap(process: trio.Process, deadline_s: float) -> None:
    """Send SIGTERM, and SIGKILL after the deadline. Returns when the process has ended and was
    waited for."""
    if process.returncode is None:
        process.terminate()
        with trio.move_on_after(deadline_s):
            await process.wait()
        process.kill()
        await process.wait()
