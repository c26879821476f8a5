"""Several real members of one database: formed, stopped, woken, moved, robbed of a disk (P13, P42,
P54)."""

import fcntl
import json
import shutil
import socket
from pathlib import Path

import pytest
import trio
from attrs import evolve

from runtime.machine.directories import ReplicaFiles
from runtime.rqlited import lifecycle, preparation, raft_log, snapshot_files
from tests.rqlited.rqlited_group import PORTS, WITHIN, Group, group

pytestmark = pytest.mark.real


def listener(port: int) -> socket.socket:
    """A foreign process: it takes connections and never answers."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("127.0.0.1", port))
    sock.listen()
    return sock


async def lose(g: Group, member: int) -> None:
    """The member's machine and its disk are gone."""
    g.worlds[member].supervisor.kill(g.incarnation, g.specs[member].run)
    await g.runs[member].until_ended()
    g.worlds[member].directories.set_aside(g.runs[member].files)


async def test_F16_all_three_are_voters_at_the_end_of_a_creation_and_one_disk_is_no_loss(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        ready = await g.create()
        assert sum(one.leader for one in ready) == 1
        await g.insert(1)
        await lose(g, 0)
        assert await g.rows(1) == [1]
        await g.insert(2, await g.leader())
        assert await g.rows(2) == [1, 2]


@pytest.mark.long
async def test_F12_a_joiner_without_its_group_is_never_ready_and_its_attempts_are_bounded(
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


async def test_P52_a_join_that_meets_an_unresponsive_process_ends_in_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.stop(0, 1)
        await lose(g, 2)
        monkeypatch.setattr(lifecycle, "JOIN_WITHIN", 0.5)  # Not for the joins of the creation.
        # rqlited itself would wait for half a minute, and then try again.
        with listener(g.specs[0].raft_port):
            ended = await g.launch(2, "join", join=(g.address(0),)).until_ended()
        assert ended.cause == "crashed"
        assert ended.detail.startswith("not joined within 0.5 s: ")


@pytest.mark.parametrize("growing", ["rqlite-restore-test", "rsnapshots/test.tmp/test.data"])
async def test_join_has_time_as_long_as_its_files_grow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, growing: str
) -> None:
    """A copy that restarts for its vote joins only after it has restored its snapshot. Here the lock
    of Raft's log holds it up, and the test writes in its place."""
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


@pytest.mark.parametrize("who", ["leader", pytest.param("follower", marks=pytest.mark.long)])
async def test_F47_one_member_of_three_comes_back_at_another_address_and_all_learn_it(
    tmp_path: Path, who: str
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        leads = await g.leader()
        moved = leads if who == "leader" else (leads + 1) % 3
        others = tuple(member for member in range(3) if member != moved)
        await g.stop()
        http, raft = PORTS.reserve(1000)
        with listener(g.specs[moved].raft_port):
            for member in others:
                g.launch(member)
            g.launch(
                moved,
                raft_port=raft,
                http_port=http,
                join=tuple(g.address(member) for member in others),
            )
            for run in g.runs:
                await run.until_ready()
            wanted = {spec.node_id: g.address(member) for member, spec in enumerate(g.specs)}
            for member in range(3):
                await g.until_addresses(member, wanted)
            await g.insert(2, moved)
            assert [await g.rows(member) for member in range(3)] == [[1, 2]] * 3
        await g.stop()
        await g.start()  # at the new address, and announced to nobody any more
        assert await g.rows(moved) == [1, 2]
        await g.until_addresses(moved, wanted)
        PORTS.release(1000)


async def move(g: Group, member: int) -> None:
    """Start a member at another address, and notify the others."""
    http, raft = PORTS.reserve(1001)
    others = tuple(g.address(other) for other in range(len(g.worlds)) if other != member)
    g.launch(member, raft_port=raft, http_port=http, join=others)


@pytest.mark.long
async def test_F47_a_member_does_not_move_while_too_few_others_are_there_to_outvote_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "QUORUM_WITHIN", 0.5)
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        before = await g.configuration()
        await g.stop()
        with listener(
            g.specs[2].raft_port
        ):  # the third member is dead, and another process sits on its port
            g.launch(1)
            await move(g, 0)
            ended = await g.runs[0].until_ended()
            assert (ended.cause, ended.code) == ("crashed", None)
            assert "1 of the 2 other members listen" in ended.detail
            assert await g.configuration(1) == before
        g.launch(2)
        await move(g, 0)
        await g.runs[0].until_ready()
        assert await g.rows(0) == [1]
        assert (await g.configuration())[g.specs[0].node_id] == g.address(0)
        PORTS.release(1001)


@pytest.mark.long
async def test_F47_without_that_caution_two_of_three_have_no_leader_any_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def incautious(*_: object) -> None:
        """The mutation."""

    monkeypatch.setattr(lifecycle, "await_quorum", incautious)
    monkeypatch.setattr(lifecycle, "JOIN_WITHIN", 4.0)
    async with group(tmp_path) as g:
        await g.create()
        await g.stop()
        g.launch(1)
        await move(g, 0)
        await g.runs[0].until_ended()
        left = await g.configuration(1)
        assert set(left) == {g.specs[1].node_id, g.specs[2].node_id}
        probe = await g.worlds[1].supervisor.probe(g.incarnation, strong=True, timeout=1)
        assert not probe.ok
        PORTS.release(1001)


async def test_F54_a_wiped_member_never_starts_by_itself_and_joins_again_under_a_new_node_id(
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
    with listener(0) as nobody:
        run = g.launch(member, "join", join=(f"127.0.0.1:{nobody.getsockname()[1]}",))
        await said(g, member, "join addresses")
        g.worlds[member].supervisor.kill(g.incarnation, run.spec.run)
        await run.until_ended()
    assert raft_log.is_blank(run.files)


async def said(g: Group, member: int, words: str) -> None:
    """Wait until this member's rqlited has said these words."""
    with trio.fail_after(WITHIN):
        while not any(words in line for line in g.lines[member]):  # noqa: ASYNC110 (lines come by a callback)
            await trio.sleep(0.01)


async def test_F306_a_member_with_a_blank_log_founds_no_group(tmp_path: Path) -> None:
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
async def test_F306_without_the_check_it_serves_an_empty_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with group(tmp_path, 2) as g:
        await g.launch(0, "bootstrap").until_ready()
        await blank(g, 1)
        monkeypatch.setattr(raft_log, "is_blank", lambda _place: False)
        assert (await g.launch(1).until_ready()).voters == (g.specs[1].node_id,)


@pytest.mark.long
async def test_F305_a_voter_with_a_blank_log_gives_its_vote_and_gets_the_data(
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


def plant(g: Group, member: int) -> Path:
    """What a crash between writing and starting leaves: a peers.json that names this member
    alone."""
    path = g.runs[member].files.peers
    peers = [{"id": g.specs[member].node_id, "address": g.address(member), "non_voter": False}]
    path.write_text(json.dumps(peers))
    return path


async def test_F55_a_peers_json_left_by_a_crash_makes_no_second_leader(tmp_path: Path) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        await g.stop()
        path = plant(g, 2)
        await g.start()
        assert not path.exists()
        for member in range(3):
            await g.until_voters(member, g.voters)
        await g.insert(2, 2)
        assert await g.rows(0) == [1, 2]


@pytest.mark.long
async def test_F55_without_the_removal_an_acknowledged_write_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.insert(1)
        await g.stop()
        plant(g, 2)

        def keep(_place: ReplicaFiles, _peers: object) -> None:
            """The mutation."""

        monkeypatch.setattr(preparation, "write_peers", keep)
        await g.start(2)
        await g.until_voters(2, (g.specs[2].node_id,))
        await g.insert(2, 2)
        await g.start(0, 1)
        await g.insert(3)
        assert await g.rows() == [1, 3], "2 was acknowledged, and is lost"


@pytest.mark.long
async def test_F174_members_leave_until_one_is_left_and_only_while_the_others_are_a_quorum(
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
async def test_F295_who_is_back_at_a_port_that_its_group_has_given_up_is_not_ready(
    tmp_path: Path,
) -> None:
    """It can call the others, so it may even lead. But no later leader would find it."""
    async with group(tmp_path) as g:
        await g.create()
        old = g.specs[0]
        await g.stop(0)
        await move(g, 0)
        await g.runs[0].until_ready()
        await g.stop(1)
        await g.until_voters(0, g.voters)  # now its log is longer than the other's, so it can lead
        await g.stop(0, 2)
        back = g.launch(0, raft_port=old.raft_port, http_port=old.http_port)
        other = g.launch(1, yields=True)
        await other.until_ready()
        await g.stop(1)
        assert back.ready is None
        PORTS.release(1001)


async def test_F309_a_repaired_snapshot_has_the_voters_that_have_joined_since_the_one_before(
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
