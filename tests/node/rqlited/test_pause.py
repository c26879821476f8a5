"""When a real rqlited counts as unused, and who resumes it. The tests take the engine's part.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import pytest
import trio
from attrs import Factory, define

from runtime.common.machine.processes import stopped_threads
from runtime.common.pages.snapshot_files import snapshot_index
from runtime.node.rqlited import raft, raft_log
from runtime.node.rqlited.monitors import logs
from runtime.node.rqlited.monitors.damage import DamageMonitor
from runtime.node.rqlited.monitors.stall import StallMonitor
from runtime.node.rqlited.preparation import TEN_YEARS
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.usage import LINGER_S
from tests.node.rqlited.rqlited_group import WITHIN, Group, group
from tests.syscalls import frozen

pytestmark = [pytest.mark.real, pytest.mark.long]


async def until(holds: Callable[[], object]) -> None:
    with trio.fail_after(WITHIN):
        while not holds():  # noqa: ASYNC110 (other processes)
            await trio.sleep(0.01)


@define
class Led:
    """A group whose first member leads. ``in_use`` is what that member's node has last reported."""

    group: Group
    leader: Run
    followers: list[Run]
    in_use: bool = True
    process: psutil.Process = Factory(
        lambda self: psutil.Process(self.leader.process.pid), takes_self=True
    )

    def report(self, in_use: bool) -> None:
        self.in_use = in_use

    def is_stopped(self) -> bool:
        return self.process.status() == psutil.STATUS_STOPPED

    async def pause(self) -> None:
        await until(lambda: not self.in_use)
        self.leader.usage.pause(self.leader.process)
        await until(self.is_stopped)


@asynccontextmanager
async def led(directory: Path) -> AsyncGenerator[Led]:
    async with group(directory, heartbeat=TEN_YEARS) as three:
        first, supervisor = three.launch(0, "bootstrap"), three.worlds[0].supervisor
        await until(lambda: any(run.leader is not None for run in supervisor.running()))
        (leader,) = supervisor.running()
        assert await raft.campaign(leader, trio.current_time() + WITHIN, 0)
        await first.until_ready()
        for member in (1, 2):
            await three.launch(member, "join", join=(three.address(0),)).until_ready()
        await leader.verify()  # On a node, the damage monitor makes this first comparison.
        found = Led(three, leader, [world.supervisor.running()[0] for world in three.worlds[1:]])
        three.worlds[0].nursery.start_soon(leader.usage.track, leader.has_applied_log, found.report)
        yield found


async def test_paused_leader_is_resumed_by_whoever_needs_it(tmp_path: Path) -> None:
    async with led(tmp_path) as three:
        leader, follower = three.leader, three.followers[0]

        await three.pause()
        await three.group.insert(1, 1)  # The follower forwards it through the leader's relay.

        await three.pause()
        assert await raft.confirms_leadership(follower, three.group.address(0), WITHIN)

        await three.pause()
        await leader.http.strong_read(WITHIN)

        await three.pause()
        leader.usage.set("worker", in_use=True)
        assert await three.group.rows(0) == [1]
        await trio.sleep(3 * LINGER_S)
        assert three.in_use

        # The engine has decided on this pause before it learned of the use.
        leader.usage.pause(leader.process)
        assert not leader.paused
        assert await three.group.rows(0) == [1]
        leader.usage.set("worker", in_use=False)

        await three.pause()
        assert (await three.group.runs[0].stop()).cause == "stopped"


async def test_monitors_and_probes_do_not_resume_a_paused_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with led(tmp_path) as three:
        leader, supervisor = three.leader, three.group.worlds[0].supervisor
        monitors = logs.LogMonitor(supervisor), DamageMonitor(supervisor), StallMonitor(supervisor)

        # The leader was the only member at its last status, so this probe has to ask it.
        await three.pause()
        assert len((await leader.probe(strong=False, within=WITHIN)).voters) == 3

        await three.group.insert(1)
        _, written = raft_log.end_of(leader.files)
        await three.pause()
        assert await leader.applied_index(WITHIN) == written
        assert leader.paused

        await leader.http.strong_read(WITHIN)
        await three.pause()
        for _ in range(20):
            for monitor in monitors:
                await monitor.check()
            assert leader.paused
        probe = await leader.probe(strong=False, within=WITHIN)
        assert (probe.applied_index, probe.leader, len(probe.voters)) == (written, True, 3)
        assert leader.paused
        assert three.is_stopped()

        # A hibernation needs the index of the strong read too, which no comparison has shown.
        assert await leader.applied_index(WITHIN) == written + 1
        await leader.http.strong_read(WITHIN)
        supervisor.keep_quiet(leader.spec.incarnation, quiet=True)
        assert (await leader.probe(strong=False, within=WITHIN)).applied_index == written + 2

        # A log that has grown long before a pause still gets its snapshot.
        monkeypatch.setattr(logs, "LONG_ENTRIES", 2)
        await leader.http.strong_read(WITHIN)
        await three.pause()
        await monitors[0].check()
        assert snapshot_index(leader.files) > written


async def test_P80_campaign_is_cancelled_by_a_leader_that_the_engine_has_not_seen(
    tmp_path: Path,
) -> None:
    async with led(tmp_path) as three:
        candidate, voters = three.followers[0], [three.group.address(2)]
        seen = candidate.leaders_seen
        assert not await raft.campaign(candidate, trio.current_time() + WITHIN, seen - 1)
        assert await raft.campaign(candidate, trio.current_time() + WITHIN, seen)
        with trio.fail_after(WITHIN):
            while not await raft.have_voted(candidate, voters):  # noqa: ASYNC110 (another process votes)
                await trio.sleep(0.05)


async def test_leader_is_in_use_until_it_has_applied_its_log(tmp_path: Path) -> None:
    """The worker has given up on a write that waits for a majority. A pause now would keep that
    write from being committed when the followers return."""
    async with led(tmp_path) as three, trio.open_nursery() as nursery:
        leader = three.leader
        before = raft_log.end_of(leader.files)
        with frozen(run.process.pid for run in three.followers if run.process):
            leader.usage.set("worker", in_use=True)
            nursery.start_soon(three.group.runs[0].insert, 1)
            await until(lambda: raft_log.end_of(leader.files) > before)
            leader.usage.set("worker", in_use=False)
            await trio.sleep(5 * LINGER_S)
            assert three.in_use
        await until(lambda: not three.in_use)


async def test_resume_does_not_end_a_freeze_and_its_threads_count_as_blocked(
    tmp_path: Path,
) -> None:
    """All tests that freeze a leader rely on this."""
    async with led(tmp_path) as three:
        pid = three.process.pid
        await three.pause()
        with frozen([pid]):
            await until(lambda: len(stopped_threads(pid)) == three.process.num_threads())
            assert not await raft.confirms_leadership(three.followers[0], three.group.address(0), 1)
            assert not three.leader.paused
            blocked = stopped_threads(pid)
            await trio.sleep(0.2)
            assert stopped_threads(pid) == blocked
            assert len(blocked) == three.process.num_threads()
        await three.group.insert(1)
