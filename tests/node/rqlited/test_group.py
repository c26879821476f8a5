"""Several real rqlited processes form one Raft group, stop, wake, and lose their disks (P13,
P54)."""

import fcntl
import gc
import json
import os
import shutil
import signal
import socket
from pathlib import Path

import pytest
import trio
from attrs import evolve

from runtime.common.pages import snapshot_files
from runtime.node.rqlited import lifecycle, raft, raft_log, tls
from runtime.node.rqlited.preparation import TEN_YEARS
from tests.node.rqlited.rqlited_group import WITHIN, Group, group

pytestmark = pytest.mark.real


async def lose(g: Group, member: int) -> None:
    """The member's machine and its disk are gone."""
    g.runs[member].kill()
    await g.runs[member].until_ended()
    g.worlds[member].directories.set_aside(g.runs[member].files)


async def test_new_group_of_three_voters_survives_the_loss_of_one_disk(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        ready = await g.create()
        assert sum(member.leader for member in ready) == 1
        await g.insert(1)
        await lose(g, 0)
        assert await g.rows(1) == [1]
        await g.insert(2, await g.leader())
        assert await g.rows(2) == [1, 2]


@pytest.mark.long
async def test_closed_connections_to_raft_ports_are_freed_without_a_collection(
    tmp_path: Path,
) -> None:
    """A node's collections skip old objects, so a cycle would leak (``runtime.node.collector``)."""

    def count_streams() -> int:
        return sum(type(tracked) is trio.SSLStream for tracked in gc.get_objects())

    gc.collect()
    before = count_streams()
    gc.disable()
    try:
        async with group(tmp_path) as g:
            await g.create()
            run = g.runs[0]
            context = raft.client_context(run.files.tls)
            name = tls.server_name(run.spec.incarnation)
            assert await raft.responds(g.address(1), context, name)
            assert count_streams() == before
    finally:
        gc.enable()


@pytest.mark.long
async def test_a_joiner_without_its_group_is_never_ready_and_its_attempts_are_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.stop(0, 1)
        await lose(g, 2)
        # The identity is there again (another member keeps it), but the group does not answer.
        ended = await g.launch(2, "join", join=(g.address(0),)).until_ended()
        assert ended.cause == "crashed"
        assert "failed to join cluster" in ended.detail
        assert g.runs[2].ready is None


@pytest.mark.long
async def test_P52_a_join_that_meets_an_unresponsive_process_ends_in_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.stop(0, 1)
        await lose(g, 2)
        monkeypatch.setattr(lifecycle, "JOIN_WITHIN", 0.5)  # Not for the joins of the creation.
        # rqlited itself would wait for half a minute, and then try again.
        with socket.create_server(("127.0.0.1", 0)) as unresponsive:
            address = f"127.0.0.1:{unresponsive.getsockname()[1]}"
            ended = await g.launch(2, "join", join=(address,)).until_ended()
        assert ended.cause == "crashed"
        assert ended.detail.startswith("not joined within 0.5 s: ")


@pytest.mark.parametrize("growing", ["rqlite-restore-test", "rsnapshots/test.tmp/test.data"])
@pytest.mark.long
async def test_join_does_not_time_out_while_its_files_grow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, growing: str
) -> None:
    """A replica that restarts to get its vote joins only after it has restored its snapshot. Here
    the lock on the Raft log blocks rqlited, and the test writes the files in its place."""
    async with group(tmp_path) as g:
        await g.create()
        await g.stop(2)
        monkeypatch.setattr(lifecycle, "JOIN_WITHIN", 1.5)
        directory = g.runs[2].files.rqlite
        with directory.joinpath("raft.db").open("rb") as log:
            fcntl.flock(log, fcntl.LOCK_EX)
            run = g.launch(2, join=(g.address(0), g.address(1)), incomplete=True)
            await trio.sleep(0.5)  # rqlited deletes such files at its start
            for step in range(20):
                directory.joinpath(growing).parent.mkdir(exist_ok=True)
                directory.joinpath(growing).write_bytes(bytes(step + 1))
                await trio.sleep(0.1)
            assert run.exit is None
            assert (await run.until_ended()).detail.startswith("not joined within 1.5 s")


