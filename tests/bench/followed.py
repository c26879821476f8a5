"""``python -m tests.bench followed``: what a database costs after many writes that were followed.

Three nodes with a bucket get one write after another, so each is an entry of the Raft log. A client
follows meanwhile with requests that do not wait, which involve all members, and has to see each row
once. The writes take minutes and not days, so ``tests/node/history/test_compaction.py`` covers age."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import psutil
import trio
from rich.console import Console

from runtime.common.machine.directories import Directories
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import Measured, measured
from tests.launcher import APP
from tests.node.history.bucket.backups import settings
from torpor import AsyncClient, AsyncDatabase

NAME: Final = "followed"
FILES: Final = Objective(most=200, binding=True)
SLOWDOWN: Final = Objective(most=2, of="ratio", binding=True)
_REQUESTS: Final = 200
"""The number of requests whose CPU time is measured, at first and at the end."""
_FOLLOW_S: Final = 0.1


async def followed(directory: Path, writes: int, console: Console) -> list[Figure]:
    """Return the most files that the history has had at any time, and the CPU time of a request.
    Raises :class:`BenchFailed`."""
    (bucket := directory / "bucket").mkdir()
    history = settings(directory, str(bucket))
    del history["lag"]
    async with (
        measured(directory, 3, replicas=3, hibernation_timeout="1h", history=history) as ours,
        AsyncClient(APP, [ours.nodes[0].gateway], ours.nodes[0].key) as client,
    ):
        database = client.database(NAME)
        await database.execute("CREATE TABLE t (n)")
        incarnation = (await ours.rpc_all("inspect", app=APP, name=NAME))[0][0]["incarnation"]
        folders = [Directories(node.data).histories / incarnation for node in ours.nodes]
        await _request_ms(ours, database)  # The first requests load code.
        at_first = await _request_ms(ours, database)
        cursor = (await database.changes()).cursor
        seen = requests = files = objects = 0

        async def write() -> None:
            for number in range(writes):
                await database.execute("INSERT INTO t VALUES (?)", [number])

        with console.status(f"{writes} writes are followed"):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write)
                while seen < writes:
                    page = await database.changes(cursor)
                    cursor = page.cursor
                    requests += 1
                    for change in (change for batch in page.batches for change in batch.changes):
                        if change.row is None or change.row["n"] != seen:
                            raise BenchFailed(f"the feed has {change} in place of row {seen}")
                        seen += 1
                    files = max(files, *(len([*folder.glob("*")]) for folder in folders))
                    objects = max(objects, len([*bucket.glob(f"*/db/{incarnation}/*")]))
                    await trio.sleep(0 if page.more else _FOLLOW_S)
        at_last = await _request_ms(ours, database)
    return [
        Figure("files", files, "", objective=FILES, note=f"after {requests} requests of the feed"),
        Figure("objects", objects, "", objective=FILES),
        Figure("feed_request_cpu", at_last, "ms", at_first, SLOWDOWN),
    ]


async def _request_ms(ours: Measured, database: AsyncDatabase) -> float:
    """Return the CPU time of the node processes, in ms, for a request that returns one write."""
    processes = [psutil.Process(node.pid) for node in ours.nodes]

    def cpu_seconds() -> float:
        return sum(sum(process.cpu_times()[:2]) for process in processes)

    cursor = (await database.changes()).cursor
    await database.execute("INSERT INTO t VALUES (NULL)")
    before = cpu_seconds()
    for _ in range(_REQUESTS):
        if len((await database.changes(cursor)).batches) != 1:
            raise BenchFailed("a request of the feed has not returned the last write")
    return (cpu_seconds() - before) * 1e3 / _REQUESTS
