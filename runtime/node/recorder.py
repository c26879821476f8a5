"""The flight recorder, which keeps every step of the engine in a bounded ring of files.

With them the simulator replays whatever happened, byte for byte (``python -m sim replay``).
Recording never stops the node, neither on a slow disk nor on a full one. The files hold no secret,
since no input or effect does. The ring never grows beyond its bound.

The driver makes the bytes of each step and queues them (:meth:`Recorder.record`). A task writes the
queue once a second, in a thread. The rest is written when the node ends, also after a failure of
the engine. A killed node loses its last second; a power cut loses what the system had not written
yet, since nothing waits for an fsync. If steps had to be left out, the next segment says that it
follows none.

A large state is encoded by a child process (:mod:`runtime.node.checkpoints`). Until that is done,
steps wait in memory, since each frame is chained to the checkpoint before it. If the checkpoint is
cancelled, they go to the end of the previous segment."""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from importlib import metadata
from pathlib import Path
from typing import Final

import structlog
import trio
from attrs import Factory, define

from protocol import recording
from protocol.effects import Effects
from protocol.inputs import Input
from protocol.node import Node
from runtime.common.machine import threads, timeouts
from runtime.common.machine.clock import wall_ns
from runtime.node.checkpoints import ForkedCheckpoint
from runtime.node.driver import monotonic

DIRECTORY: Final = "recorder"
"""The name of the recorder's folder in the data directory."""
FLUSH_EVERY: Final = 1.0
"""Seconds between two writes, which is what a killed node may lose."""
LAST_FLUSH: Final = 2.0
"""Seconds that a node's end waits for a disk that hangs."""
WAITING: Final = 32 << 20
"""Bytes that may wait for a disk that hangs. Beyond them steps are left out."""
SEGMENTS: Final = 8
"""The size of the ring, as a multiple of ``recorder.segment_bytes``."""
FILES: Final = 1_000
"""The most segments that are kept, however small they are: each restart of a node makes a new
one."""
PAUSE: Final = 60_000_000
"""Microseconds after a failure until recording is tried again."""
INLINE: Final = 200
"""A state with at most so many records, names and keys is encoded in the control loop. That takes
about as long as a fork."""
SLICE: Final = 1 << 20
"""Bytes of waiting steps that are framed in one turn of the loop."""

log = structlog.stdlib.get_logger("recorder")


class Ring:
    """The files ``NNNNNN.rec``. The oldest are deleted, so that all together never exceed ``most``
    bytes. The given bytes are written in order, whichever thread writes them."""

    def __init__(self, directory: Path, most: int) -> None:
        self._directory = directory
        self._most = most
        self._sizes: dict[int, int] = {}
        self._number = 0
        self._descriptor = -1
        self._given: deque[tuple[int, bytes]] = deque()
        self._draining = threading.Lock()
        self.written = 0
        self.failure: OSError | None = None
        """The error of a thread that could not write. Nothing is written until :meth:`forgive`."""

    def prepare(self) -> int:
        """Inspect the files of earlier processes, without changing any. Returns the newest number,
        or 0."""
        found = [
            (int(path.stem), path.stat().st_size)
            for path in self._directory.glob("*.rec")
            if path.stem.isdigit()
        ]
        self._sizes = dict(sorted(found))
        return max(self._sizes, default=0)

    def path(self, number: int) -> Path:
        return self._directory / f"{number:06d}.rec"

    def give(self, number: int, data: bytes) -> None:
        """Add bytes to the end of a segment. The first ones create it."""
        self._given.append((number, data))

    def drain(self) -> None:
        """Write everything that was given. Raises nothing: see :attr:`failure`."""
        with self._draining:
            try:
                while self._given and self.failure is None:
                    number, data = self._given.popleft()
                    self._write(number, data)
                    self.written += len(data)
            except OSError as error:
                self.failure = error
                self.close()

    def forgive(self) -> None:
        """Clear the failure and drop the bytes that could not be written, so that writing resumes
        with the next segment."""
        self._given.clear()
        self.failure = None

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _write(self, number: int, data: bytes) -> None:
        if self._descriptor < 0 or self._number != number:
            self.close()
            self._directory.mkdir(mode=0o700, exist_ok=True)
            self._make_room(len(data), FILES - 1)
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC
            self._descriptor = os.open(self.path(number), flags, 0o600)
            self._number = number
            self._sizes[number] = 0
        self._make_room(len(data), FILES)
        rest = memoryview(data)
        while rest:
            count = os.write(self._descriptor, rest)
            self._sizes[number] += count
            rest = rest[count:]

    def _make_room(self, size: int, files: int) -> None:
        for number in list(self._sizes):
            if len(self._sizes) <= files and sum(self._sizes.values()) + size <= self._most:
                break
            if self._descriptor < 0 or number != self._number:
                self.path(number).unlink(missing_ok=True)
                del self._sizes[number]


