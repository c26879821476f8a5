"""``python -m tests.bench lifecycle``: creations and wakes, beside those of rqlited alone.

All are measured in one run, in turns, with the same binary and disk. There are two baselines
(:mod:`tests.bench.baseline`): plain rqlited, which waits for Raft's timer, and rqlited that gets
``TimeoutNow``. The second one is the limit of what a node could reach.

create: until the first acknowledged write of a new database, when all replicas are voters. wake:
until the first acknowledged write of a database that was stopped cleanly. Ours are one HTTP request
each, and each node is a process of its own. Then :mod:`tests.bench.cold` reads databases without
waking them. On three nodes, :mod:`tests.bench.ledger` reports what each operation costs.

Raft's timer is random, so the medians are shown, with the fastest and the slowest turn.
"""

from __future__ import annotations

import statistics
from functools import partial
from pathlib import Path
from typing import Final

from attrs import define, field
from rich.console import Console

from runtime.node.rqlited.binary import find_binary
from runtime.node.rqlited.preparation import Timers
from tests.bench.baseline import (
    CREATE,
    INSERT,
    PLAIN,
    baseline_create,
    baseline_stop,
    baseline_wake,
)
from tests.bench.cold import ASLEEP_WITHIN, cold_reads
from tests.bench.figures import Figure, Objective
from tests.bench.ledger import ledger
from tests.bench.measured import Measured, measured
from tests.bench.messages import counted
from tests.bench.traffic import GATEWAYS

HIBERNATION: Final = "0"
"""Databases sleep only on request, so never in the middle of what is measured."""
OF_PLAIN: Final = 0.4
OF_LIMIT: Final = 1.5
"""The targets, as ratios to the two baselines (R63)."""


@define
class Turns:
    """Milliseconds of each turn."""

    ours: list[float] = field(factory=list[float])
    raw: list[float] = field(factory=list[float])
    limit: list[float] = field(factory=list[float])

    def figures(self, name: str) -> list[Figure]:
        return [
            self._figure(name, self.raw, OF_PLAIN),
            self._figure(f"{name}, beside TimeoutNow", self.limit, OF_LIMIT),
        ]

    def _figure(self, name: str, raw: list[float], accepted: float) -> Figure:
        return Figure(
            name,
            statistics.median(self.ours),
            "ms",
            statistics.median(raw),
            Objective(most=accepted, of="ratio"),
            f"{min(self.ours):.0f} to {max(self.ours):.0f} ms, raw {min(raw):.0f} "
            f"to {max(raw):.0f} ms",
            {"runs": len(self.ours), "ours_ms": _rounded(self.ours), "raw_ms": _rounded(raw)},
        )


def _rounded(turns: list[float]) -> list[float]:
    return [round(duration, 2) for duration in turns]


async def lifecycle(directory: Path, runs: int, replicas: int, console: Console) -> list[Figure]:
    """``runs`` turns of create and wake, ours and raw, and one before them that does not count:
    files and pages are warm then on both sides. Then the messages of one database's life are
    counted. Raises :class:`BenchFailed`."""
    timers = Timers()
    turns = {"create": Turns(), "wake": Turns()}
    async with measured(
        directory, replicas, replicas=replicas, hibernation_timeout=HIBERNATION
    ) as ours:
        for turn in range(runs + 1):
            with console.status(f"turn {turn} of {runs}" if turn else "warming up"):
                one = await _turn(ours, turn, directory, timers)
            if turn:
                for times, (own, plain, limit) in zip(turns.values(), one, strict=True):
                    times.ours.append(own)
                    times.raw.append(plain)
                    times.limit.append(limit)
        with console.status("counting messages"):
            messages = await counted(ours)
    cold = await cold_reads(directory / "cold", runs, replicas, console)
    costs = await ledger(directory / "ledger", console) if replicas == GATEWAYS else []
    timed = [figure for name, times in turns.items() for figure in times.figures(name)]
    return [*timed, *cold, *messages, *costs]


async def _turn(
    ours: Measured, turn: int, directory: Path, timers: Timers
) -> list[tuple[float, ...]]:
    """Milliseconds of a creation and of a wake: ours, plain, and with ``TimeoutNow``. The order of
    the three changes from turn to turn."""

    async def own() -> tuple[float, float]:
        create = await ours.timed(0, "exec", f"turn-{turn}", CREATE)
        await ours.put_to_sleep(f"turn-{turn}", ASLEEP_WITHIN, sealed=True)
        wake = await ours.timed(0, "exec", f"turn-{turn}", INSERT)
        await ours.put_to_sleep(f"turn-{turn}", ASLEEP_WITHIN)
        await ours.asleep(ASLEEP_WITHIN)
        return create, wake

    async def raw(timers: Timers, *, timeout_now: bool) -> tuple[float, float]:
        baseline, create = await baseline_create(
            find_binary(),
            directory / "raw",
            timers,
            n=len(ours.nodes),
            timeout_now=timeout_now,
        )
        await baseline_stop(baseline)
        wake = await baseline_wake(baseline)
        await baseline_stop(baseline)
        return create * 1e3, wake * 1e3

    sides = (own, partial(raw, PLAIN, timeout_now=False), partial(raw, timers, timeout_now=True))
    took = {side: await sides[side]() for side in ((turn + offset) % 3 for offset in range(3))}
    return list(zip(took[0], took[1], took[2], strict=True))
