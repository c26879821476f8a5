"""``python -m tests.bench transactions``: what an open transaction costs, beside writes of the
raw rqlited. The baseline is the rqlited that leads the same database, with the same client.

First one client alone: the first step, a further one, and the commit beside a raw write. Then eight
clients at the same time, each on a row of its own: read it, change it, commit. Beside them stand
the same statements as raw atomic batches. Last, all eight do that with one row, under BEGIN
IMMEDIATE: a hot counter. A transaction that fails ends the benchmark.
"""

from __future__ import annotations

import json
import statistics
from pathlib import Path
from typing import Any, Final

from attrs import evolve
from rich.console import Console

from runtime.demo.baseline import CREATE
from tests.bench.cluster import Measured, measured
from tests.bench.figures import Figure, Objective
from tests.bench.load import FRESH, OWN, TOKEN, Side
from tests.bench.query import by_client, leader_of

NODES: Final = 3
DATABASE: Final = "open"
CLIENTS: Final = 8
WARM: Final = 50
OBJECTIVES: Final = {
    "begin": Objective(most=2),
    "commit": Objective(most=1.5, of="ratio"),
    "together": Objective(least=0.4, of="ratio"),
}
"""The goals (R63). Transactions that write wait for each other, so the last one is missed."""
_READ: Final = "SELECT value FROM bench WHERE id = ?"
_CHANGE: Final = "UPDATE bench SET value = ? WHERE id = ?"


async def transactions(directory: Path, runs: int, seconds: int, console: Console) -> list[Figure]:
    """``runs`` of one client, then ``seconds`` of several. Raises :class:`BenchFailed`."""
    async with measured(directory, NODES, replicas=NODES, hibernation_timeout="60s") as ours:
        await ours.timed(0, "exec", DATABASE, CREATE)
        rows = ", ".join(f"({n}, 'a value')" for n in range(1, CLIENTS + 1))
        await ours.timed(0, "exec", DATABASE, f"INSERT INTO bench VALUES {rows}")
        await ours.phase(DATABASE, "active", 30.0)
        alone, together = await _sides(ours)
        with console.status(f"{runs} transactions, one at a time"):
            took = await by_client(do="turns", sides=alone, count=runs, warm=WARM)
        with console.status(f"{CLIENTS} clients"):
            rates = await by_client(do="rate", sides=together, seconds=seconds, connections=CLIENTS)
    middle = {name: statistics.median(each) for name, each in took.items()}
    return [
        Figure(
            "begin", middle["begin"], "ms", objective=OBJECTIVES["begin"], note="and read a row"
        ),
        Figure("step", middle["step"], "ms", note="change a row"),
        Figure("commit", middle["commit"], "ms", middle["raw"], OBJECTIVES["commit"], "raw write"),
        Figure(
            "together",
            rates["ours"],
            "/s",
            rates["raw"],
            OBJECTIVES["together"],
            f"{CLIENTS} clients, each on its own row; beside are raw atomic batches",
        ),
        Figure("counter", rates["counter"], "/s", rates["raw"], note=f"{CLIENTS} clients, one row"),
    ]


async def _sides(ours: Measured) -> tuple[dict[str, Side], dict[str, Side]]:
    """The same work, by transactions and by the raw rqlited: for one client, and for several."""
    leader, raw = await leader_of(ours, DATABASE)
    gateway = ours.nodes[leader].gateway

    def written(body: Any) -> str:
        return json.dumps(body).replace(f'"{OWN}"', OWN)

    def of_ours(endpoint: str, expect: str, **body: Any) -> Side:
        return Side(gateway, f"/v1/transaction/{endpoint}", written(body), ours.by_key, expect)

    values, changed = [f"value {FRESH}", OWN], '"rows_affected":1'
    begin = of_ours("step", "value", database=DATABASE, queries=[{"sql": _READ, "args": [OWN]}])
    step = of_ours("step", changed, transaction=TOKEN, queries=[{"sql": _CHANGE, "args": values}])
    commit = of_ours("commit", '"committed":true', transaction=TOKEN)
    locking = ["BEGIN IMMEDIATE", {"sql": _READ, "args": [1]}]
    lock = of_ours("step", "value", database=DATABASE, queries=locking)
    count = of_ours(
        "step", changed, transaction=TOKEN, queries=[{"sql": _CHANGE, "args": [values[0], 1]}]
    )
    write = Side(raw, "/db/execute", written([[_CHANGE, *values]]), "", changed)
    batch = written([[_READ, OWN], [_CHANGE, *values]])
    return (
        {"begin": begin, "step": step, "commit": commit, "raw": write},
        {
            "ours": evolve(begin, then=(step, commit)),
            "counter": evolve(lock, then=(count, commit)),
            "raw": evolve(write, target="/db/execute?transaction", body=batch),
        },
    )