@define
class _NextSegment:
    """A segment whose checkpoint is being encoded, and the payloads of the steps that wait for it.
    ``checkpoint`` is None once it is written, and only these steps are left."""

    header: recording.Header
    checkpoint: ForkedCheckpoint | None
    steps: deque[bytes] = Factory(deque[bytes])
    size: int = 0


class Recorder:
    """Records the steps of ``engine`` in segments, each of which begins with a checkpoint of its
    state. The ring holds at most ``segment_bytes`` × ``segments`` bytes. Only the driver's thread
    may call these methods."""

    def __init__(
        self,
        directory: Path,
        engine: Node,
        *,
        segment_bytes: int,
        segments: int = SEGMENTS,
        clock: Callable[[], int] = monotonic,
    ) -> None:
        self._engine = engine
        self._segment_bytes = segment_bytes
        self._most = segment_bytes * segments
        self._ring = Ring(directory, self._most)
        self._clock = clock
        self._version = _version()
        self._writer: recording.Writer | None = None
        self._next: _NextSegment | None = None
        self._number = 0
        self._size = 0
        self._limit = segment_bytes
        self._queue: list[bytes] = []
        """Bytes of the segment ``_number`` that the ring does not have yet."""
        self._queued = 0
        self._resume_at = 0
        self.steps = 0
        self.left_out = 0
        self.spent = 0
        """The time that the driver has spent on recording, in nanoseconds."""

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Record while this context lasts. It begins before the engine's first step, and writes
        nothing until that step is done."""
        self._number = self._ring.prepare()
        self._begin(follows=0)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._now_and_then)
                yield
                nursery.cancel_scope.cancel()
        finally:
            self._finish_checkpoint()
            self._cancel_checkpoint()
            self._release(WAITING)
            self._give()
            with trio.move_on_after(LAST_FLUSH, shield=True) as scope:
                await threads.run(self._ring.drain, abandon_on_cancel=True)
            if scope.cancelled_caught:
                log.warning(
                    "flight recorder lost its end",
                    because=f"the disk took nothing within {LAST_FLUSH:g} s",
                )
            else:
                self._ring.close()
            if self._ring.failure is not None:
                self._stop(str(self._ring.failure))
            if self.steps:
                step_us = round(self.spent / self.steps / 1e3, 1)
                left_out = self.left_out
                written = self._ring.written
                log.info(
                    "recorded",
                    steps=self.steps,
                    left_out=left_out,
                    bytes=written,
                    us_a_step=step_us,
                )

    def record(self, given: Input, outcome: Effects | Exception) -> None:
        """Record one step of the engine, just after it. Never waits for the disk."""
        began = time.perf_counter_ns()
        if self._ring.failure is not None:
            self._stop(str(self._ring.failure))
        if self._writer is None and self._next is None:
            self.left_out += 1
            if self._clock() >= self._resume_at and not isinstance(outcome, Exception):
                self._begin(follows=0)
            return
        # A large step is compressed at once, so that it takes less room if it has to wait.
        if not self._add(recording.packed(recording.step_as_bytes(given, outcome))):
            self.left_out += 1
            return
        self.steps += 1
        if self._next is None and self._size >= self._limit and not isinstance(outcome, Exception):
            self._begin(follows=self._number)
        self.spent += time.perf_counter_ns() - began

    async def _now_and_then(self) -> None:
        while True:
            self._finish_checkpoint()
            while self._release(SLICE):
                self._give()
                await trio.lowlevel.checkpoint()
            self._give()
            await threads.run(self._ring.drain, abandon_on_cancel=True)
            await timeouts.sleep_until_poll(FLUSH_EVERY)

    def _begin(self, *, follows: int) -> None:
        """Begin a segment with the engine's state as it is now."""
        header = recording.Header(
            recording.SHAPE, self._version, wall_ns() // 1_000, self._clock(), follows
        )
        state = self._engine.state
        if len(state.records) + len(state.names) + len(state.keys) <= INLINE:
            self._open(header, recording.packed(recording.checkpoint(self._engine)))
            return
        try:
            self._next = _NextSegment(header, ForkedCheckpoint(self._engine))
        except OSError as error:
            self._give()
            self._stop(f"no process can be started to encode the state: {error}")

    def _finish_checkpoint(self, *, wait: bool = False) -> None:
        if (segment := self._next) is None or segment.checkpoint is None:
            return
        try:
            state = segment.checkpoint.result(wait=wait)
        except OSError as error:
            segment.checkpoint = None
            self._release(WAITING)
            self._give()
            self._stop(str(error))
            return
        if state is not None:
            segment.checkpoint = None
            self._open(segment.header, state)

    def _cancel_checkpoint(self) -> None:
        if self._next is not None and self._next.checkpoint is not None:
            self._next.checkpoint.cancel()
            self._next.checkpoint = None

    def _release(self, most: int) -> bool:
        """Add about ``most`` bytes of the steps that waited to the current segment, if there is
        one. Returns whether it should be called again."""
        while (segment := self._next) is not None and segment.checkpoint is None:
            if not segment.steps:
                self._next = None
            elif most < 0:
                return True
            else:
                step = segment.steps.popleft()
                segment.size -= len(step)
                most -= len(step)
                if self._writer is None or not self._append(self._writer.frame(step)):
                    self.steps -= 1
                    self.left_out += 1
        return False

    def _open(self, header: recording.Header, state: bytes) -> None:
        self._give()
        # At most half of a segment is its checkpoint, and at most half of the ring is one segment.
        self._limit = min(max(self._segment_bytes, 2 * len(state)), self._most // 2)
        if 2 * len(state) > self._limit:
            self._stop(
                f"the engine's state has {len(state)} bytes: set recorder.segment_bytes to "
                f"{(len(state) >> 20) + 1}MiB"
            )
            return
        self._number += 1
        self._writer = recording.Writer()
        self._size = 0
        self._append(self._writer.begin(header, state))

    def _add(self, step: bytes) -> bool:
        """Queue a step, or hold it back while a checkpoint is being encoded. Returns False if the
        step is left out."""
        if self._next is None:
            return self._writer is not None and self._append(self._writer.frame(step))
        self._next.size += len(step)
        if self._next.size > min(WAITING, self._most // 2):
            self._give()
            self._stop(f"{self._next.size} bytes wait for a checkpoint")
            return False
        self._next.steps.append(step)
        return True

    def _append(self, data: bytes) -> bool:
        """Queue bytes for the current segment. Returns False, and pauses recording, if they are too
        large or too much already waits for the disk."""
        if len(data) > min(self._most // 2, self._most - self._size):
            self._give()
            self._stop(f"one step has {len(data)} bytes")
            return False
        self._queue.append(data)
        self._queued += len(data)
        self._size += len(data)
        if self._queued - self._ring.written > WAITING:
            self._stop(f"{self._queued - self._ring.written} bytes wait for the disk")
        return self._writer is not None

    def _give(self) -> None:
        # Write nothing before the first step, so that a node that does not start leaves no files.
        if self._queue and self.steps:
            self._ring.give(self._number, b"".join(self._queue))
            self._queue.clear()

    def _stop(self, because: str) -> None:
        """Leave out steps for a while, then begin a new segment."""
        log.warning("flight recorder pauses", because=because, seconds=PAUSE // 1_000_000)
        self._cancel_checkpoint()
        if self._next is not None:
            self.steps -= len(self._next.steps)
            self.left_out += len(self._next.steps)
            self._next = None
        self._queued -= sum(len(data) for data in self._queue)
        self._queue.clear()
        if self._ring.failure is not None:
            self._ring.forgive()
            self._queued = self._ring.written
        self._writer = None
        self._resume_at = self._clock() + PAUSE


def _version() -> str:
    try:
        return metadata.version("torpor")
    except metadata.PackageNotFoundError:  # The node runs from a checkout that is not installed.
        return "uninstalled"
