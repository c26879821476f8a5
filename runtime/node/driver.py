"""The one task that owns the engine and steps it.

Only ``step`` changes the engine's state, and only this file calls it. The state on which a message
relies is durable before the message is sent: a write that fails ends the process before any effect
of its step happens (P1, P3). Time is this machine's monotonic clock, read once for each input,
never the wall clock.

Inputs from the whole process wait in one queue. The driver takes all waiting inputs as one batch
(group commit): it passes each to ``step``, commits all their writes in one transaction, and only
then runs the other effects, in the order that :mod:`protocol.effects` gives. While a slow disk
delays a commit, more inputs accumulate, and share the next commit. Every input passes
:meth:`Driver._step`, which adds the time and shows it to the flight recorder."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import attrs
import structlog
import trio

from protocol.effects import Effects, Write
from protocol.inputs import Input, Tick
from runtime.common.machine import clock

QUEUE: Final = 100_000
"""The maximum number of inputs in the engine's queue. The gateway workers limit their own requests,
so only a bug can fill the queue. The process then exits with an error."""
BATCH: Final = 512
"""The maximum number of queued inputs that the engine handles before their writes are committed
together. It limits the size of the transaction, and how long an effect waits for the commit."""
BATCH_TIME: Final = 10_000
"""For how many microseconds the driver runs the engine before it yields to other tasks. It then
continues the same batch of inputs, because a slow disk needs large batches to keep up."""

log = structlog.stdlib.get_logger("driver")


class Engine(Protocol):
    """What the driver needs of :class:`protocol.node.Node`."""

    def step(self, input: Input) -> Effects: ...

    @property
    def deadline(self) -> int | None: ...


class Disk(Protocol):
    """What the driver needs of :class:`runtime.node.store.Store`."""

    async def commit(self, writes: tuple[Write, ...]) -> None: ...


class EngineFailed(Exception):
    """``step`` raised an error, so the engine's state can no longer be trusted and the process
    ends. The log has the input."""


class QueueFull(Exception):
    """The engine's queue already holds :data:`QUEUE` inputs, and cannot take another."""


def monotonic() -> int:
    """Return the time of this machine's monotonic clock, in microseconds."""
    return int(clock.monotonic() * 1e6)


class Driver:
    """Passes queued inputs to the engine, commits their writes, and then runs their other effects.

    ``run_effects`` runs one step's actions, sends its messages and logs its decisions. It never
    waits, and calls back into the driver only by :meth:`feed`. ``record``, if given, is called
    after each step with its input, and with its effects or its error. ``before_commit``, if given,
    is awaited before each commit with the effects of all steps in the batch."""

    def __init__(
        self,
        engine: Engine,
        disk: Disk,
        run_effects: Callable[[Effects], None],
        *,
        clock: Callable[[], int] = monotonic,
        record: Callable[[Input, Effects | Exception], None] | None = None,
        before_commit: Callable[[Sequence[Effects]], Awaitable[None]] | None = None,
    ) -> None:
        self._engine = engine
        self._disk = disk
        self._run_effects = run_effects
        self._clock = clock
        self._record = record
        self._before_commit = before_commit
        self._waiting: deque[Input] = deque()
        self._arrived = trio.Event()

    def feed(self, input: Input) -> None:
        """Queue an input. Pass 0 as its ``now``, which is set when the input is stepped. Never
        waits. Raises :class:`QueueFull`."""
        if len(self._waiting) >= QUEUE:
            raise QueueFull(f"{QUEUE} inputs wait for the engine")
        self._waiting.append(input)
        self._arrived.set()

    def offer(self, input: Input) -> bool:
        """Queue an input from another node, or drop it and return False if the queue is half full.
        The other half is kept for this machine's own inputs, and the protocol tolerates lost
        messages. Never waits."""
        if len(self._waiting) >= QUEUE // 2:
            return False
        self.feed(input)
        return True

    async def run(self) -> None:
        """Drive the engine until cancelled. Raises :class:`EngineFailed`, or :class:`sqlite3.Error`
        when a commit failed; both must end the process."""
        while True:
            await self._wait_for_work()
            batch = await self._step_waiting()
            deadline = self._engine.deadline
            if deadline is not None and self._clock() >= deadline:
                batch.append(self._step(Tick(0)))
            writes = tuple(write for effects in batch for write in effects.writes)
            if writes:
                if self._before_commit is not None:
                    await self._before_commit(batch)
                await self._disk.commit(writes)
            for effects in batch:
                self._run_effects(effects)

    async def _step_waiting(self) -> list[Effects]:
        """Pass the inputs that are queued now to the engine, at most :data:`BATCH`, and return
        their effects. Inputs that arrive meanwhile are left for the next batch, so they do not
        delay this one."""
        batch: list[Effects] = []
        until = self._clock() + BATCH_TIME
        for _ in range(min(len(self._waiting), BATCH)):
            if (yielded_at := self._clock()) >= until:
                await trio.lowlevel.checkpoint()
                # The engine gets at least half of the event loop's time. Its decisions end an
                # overload, so it must not starve behind the work that it has begun.
                others_took = self._clock() - yielded_at
                until = self._clock() + max(BATCH_TIME, others_took)
            batch.append(self._step(self._waiting.popleft()))
        return batch

    async def _wait_for_work(self) -> None:
        """Wait until an input is queued, or until the engine's next timer is due."""
        if self._waiting:
            # Let other tasks run: a flood of inputs must not delay heartbeats or the reaping of
            # children.
            await trio.lowlevel.checkpoint()
            return
        self._arrived = trio.Event()
        deadline = self._engine.deadline
        wait = math.inf if deadline is None else max(0, deadline - self._clock()) / 1e6
        with trio.move_on_after(wait):
            await self._arrived.wait()

    def _step(self, input: Input) -> Effects:
        stamped = attrs.evolve(input, now=self._clock())
        try:
            effects = self._engine.step(stamped)
        except Exception as error:
            log.exception("engine failed", input=repr(stamped)[:2000])
            if self._record is not None:
                self._record(stamped, error)
            raise EngineFailed(f"{type(error).__name__} at {type(stamped).__name__}") from error
        if self._record is not None:
            self._record(stamped, effects)
        return effects
