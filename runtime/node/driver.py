"""The one task that owns the engine and steps it.

Only ``step`` changes the engine's state, and only this file calls it. Whatever a message says was
made durable before it is sent: a write that fails ends the process before any effect of its step
happens (P1, P3). Time is this machine's monotonic clock, read once for each input, never the wall
clock.

Inputs from the whole process wait in one queue. The driver takes all that wait (group commit): it
steps each one, commits all their writes in one transaction, and only then runs the other
effects, in the order that :mod:`protocol.effects` gives. While a slow disk holds a commit, inputs
gather and share the next one. Every input passes :meth:`Driver._step`, which adds the time and
shows it to the flight recorder."""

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
"""The most inputs that may wait. Workers are bounded by their own requests, so only a bug can reach
this number; then the process ends with an error."""
BATCH: Final = 512
"""Inputs that are stepped before their writes are committed. This bounds the transaction, and how
long an effect can wait."""
BATCH_TIME: Final = 10_000
"""Microseconds of stepping after which other tasks get a turn. The batch goes on afterwards: a slow
disk needs large ones."""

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
    """More than :data:`QUEUE` inputs wait."""


def monotonic() -> int:
    """Microseconds on this machine's monotonic clock."""
    return int(clock.monotonic() * 1e6)


class Driver:
    """``run_effects`` does one step's actions, sends, broadcasts and decisions. It never waits, and
    calls back into the driver only by :meth:`feed`. ``record``, if given, gets every input just
    after its step, with its effects or its error. ``before_commit``, if given, gets the effects of
    all steps whose writes are about to be committed."""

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
        """Queue an input from another node, if fewer than half of :data:`QUEUE` wait. So messages
        of peers never keep out what this machine reports. The protocol copes with a message
        that is lost. Never waits."""
        if len(self._waiting) >= QUEUE // 2:
            return False
        self.feed(input)
        return True

    async def run(self) -> None:
        """Drive the engine until cancelled. Raises :class:`EngineFailed`, or :class:`sqlite3.Error`
        when a commit failed; both must end the process."""
        while True:
            await self._something()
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
        """Step the inputs that wait now. Later ones would delay the effects of these."""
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

    async def _something(self) -> None:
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
