"""The flight recorder, which keeps every step of the engine in a bounded ring of files.

With them the simulator replays whatever happened, byte for byte (``python -m sim replay``).
Recording never stops the node, neither on a slow disk nor on a full one. The files hold no secret,
since no input or effect does. The ring never grows beyond its bound.

The driver encodes each step and queues the bytes (:meth:`Recorder.record`). A task writes the queue
once a second, in a thread. The rest is written when the node ends, also after a failure of the
engine. A killed node loses its last second; a power cut loses what the system had not written yet,
since nothing waits for an fsync. If steps had to be left out, the header of the next file (a
*segment*) says that it does not continue an earlier one.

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
from runtime.common.machine import lookup, threads, timeouts
from runtime.common.machine.clock import wall_ns
from runtime.node.checkpoints import ForkedCheckpoint
from runtime.node.driver import monotonic

DIRECTORY: Final = "recorder"
"""The name of the recorder's folder in the data directory."""
FLUSH_EVERY: Final = 1.0
"""Seconds between two writes of the recorded steps to the disk. A node that is killed loses the
steps since the last write."""
LAST_FLUSH: Final = 2.0
"""The most seconds for which a stopping node waits for its last recorded steps to be written, in
case the disk hangs."""
WAITING: Final = 32 << 20
"""The most bytes of recorded steps that may wait in memory to be written. If more accumulate, as
when the disk hangs, recording pauses."""
SEGMENTS: Final = 8
"""The limit on the total size of the recorder's files, as a multiple of the setting
``recorder.segment_bytes``."""
FILES: Final = 1_000
"""The maximum number of segment files that are kept, however small they are. It is needed because
each restart of a node begins a new file."""
PAUSE: Final = 60_000_000
"""Microseconds after a failure until recording is tried again."""
INLINE: Final = 200
"""If the engine's state has at most this many records, names and keys, its checkpoint is encoded on
the event loop instead of in a forked child. That takes about as long as a fork."""
SLICE: Final = 1 << 20
"""How many bytes of the steps that have waited for a checkpoint are added to a segment before the
recorder yields to other tasks."""

log = structlog.stdlib.get_logger("recorder")


class Ring:
    """The recorder's segment files, ``NNNNNN.rec``. The oldest are deleted so that their total size
    never exceeds ``max_bytes``. Queued bytes are written in order, whichever thread writes them."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._directory = directory
        self._max_bytes = max_bytes
        self._sizes: dict[int, int] = {}
        self._number = 0
        self._descriptor = -1
        self._unwritten: deque[tuple[int, bytes]] = deque()
        self._draining = threading.Lock()
        self.written = 0
        self.failure: OSError | None = None
        """The error of the last write, if it failed. Nothing more is written until
        :meth:`clear_failure` is called."""

    def prepare(self) -> int:
        """Read the sizes of the segment files that earlier processes have left, without changing
        them. Returns the highest segment number, or 0 if there is no file."""
        sizes = [
            (int(path.stem), path.stat().st_size)
            for path in lookup.matching(self._directory, "*.rec")
            if path.stem.isdigit()
        ]
        self._sizes = dict(sorted(sizes))
        return max(self._sizes, default=0)

    def path(self, number: int) -> Path:
        return self._directory / f"{number:06d}.rec"

    def enqueue(self, number: int, data: bytes) -> None:
        """Queue ``data`` to be appended to the segment ``number``. :meth:`drain` writes it, and
        creates the segment's file if these are its first bytes."""
        self._unwritten.append((number, data))

    def drain(self) -> None:
        """Write all queued bytes to their files. This blocks. An OSError is not raised, but stored
        in :attr:`failure`."""
        with self._draining:
            try:
                while self._unwritten and self.failure is None:
                    number, data = self._unwritten.popleft()
                    self._write(number, data)
                    self.written += len(data)
            except OSError as error:
                self.failure = error
                self.close()

    def clear_failure(self) -> None:
        """Clear the failure and drop the bytes that could not be written, so that writing resumes
        with the next segment."""
        self._unwritten.clear()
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
            if len(self._sizes) <= files and sum(self._sizes.values()) + size <= self._max_bytes:
                break
            if self._descriptor < 0 or number != self._number:
                self.path(number).unlink(missing_ok=True)
                del self._sizes[number]