@pytest.mark.long
async def test_frozen_or_stopped_member_is_unreachable_although_its_relay_runs(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        ready = await g.create()

        async def reached() -> bool:
            return await raft.responds(g.address(1), context, tls.server_name(g.incarnation))

        context = raft.client_context(g.runs[0].files.tls)
        assert await reached()
        os.kill(ready[1].pid, signal.SIGSTOP)
        assert not await reached()
        await lose(g, 1)
        assert not await reached()


@pytest.mark.long
async def test_P79_member_that_does_not_accept_connections_is_unreachable(tmp_path: Path) -> None:
    async with group(tmp_path, 1) as g:
        await g.create()
        context, name = raft.client_context(g.runs[0].files.tls), tls.server_name(g.incarnation)
        for accepts in (False, True):
            await g.stop()
            await g.launch(0, accepts=accepts).until_ready()
            assert await raft.responds(g.address(0), context, name) == accepts


async def test_P13_a_group_that_slept_wakes_with_the_same_voters_and_all_its_data(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        for n in range(3):
            await g.insert(n, n)
            assert {ended.cause for ended in await g.stop()} == {"stopped"}
            await g.start()
            assert [run.ready.voters for run in g.runs if run.ready] == [g.voters] * 3
            assert [await g.rows(member) for member in range(3)] == [list(range(n + 1))] * 3


@pytest.mark.long
async def test_follower_makes_a_strong_read_at_its_start_only_if_it_has_missed_a_write(
    tmp_path: Path,
) -> None:
    async with group(tmp_path, heartbeat=TEN_YEARS) as g:

        async def start_and_elect(mode: str, *members: int) -> None:
            for member in members:
                g.launch(member, mode, voters=voters)
            for member in members:
                await until_raft_runs(g, member)
            leader = g.worlds[0].supervisor.running()[0]
            assert await raft.campaign(leader, trio.current_time() + WITHIN, 0)
            for member in members:
                await g.runs[member].until_ready()

        voters = tuple((spec.node_id, spec.raft_address) for spec in g.specs)
        await start_and_elect("bootstrap", 0, 1, 2)
        await g.insert(1)
        for member, member_world in enumerate(g.worlds):
            assert await g.rows(member, "weak") == [1]
            assert (await member_world.supervisor.snapshot(g.incarnation, WITHIN)).ok
        await g.stop()

        _, slept_at = raft_log.end_of(g.runs[0].files)
        await start_and_elect("restart", 0, 1)
        # The leader has appended its no-op and its own strong read.
        assert raft_log.end_of(g.runs[0].files)[1] == slept_at + 2

        await g.insert(2)
        late = await g.launch(2).until_ready()
        assert late.batches == (await g.runs[0].writer_state()).batches


async def until_raft_runs(g: Group, member: int) -> None:
    supervisor = g.worlds[member].supervisor
    with trio.fail_after(WITHIN):
        while not any(run.leader is not None for run in supervisor.running()):  # noqa: ASYNC110
            await trio.sleep(0.01)


async def test_a_wiped_member_never_starts_by_itself_and_joins_again_under_a_new_node_id(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        await g.stop()
        g.worlds[2].directories.set_aside(g.runs[2].files)
        refused = g.launch(2)  # it receives the wake first
        assert (await refused.until_ended()).cause == "data_missing"
        assert refused.ready is None
        await g.start(0, 1)
        await g.insert(2)
        await g.remove(g.specs[2].node_id)  # the dead voter first, then the new one (P51)
        g.specs[2] = evolve(g.specs[2], node_id=f"n2.{g.incarnation}.1")
        back = g.launch(2, "join", join=(g.address(0), g.address(1)))
        await back.until_ready()
        await g.until_voters(0, g.voters)
        assert await g.rows(2) == [1, 2]


async def blank(g: Group, member: int) -> None:
    """Start a new member that finds nobody to join, and kill it: it has a log without an entry."""
    g.lines[member].clear()
    with socket.create_server(("127.0.0.1", 0)) as nobody:
        run = g.launch(member, "join", join=(f"127.0.0.1:{nobody.getsockname()[1]}",))
        await said(g, member, "join addresses")
        run.kill()
        await run.until_ended()
    assert raft_log.is_blank(run.files)


async def said(g: Group, member: int, words: str) -> None:
    """Wait until this member's rqlited has said these words."""
    with trio.fail_after(WITHIN):
        while not any(words in line for line in g.lines[member]):  # noqa: ASYNC110 (lines come by a callback)
            await trio.sleep(0.01)


async def test_a_member_with_a_blank_log_founds_no_group(tmp_path: Path) -> None:
    async with group(tmp_path, 2) as g:
        await g.launch(0, "bootstrap").until_ready()
        await blank(g, 1)
        assert (await g.launch(1).until_ended()).cause == "data_missing"
        waiting = g.launch(1, incomplete=True)
        await said(g, 1, "succeeded notifying")
        assert waiting.ready is None
        await g.stop(1)
        assert raft_log.is_blank(waiting.files)


@pytest.mark.long
async def test_member_with_a_blank_log_would_found_its_own_group_without_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is the control for the previous test: it shows what the check for a blank log
    prevents."""
    async with group(tmp_path, 2) as g:
        await g.launch(0, "bootstrap").until_ready()
        await blank(g, 1)
        monkeypatch.setattr(raft_log, "is_blank", lambda _place: False)
        assert (await g.launch(1).until_ready()).voters == (g.specs[1].node_id,)


@pytest.mark.long
async def test_a_voter_with_a_blank_log_gives_its_vote_and_gets_the_data(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        await lose(g, 2)  # under its node id it is a voter, as if it had been killed in its join
        await lose(g, 1)
        await g.stop(0)
        await blank(g, 2)  # only now: a leader would send it entries
        g.launch(0)
        await g.launch(2, incomplete=True).until_ready()
        await g.insert(2)
        assert await g.rows(2) == [1, 2]


@pytest.mark.long
async def test_members_can_be_removed_down_to_one_but_only_while_the_rest_have_a_quorum(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        leader = await g.leader()
        first, second = [n for n in range(3) if n != leader]
        supervisor = g.worlds[leader].supervisor

        async def leave(member: int) -> bool:
            ids = (g.specs[member].node_id,)
            return (await supervisor.remove_voters(g.incarnation, ids, 10)).ok

        await g.runs[second].stop()
        assert not await leave(first)
        assert await leave(second)
        assert await leave(first)
        assert [*await g.configuration(leader)] == [g.specs[leader].node_id]
        await g.insert(1, leader)
        assert await g.rows(leader) == [1]


@pytest.mark.long
async def test_a_repaired_snapshot_has_the_voters_that_have_joined_since_the_one_before(
    tmp_path: Path,
) -> None:
    async def snapshot() -> Path:
        assert (await g.worlds[0].supervisor.snapshot(g.incarnation, 10)).ok
        (made,) = g.runs[0].files.rqlite.glob("rsnapshots/*/meta.json")
        return made

    async with group(tmp_path) as g:
        await g.launch(0, "bootstrap").until_ready()
        await g.insert(1)
        before = await snapshot()
        shutil.copytree(before.parent, tmp_path / "before")
        for member in (1, 2):
            await g.launch(member, "join", join=(g.address(0),)).until_ready()
        for n in range(2, 60):  # enough for a tree of several pages
            await g.insert(n)
        made = await snapshot()
        await g.stop()
        (tmp_path / "before").rename(before.parent)
        whole = json.loads(made.read_bytes())
        made.write_text("")
        await g.start()
        repaired = json.loads(made.read_bytes())
        for key in ("Configuration", "ConfigurationIndex"):
            assert repaired[key] == whole[key]
        assert await g.rows() == [*range(1, 60)]
        await g.stop()

        sent = made.parent.rename(made.parent.with_name(f"{whole['Term']}-9999-1")) / made.name
        sent.write_text("")
        snapshot_files.repair(g.runs[0].files)
        assert not sent.read_text(), "the log does not tell the voters of one that a leader sent"
