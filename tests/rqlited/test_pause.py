"""When the node stops a real rqlited, and when it leaves it running (decision 0086)."""

from pathlib import Path

import pytest
import trio

from protocol.wire.records import LogEnd
from runtime.rqlited import pause, raft_log
from tests.rqlited.rqlited_group import WITHIN, group, until_applied

pytestmark = pytest.mark.real

SLOW_WRITE = """
    WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 5000000)
    INSERT INTO t SELECT max(n) FROM c"""


async def test_follower_is_not_stopped_before_it_has_applied_its_writes(tmp_path: Path) -> None:
    """A follower applies a large transaction later than its leader. If it were stopped meanwhile,
    reads with the consistency ``none`` would lack that transaction until the next write."""
    async with group(tmp_path, heartbeat=5) as three:
        await three.create()
        await three.insert(1)
        leader = await three.leader()
        (run,) = three.worlds[leader - 1].supervisor.running()
        await three.rows(leader)

        async def stop() -> LogEnd | None:
            end = LogEnd(run.spec.generation, *raft_log.end_of(run.files))
            return await pause.stop(run, three.voters, end, lambda: None)

        def has_slow_write() -> bool:
            return raft_log.has_write_after(run.files, before)

        _, before = raft_log.end_of(three.worlds[leader].supervisor.running()[0].files)
        async with three.runs[leader].client() as client, trio.open_nursery() as nursery:
            nursery.start_soon(lambda: client.execute(SLOW_WRITE, within=WITHIN))
            with trio.fail_after(WITHIN):
                while not has_slow_write():  # noqa: ASYNC110 (another process)
                    await trio.sleep(0.01)
            assert await stop() is None
        await until_applied(run)

        # A strong read changes nothing, so the follower need not have learned of its commit.
        await three.rows(leader)
        with trio.fail_after(WITHIN):
            while raft_log.end_of(run.files)[1] < before + 2:  # noqa: ASYNC110
                await trio.sleep(0.001)
        assert await stop() is not None
