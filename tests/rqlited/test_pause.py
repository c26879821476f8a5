"""When the node stops a real rqlited, and when it leaves it running.

See ``specs/design/hibernation.md#pausing``.
"""

from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from protocol.wire.records import LogEnd
from runtime.machine.directories import Directories
from runtime.rqlited import pause, raft_log
from runtime.rqlited.http import Paused, RqliteHttp, Store
from runtime.rqlited.preparation import StartSpec
from runtime.rqlited.running import Run
from tests.rqlited.rqlited_group import WITHIN, Group, group, until_applied
from tests.rqlited.rqlited_world import INCARNATION, NAME


async def stop(four: Group, follower: Run, end: tuple[int, int]) -> bool:
    """Try to stop a follower once its log ends at ``end``, and return whether it is stopped."""
    with trio.fail_after(WITHIN):
        while raft_log.end_of(follower.files) != end:  # noqa: ASYNC110 (another process)
            await trio.sleep(0.001)
    expected = LogEnd(follower.spec.generation, *end)
    return await pause.stop(follower, four.voters, expected, lambda: None) is not None


@pytest.mark.real
async def test_follower_is_not_stopped_before_it_has_applied_its_writes(tmp_path: Path) -> None:
    """A follower applies a large transaction later than its leader. If it were stopped meanwhile,
    reads with the consistency ``none`` would lack that transaction until the next write. Here a
    write stays unapplied because two of four members are stopped."""
    async with group(tmp_path, 4, heartbeat=60) as four:
        first = four.launch(0, "bootstrap")
        with trio.fail_after(WITHIN):
            while not await first.supervisor.campaign(INCARNATION, first.spec.run, 1, ""):  # noqa: ASYNC110
                await trio.sleep(0.05)
        await first.until_ready()
        for member in (1, 2, 3):
            await four.launch(member, "join", join=(four.address(0),)).until_ready()
        leader, follower, *others = (world.supervisor.running()[0] for world in four.worlds)

        # A strong read changes nothing, so a follower need not have learned of its commit.
        await leader.http.strong_read(WITHIN)
        term, index = raft_log.end_of(leader.files)
        for other in others:
            assert await stop(four, other, (term, index))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.insert, 1)
            assert not await stop(four, follower, (term, index + 1))
            pause.resume(others[0])
        await until_applied(follower)
        assert await stop(four, follower, (term, index + 1))


def paused_run(directory: Path, on_need: Callable[[], None] = lambda: None) -> Run:
    """Return a follower's run that was paused under the leader ``old``. It has no process."""
    spec = StartSpec(NAME, INCARNATION, 1, "follower", 1, 2, "127.0.0.1:2")
    run = Run(spec, RqliteHttp("127.0.0.1", 1), Directories(directory).replica(NAME, INCARNATION))
    run.http.paused = Paused(Store(1, "old", False, {}, {}), on_need)
    run.paused_under = "old"
    return run


async def test_process_that_is_slow_to_stop_is_not_taken_for_one_that_was_continued(
    tmp_path: Path,
) -> None:
    needed = trio.Event()
    run = paused_run(tmp_path, needed.set)
    assert run.http.paused is not None
    async with trio.open_nursery() as nursery:
        run.process = await nursery.start(trio.run_process, ["sleep", "600"])
        pause.check(run)
        assert not needed.is_set()
        run.http.paused.stopped = True
        pause.check(run)
        assert needed.is_set()
        nursery.cancel_scope.cancel()


async def test_workers_learn_of_a_failover_but_not_of_a_resume(
    tmp_path: Path, mock_clock: MockClock
) -> None:
    def resumed() -> Run:
        run = paused_run(tmp_path)
        pause.resume(run)
        return run

    # Real followers log this sequence in about four of ten resumes.
    run = resumed()
    assert not any(pause.changes_leader(run, leader) for leader in ("", "old", "", "old"))
    assert all(pause.changes_leader(run, leader) for leader in ("new", "", "old"))

    # After a short pause rqlited logs nothing, so the next loss of its leader is a real one.
    run = resumed()
    mock_clock.jump(10)
    assert pause.changes_leader(run, "")
