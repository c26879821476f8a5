"""A real rqlited goes on from a log that the node has rewritten."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest
import trio
import trio.testing

from runtime.machine.directories import write_atomic
from runtime.rqlited import boltdb, raft_log
from runtime.rqlited.snapshot_files import snapshot_end
from tests.rqlited.rqlited_world import INCARNATION, world

pytestmark = pytest.mark.real


@pytest.mark.parametrize("start_waits", [True, False])
async def test_a_compaction_keeps_the_term_and_loses_writes_only_if_a_start_does_not_wait(
    tmp_path: Path, start_waits: bool
) -> None:
    async with world(tmp_path) as w, trio.open_nursery() as nursery:
        run = await w.start()
        await run.insert(0)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        for n in range(1, 60):  # These entries take several pages.
            await run.insert(n)
        await run.stop()
        files = run.files
        term, _ = raft_log.end_of(files)
        contents = boltdb.compacted(files.raft_log, *snapshot_end(files))
        assert contents is not None
        assert b"VALUES (0)" not in contents
        disk_responds = threading.Event()

        def replace_slowly() -> None:
            disk_responds.wait(2)
            write_atomic(files.raft_log, contents)

        if start_waits:
            nursery.start_soon(w.supervisor.while_stopped, INCARNATION, replace_slowly)
            await trio.testing.wait_all_tasks_blocked()
        run = await w.start("restart")
        await run.insert(60)
        disk_responds.set()
        if not start_waits:
            replace_slowly()
        await run.stop()
        assert (raft_log.end_of(files)[0] > term) == start_waits
        run = await w.start("restart")
        assert await run.rows() == [[n] for n in range(61 if start_waits else 60)]
