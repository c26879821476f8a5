"""A real rqlited goes on from a log that the node has rewritten."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest
import trio
import trio.testing

from runtime.common.machine.directories import write_atomic
from runtime.common.pages import boltdb
from runtime.common.pages.snapshot_files import snapshot_end
from runtime.node.history.directory import log_writes
from runtime.node.history.errors import Gap
from runtime.node.rqlited import raft_log
from tests.node.rqlited.rqlited_world import INCARNATION, world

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
        first_fence = b"max(batches, 0) + 1"
        assert first_fence in files.raft_log.read_bytes()
        assert first_fence not in contents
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


async def test_a_write_that_a_compaction_has_erased_is_a_gap_for_history(tmp_path: Path) -> None:
    """A history reads that part of the log again if its last segment was damaged."""
    async with world(tmp_path) as w:
        run = await w.start()
        await run.insert(0)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.stop()
        files = run.files
        term, index = snapshot_end(files)
        assert [write.index for write in log_writes(files, index - 1, index)] == [index]
        for _ in range(2):  # The second compaction finds the no-op of the first.
            contents = boltdb.compacted(files.raft_log, term, index)
            assert contents is not None
            write_atomic(files.raft_log, contents)
            with pytest.raises(Gap):
                list(log_writes(files, index - 1, index))
        run = await w.start("restart")
        assert await run.rows() == [[0]]
