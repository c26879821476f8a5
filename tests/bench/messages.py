"""What each operation costs in messages, counted by the nodes themselves as they send. An
operation's messages are all those from its first one until every node knows its outcome;
heartbeats, which are sent whether anything happens or not, and what they lead to (the comparison of
directories) are counted apart.

Broadcasts are what a protocol for many nodes has to save: they have a bound; direct messages grow
with the members alone.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

import trio

from tests.bench.baseline import CREATE
from tests.bench.figures import Figure, Objective
from tests.bench.measured import Measured

BOUNDS: Final = {"create": 3, "hibernation": 3, "asleep": 0, "wake": 2}
"""The most broadcasts that all nodes together may send."""
DATABASES: Final = 3
PHASE_TIMEOUT: Final = 60.0
ASLEEP: Final = 5.0
"""Seconds that an idle, sleeping database is watched."""

_ASIDE: Final = ("Heartbeat", "Following", "RollbackNotice", "Sync")

Sent = dict[str, Counter[str]]


async def counted(ours: Measured) -> list[Figure]:
    """The life of :data:`DATABASES` databases, one after the other."""
    found: dict[str, list[Sent]] = {name: [] for name in BOUNDS}
    for number in range(DATABASES):
        database = f"counted-{number}"
        at = await _sent(ours)
        await ours.timed(0, "exec", database, CREATE)
        await ours.phase(database, "active", PHASE_TIMEOUT)
        at = await _note(ours, at, found["create"])
        await ours.put_to_sleep(database, PHASE_TIMEOUT)
        at = await _note(ours, at, found["hibernation"])
        await trio.sleep(ASLEEP / DATABASES)
        at = await _note(ours, at, found["asleep"])
        await ours.timed(number % len(ours.nodes), "query", database, "SELECT 1")
        await ours.phase(database, "active", PHASE_TIMEOUT)
        await _note(ours, at, found["wake"])
        await ours.put_to_sleep(database, PHASE_TIMEOUT)
    return [_figure(name, found[name]) for name in BOUNDS]


def _figure(name: str, lives: list[Sent]) -> Figure:
    """The dearest of them."""
    broadcasts = max(lives, key=lambda sent: sent["broadcast"].total())["broadcast"]
    direct = max(lives, key=lambda sent: sent["direct"].total())["direct"]
    output = f"{_listed(broadcasts) or 'nothing'}; directly {direct.total()}"
    return Figure(
        f"{name}_broadcasts",
        broadcasts.total(),
        "",
        objective=Objective(most=BOUNDS[name], binding=True),
        note=f"{output}: {_listed(direct)}" if direct else output,
        details={"broadcast": dict(broadcasts), "direct": dict(direct), "runs": len(lives)},
    )


def _listed(types: Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(types.items()))


async def _sent(ours: Measured) -> Sent:
    """Count the messages that all nodes together have sent since they started."""
    total: Sent = {"broadcast": Counter(), "direct": Counter()}
    for status in await ours.rpc_all("status"):
        for way, types in status["sent"].items():
            total[way].update(
                {name: count for name, count in types.items() if not name.startswith(_ASIDE)}
            )
    return total


async def _note(ours: Measured, before: Sent, into: list[Sent]) -> Sent:
    now = await _sent(ours)
    into.append({way: now[way] - before[way] for way in now})
    return now
