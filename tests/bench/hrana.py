"""``python -m tests.bench hrana``: what libSQL's protocol costs beyond Torpor's own endpoints.

Three nodes. One client sends the same statements both ways in turns, to the leader's gateway, in the
form in which ``@libsql/client`` sends them. Then it opens idle WebSockets.
"""

from __future__ import annotations

import json
import resource
import statistics
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import psutil
import trio
from rich.console import Console

from runtime.demo.baseline import CREATE
from tests.bench.cluster import measured
from tests.bench.figures import Figure, Objective
from tests.bench.load import Side
from tests.bench.query import WARM, by_client, leader_of
from tests.sql.hrana import Socket, execute, transaction, value

DATABASE: Final = "queried"
BATCH: Final = 100
SOCKETS: Final = 900
OBJECTIVES: Final = {
    "read": Objective(most=1.2, of="ratio"),
    "write": Objective(most=1.2, of="ratio"),
    "batch": Objective(most=1.3, of="ratio"),
    "idle_socket": Objective(most=50),
}
_SELECT: Final = "SELECT value FROM bench WHERE id = ?"
_INSERT: Final = "INSERT INTO bench (value) VALUES (?)"


def _batch() -> list[dict[str, Any]]:
    request = transaction(*[_INSERT] * BATCH)
    for step in request["batch"]["steps"][1:-2]:
        step["stmt"] = {"sql_id": 1, "args": [value("a value")]}
    return [{"type": "store_sql", "sql_id": 1, "sql": _INSERT}, request]


async def hrana(directory: Path, reads: int, console: Console) -> list[Figure]:
    """``reads`` each way, half as many inserts, and a tenth as many batches. Raises
    :class:`BenchFailed`."""
    async with measured(directory, 3, replicas=3, hibernation_timeout="60s") as ours:
        await ours.timed(0, "exec", DATABASE, CREATE)
        await ours.timed(0, "exec", DATABASE, _INSERT.replace("?", "'a value'"))
        await ours.phase(DATABASE, "active", 30.0)
        node = ours.nodes[(await leader_of(ours, DATABASE))[0]]

        async def compare(
            name: str, count: int, endpoint: str, members: dict[str, Any], requests: list[Any]
        ) -> Figure:
            own = json.dumps({"database": DATABASE} | members)
            pipeline = json.dumps({"requests": [*requests, {"type": "close"}]})
            target, last = (
                f"/db/{DATABASE}/v2/pipeline",
                "a value" if name == "read" else 'count":1',
            )
            sides = {
                "own": Side(node.gateway, f"/v1/database/{endpoint}", own, ours.by_key, ""),
                "hrana": Side(node.gateway, target, pipeline, ours.by_key, last),
            }
            with console.status(f"{count} times a {name}"):
                took = await by_client(do="turns", sides=sides, count=count, warm=WARM)
            ms, beside = (statistics.median(took[side]) for side in ("hrana", "own"))
            return Figure(name, ms, "ms", beside, OBJECTIVES[name], f"beside is {endpoint}")

        def memory() -> int:
            processes = psutil.Process(node.pid).children(recursive=True)
            workers = [one for one in processes if "runtime.gateway.worker" in one.cmdline()]
            return sum(one.memory_info().rss for one in workers)

        def idle_socket() -> Figure:
            _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
            key, before = ours.client.headers["Authorization"].split()[1], memory()
            with ExitStack() as sockets:
                for _ in range(SOCKETS):
                    sockets.enter_context(Socket(node.gateway, DATABASE, key)).run(_SELECT, 1)
                each = (memory() - before) / SOCKETS / 1000
            note = f"{SOCKETS} sockets, each with a stream that has run a query"
            return Figure("idle_socket", each, "KB", objective=OBJECTIVES["idle_socket"], note=note)

        select, insert = {"sql": _SELECT, "args": [1]}, {"sql": _INSERT, "args": ["a value"]}
        figures = [
            await compare("read", reads, "query", select, [execute(_SELECT, 1)]),
            await compare("write", reads // 2, "exec", insert, [execute(_INSERT, "a value")]),
        ]
        # Before the batches, whose memory the sockets would reuse.
        sockets = await trio.to_thread.run_sync(idle_socket)
        queries = {"queries": [insert] * BATCH}
        return [
            *figures,
            await compare("batch", reads // 10, "transaction", queries, _batch()),
            sockets,
        ]