@define
class _NextSegment:
    """A new segment that cannot be written until its checkpoint is encoded. ``steps`` holds the
    steps that were recorded meanwhile, and ``size`` their bytes. ``checkpoint`` becomes None once
    the encoding has ended, and only these steps remain to be written."""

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
        self._max_bytes = segment_bytes * segments
        self._ring = Ring(directory, self._max_bytes)
        self._clock = clock
        self._version = _version()
        self._writer: recording.Writer | None = None
        self._next: _NextSegment | None = None
        self._number = 0
        self._size = 0
        self._limit = segment_bytes
        self._queue: list[bytes] = []
        """The bytes of the current segment that have not been passed to the ring of files yet."""
        self._queued = 0
        self._resume_at = 0
        self.steps = 0
        self.left_out = 0
        self.spent = 0
        """The time that the driver has spent on recording, in nanoseconds."""

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Write the recorded steps to the disk while the block runs. Enter the block before the
        engine's first step. No file is created until that step has been recorded."""
        self._number = self._ring.prepare()
        self._begin(follows=0)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._flush_periodically)
                yield
                nursery.cancel_scope.cancel()
        finally:
            self._finish_checkpoint()
            self._cancel_checkpoint()
            self._add_waiting_steps(WAITING)
            self._pass_to_ring()
            with trio.move_on_after(LAST_FLUSH, shield=True) as scope:
                await threads.run(self._ring.drain, abandon_on_cancel=True)
            if scope.cancelled_caught:
                log.warning(
                    "flight recorder lost its end",
                    because=f"the last write did not finish within {LAST_FLUSH:g} s",
                )
            else:
                self._ring.close()
            if self._ring.failure is not None:
                self._pause(str(self._ring.failure))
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

    def record(self, step_input: Input, outcome: Effects | Exception) -> None:
        """Record one step of the engine, just after it. Never waits for the disk."""
        began = time.perf_counter_ns()
        if self._ring.failure is not None:
            self._pause(str(self._ring.failure))
        if self._writer is None and self._next is None:
            self.left_out += 1
            if self._clock() >= self._resume_at and not isinstance(outcome, Exception):
                self._begin(follows=0)
            return
        # A large step is compressed at once, so that it takes less room if it has to wait.
        if not self._add(recording.packed(recording.step_as_bytes(step_input, outcome))):
            self.left_out += 1
            return
        self.steps += 1
        if self._next is None and self._size >= self._limit and not isinstance(outcome, Exception):
            self._begin(follows=self._number)
        self.spent += time.perf_counter_ns() - began

    async def _flush_periodically(self) -> None:
        while True:
            self._finish_checkpoint()
            while self._add_waiting_steps(SLICE):
                self._pass_to_ring()
                await trio.lowlevel.checkpoint()
            self._pass_to_ring()
            await threads.run(self._ring.drain, abandon_on_cancel=True)
            await timeouts.sleep_until_poll(FLUSH_EVERY)

    def _begin(self, *, follows: int) -> None:
        """Begin a new segment with a checkpoint of the engine's present state. ``follows`` is the
        number of the segment that it continues without a gap, or 0 if there is none."""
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
            self._pass_to_ring()
            self._pause(f"no process can be started to encode the state: {error}")

    def _finish_checkpoint(self, *, wait: bool = False) -> None:
        if (segment := self._next) is None or segment.checkpoint is None:
            return
        try:
            state = segment.checkpoint.result(wait=wait)
        except OSError as error:
            segment.checkpoint = None
            self._add_waiting_steps(WAITING)
            self._pass_to_ring()
            self._pause(str(error))
            return
        if state is not None:
            segment.checkpoint = None
            self._open(segment.header, state)

    def _cancel_checkpoint(self) -> None:
        if self._next is not None and self._next.checkpoint is not None:
            self._next.checkpoint.cancel()
            self._next.checkpoint = None

    def _add_waiting_steps(self, max_bytes: int) -> bool:
        """Move about ``max_bytes`` of the steps that have waited for a checkpoint into the current
        segment. Returns True if more steps can be moved, so that the caller should call it
        again."""
        while (segment := self._next) is not None and segment.checkpoint is None:
            if not segment.steps:
                self._next = None
            elif max_bytes < 0:
                return True
            else:
                step = segment.steps.popleft()
                segment.size -= len(step)
                max_bytes -= len(step)
                if self._writer is None or not self._append(self._writer.frame(step)):
                    self.steps -= 1
                    self.left_out += 1
        return False

    def _open(self, header: recording.Header, state: bytes) -> None:
        self._pass_to_ring()
        # At most half of a segment is its checkpoint, and at most half of the ring is one segment.
        self._limit = min(max(self._segment_bytes, 2 * len(state)), self._max_bytes // 2)
        if 2 * len(state) > self._limit:
            self._pause(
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
        if self._next.size > min(WAITING, self._max_bytes // 2):
            self._pass_to_ring()
            self._pause(f"{self._next.size} bytes wait for a checkpoint")
            return False
        self._next.steps.append(step)
        return True

    def _append(self, data: bytes) -> bool:
        """Queue bytes for the current segment. Returns False, and pauses recording, if they are too
        large or too much already waits for the disk."""
        if len(data) > min(self._max_bytes // 2, self._max_bytes - self._size):
            self._pass_to_ring()
            self._pause(f"one step has {len(data)} bytes")
            return False
        self._queue.append(data)
        self._queued += len(data)
        self._size += len(data)
        if self._queued - self._ring.written > WAITING:
            self._pause(f"{self._queued - self._ring.written} bytes wait for the disk")
        return self._writer is not None

    def _pass_to_ring(self) -> None:
        # Write nothing before the first step, so that a node that does not start leaves no files.
        if self._queue and self.steps:
            self._ring.enqueue(self._number, b"".join(self._queue))
            self._queue.clear()

    def _pause(self, because: str) -> None:
        """Log a warning, discard the steps that still wait, and stop recording for :data:`PAUSE`.
        The first step after that pause begins a new segment."""
        log.warning("flight recorder pauses", because=because, seconds=PAUSE // 1_000_000)
        self._cancel_checkpoint()
        if self._next is not None:
            self.steps -= len(self._next.steps)
            self.left_out += len(self._next.steps)
            self._next = None
        self._queued -= sum(len(data) for data in self._queue)
        self._queue.clear()
        if self._ring.failure is not None:
            self._ring.clear_failure()
            self._queued = self._ring.written
        self._writer = None
        self._resume_at = self._clock() + PAUSE


def _version() -> str:
    try:
        return metadata.version("torpor")
    except metadata.PackageNotFoundError:  # The node runs from a checkout that is not installed.
        return "uninstalled"
