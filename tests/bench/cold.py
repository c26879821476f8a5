"""The part of ``python -m tests.bench lifecycle`` that reads sleeping databases (R39).

There is one node more than there are replicas. Each turn makes a database and puts it to sleep. One
strong read goes to a member, and one to the node without a replica, which sends it on. They take turns
in being the first. Beside them stands the read that waits for a wake.
"""

from __future__ import annotations

import json
import statistics
from collections import defaultdict
from pathlib import Path
from typing import Final

from rich.console import Console

from tests.bench.baseline import CREATE
from tests.bench.figures import Figure, Objective
from tests.bench.load import Target, closed_loop, generate
from tests.bench.measured import Measured, authorization, measured
from tests.launcher import APP

ASLEEP_WITHIN: Final = 30.0
OBJECTIVE: Final = Objective(most=5)
_AWAKE: Final = "awake"
"""A read of this database warms the gateway up, so that only the sleeping database is cold."""
_READ: Final = "SELECT value FROM bench"


async def cold_reads(directory: Path, runs: int, replicas: int, console: Console) -> list[Figure]:
    """``runs`` turns, and two before them that do not count. Raises :class:`BenchFailed`."""
    took: dict[str, list[float]] = defaultdict(list)
    async with measured(
        directory, replicas + 1, replicas=replicas, hibernation_timeout="0"
    ) as ours:
        await _made(ours, _AWAKE)
        for turn in range(-2, runs):
            with console.status(f"reads of sleeping database {turn + 3} of {runs + 2}"):
                times = await _turn(ours, f"cold{turn}", hop_first=bool(turn % 2))
            for name, milliseconds in times.items() if turn >= 0 else ():
                took[name].append(milliseconds)
    wake = statistics.median(took["wake"])
    return [
        Figure(name, statistics.median(took[side]), "ms", wake, OBJECTIVE, "beside is a wake")
        for name, side in (("cold_read", "member"), ("cold_read_with_a_hop", "other"))
    ]


async def _made(ours: Measured, database: str) -> None:
    await ours.timed(0, "exec", database, CREATE)
    await ours.timed(0, "exec", database, "INSERT INTO bench VALUES (1, 'a value')")


async def _turn(ours: Measured, database: str, *, hop_first: bool) -> dict[str, float]:
    await _made(ours, database)
    await ours.put_to_sleep(database, ASLEEP_WITHIN, sealed=True)
    states = [view[0]["state"] for view in await ours.rpc_all("inspect", app=APP, name=database)]
    nodes = {"member": states.index("hibernating"), "other": states.index("")}

    def side(node: int, name: str, *, wake: bool = False) -> Target:
        body = {"database": name, "sql": _READ, "consistency": "strong", "wake": wake}
        url = f"{ours.nodes[node].gateway}/v1/database/query"
        return Target(url, json.dumps(body), authorization(ours.nodes[node]), "a value")

    sides = {f"to {name}": side(node, _AWAKE) for name, node in nodes.items()}
    sides |= {name: side(nodes[name], database) for name in sorted(nodes, reverse=hop_first)}
    sides["wake"] = side(nodes["member"], database, wake=True)
    took = {name: (await generate(closed_loop, sides[name], 1, 0)).median for name in sides}
    await ours.put_to_sleep(database, ASLEEP_WITHIN)
    return took
