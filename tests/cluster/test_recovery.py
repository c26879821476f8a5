"""Most replicas of a database are lost for good, and an operator brings it back (F67)."""

from __future__ import annotations

import shutil
from contextlib import suppress
from itertools import count, cycle
from pathlib import Path

import psutil
import pytest
import trio

from protocol.effects import Write
from protocol.wire import codec
from protocol.wire.rows import Joining
from runtime.cli.database_commands import restore
from runtime.cli.target import Target
from runtime.gateway.routing.storage import RECOVERY
from runtime.machine.directories import Directories
from runtime.node.rpc import Rejected
from runtime.node.store import FILE, Store
from runtime.rqlited.raft_log import BATCH
from runtime.spawned_cluster import node_rpc
from tests.cli.command import answer, torpor
from tests.cluster.cluster_world import (
    cluster,
    die,
    joining,
    lose_disk,
    members,
    merged,
    until_down,
    until_heard,
    until_leader,
    until_rows,
)
from tests.node import features
from tests.node.node_world import APP, World, event, inspected, until_asleep, until_one

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAME = f"{APP}/users"
WHICH = ("internal", "incarnation")


async def recover(node: World, *more: str, key: str = "") -> tuple[int, str]:
    keyed = ("--key", key or node.key, "--url", node.node.gateway)
    return await torpor(node, "recover", NAME, "--yes", *keyed, *more)


async def fill(node: World, *rows: int) -> None:
    await node.execute("users", "CREATE TABLE t (n INT)")
    for n in rows:
        await node.execute("users", f"INSERT INTO t VALUES ({n})")


async def rows_of(node: World) -> list[int]:
    return [row["n"] for row in await node.rows("users", "SELECT n FROM t ORDER BY n")]


async def lose(survivor: World, *lost: World) -> None:
    await die(*lost)
    for node in lost:
        code, text = await torpor(survivor, "node", "retire", node.peer, "--yes")
        assert code == 0, text


async def test_F67_F297_F299_a_database_comes_back_from_one_replica_while_its_clients_go_on(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 5, database={"replication_factor": 3}) as nodes:
        await features.create(nodes[0], "users")
        await fill(nodes[0], 7, 8)
        view = await until_one(nodes[0], lambda one: one["phase"] == "active")
        (one, *lost), others = members(nodes, view)
        await answer(one, "set", NAME, "--sleep-after", "never")
        code, text = await recover(one)
        assert (code, "it can serve" in text) == (1, True), text
        code, text = await torpor(one, "node", "retire", lost[0].peer, "--yes")
        assert (code, "it runs" in text) == (1, True), text
        await lose(one, *lost)
        code, text = await recover(others[0])
        assert (code, "no replica" in text) == (1, True), text
        code, text = await recover(one, key="wrong")
        assert code == 2, text
        assert (await answer(one, "inspect", NAME))[0]["incarnation"] == view["incarnation"]

        async def apply(node: World) -> None:
            while True:
                await node.post("exec", "users", "CREATE TABLE IF NOT EXISTS t (n INT)")
                await trio.sleep(0.02)

        async with trio.open_nursery() as nursery:
            for node in (one, *others):
                nursery.start_soon(apply, node)
            code, text = await recover(one)
            nursery.cancel_scope.cancel()
        assert (code, "back again" in text) == (0, True), text
        assert await rows_of(others[0]) == [7, 8]
        await features.check(others[0], "users")
        assert (await answer(one, "inspect", NAME))[0]["sleep_after"] == "never"
        with pytest.raises(Rejected, match="no incarnation"):  # another command had waited
            await node_rpc(
                one.node, "recovery begin", app=APP, name="users", incarnation=view["incarnation"]
            )
        late = {"database": "users", "do": "abandon", "id": 16 * "0"}
        async with one.client() as client:
            reply = await client.post(
                "/v1/database/import-step", json=late, headers={"Idempotency-Key": "recovery-1"}
            )
        assert "its recovery is over" in reply.text


@pytest.mark.long
async def test_F297_F298_a_recovery_goes_on_after_its_end_where_two_disks_were_lost(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="2s") as nodes:
        one, *wiped = nodes
        await fill(one, 7, 8)
        await until_asleep(nodes, sealed=True)
        for node in wiped:
            await again(node, wiped=True)
        await node_rpc(
            one.node, "recovery begin", app=APP, name="users"
        )  # and the command is killed
        await die(one, wiped[1])
        (wiped[1].data / "recoveries.json").unlink(missing_ok=True)  # as if it had been away
        await again(wiped[1])
        with trio.fail_after(30):
            while "is closed" not in (await torpor(wiped[1], "status"))[1]:
                await trio.lowlevel.checkpoint()
        await again(one)
        await again(wiped[0])
        async with one.client() as client:
            for path, more in (("drop", {}), ("import-step", {"do": "abandon"})):
                reply = await client.post(f"/v1/database/{path}", json={"database": "users"} | more)
                assert "is recovering" in reply.text, reply.text
        for node in nodes:
            reply = await node.post("exec", "users", "CREATE TABLE t (n INT)")
            assert (reply.status_code, "is recovering" in reply.text) == (503, True), reply.text
        assert f"torpor recover {NAME}" in (await torpor(wiped[0], "status"))[1]
        await die(wiped[1])
        await until_down(one, wiped[1])
        await node_rpc(one.node, "recovery imports", database=NAME)
        copy = Directories(one.data).in_trash()[0]
        where = Target(APP, "users", one.node.gateway, one.key)
        await trio.to_thread.run_sync(lambda: restore(where, copy, keys=RECOVERY))  # killed again
        code, text = await recover(one)
        assert (code, "back again" in text) == (0, True), text
        await again(wiped[1])
        with trio.fail_after(30):
            while "is closed" in (await torpor(wiped[1], "status"))[1]:
                await trio.lowlevel.checkpoint()
        assert await rows_of(wiped[1]) == [7, 8]


@pytest.mark.long
async def test_F320_a_database_that_serves_and_cannot_be_repaired_comes_back_with_every_write(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 5, database={"replication_factor": 3}) as nodes:
        await fill(nodes[0])
        view = await until_one(nodes[0], lambda one: one["phase"] == "active")
        (one, forgetful, third), _ = members(nodes, view)
        await answer(one, "set", NAME, "--sleep-after", "never")
        await lose_stores(forgetful, third)
        await until_advised(one, f"are not repaired. If this lasts: torpor recover {NAME}")
        with trio.fail_after(60):  # until this node has learnt from both how they stand
            while "could go on writing meanwhile" not in (text := (await recover(one))[1]):
                assert "it can serve" in text or "may come back" in text, text
        await lose(one, third)
        await forgetful.until(event("node retired", peer=third.peer))
        written: list[int] = []
        writes = trio.Event()

        async def write() -> None:
            for n in count():
                if (await one.post("exec", "users", f"INSERT INTO t VALUES ({n})")).is_success:
                    written.append(n)
                    writes.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await writes.wait()
            for node in cycle((one, forgetful)):  # on a busy machine, one may be far behind
                code, text = await recover(node)
                if "run the command on" not in text:
                    break
            nursery.cancel_scope.cancel()
        assert (code, "back again" in text) == (0, True), text
        assert set(written) <= set(await rows_of(one))


@pytest.mark.long
async def test_F324_F325_the_only_node_with_the_last_writes_is_not_retired_and_recovers(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 5, database={"replication_factor": 3}) as nodes:
        await fill(nodes[0], 0)
        view = await until_one(nodes[0], lambda one: one["phase"] == "active")
        (behind, first, last), _ = members(nodes, view)
        await until_rows(behind, [0])
        await die(behind)
        await rows_of(first)  # the others have a leader
        await first.execute("users", "INSERT INTO t VALUES (1)")
        for node in (first, last):
            await until_down(node, behind)
        await answer(first, "sleep", NAME)
        await until_asleep([first, last])
        await again(behind)
        await lose_stores(first, last)
        ends: dict[str, list[int]] = {}
        with trio.fail_after(20):  # until it has connections to both
            while not {first.peer, last.peer} <= ends.keys():
                ends = await node_rpc(behind.node, "log ends", **{key: view[key] for key in WHICH})
        first, last = sorted((first, last), key=lambda node: ends[node.peer])

        await answer(behind, "node", "retire", first.peer, "--yes", "--force")
        code, text = await torpor(behind, "node", "retire", last.peer, "--yes", "--force")
        assert (code, f"first run there: torpor recover {NAME}" in text) == (1, True), text
        await last.until(event("node retired", peer=first.peer))
        code, text = await recover(last)
        assert (code, "back again" in text) == (0, True), text
        assert await rows_of(behind) == [0, 1]


@pytest.mark.long
async def test_F324_F326_F328_an_only_member_loses_its_store(tmp_path: Path) -> None:
    async with cluster(tmp_path, database={"replication_factor": 1}) as nodes:
        await fill(nodes[0], 1)
        view = await until_one(nodes[0], lambda one: one["phase"] == "active")
        (alone,), (other, _) = members(nodes, view)
        alone.configure(discovery=joining(other)["discovery"])
        await lose_stores(alone)
        await until_advised(other, f"Run on this node: torpor recover {NAME}")
        code, text = await torpor(other, "node", "retire", alone.peer, "--yes", "--force")
        assert (code, "no other member has" in text) == (1, True), text
        frozen = psutil.Process(alone.node.pid)
        frozen.suspend()
        try:
            code, text = await torpor(other, "node", "retire", alone.peer, "--yes", "--force")
        finally:
            frozen.resume()
        assert (code, "does not say which writes" in text) == (1, True), text
        await until_heard(nodes)
        await node_rpc(alone.node, "recovery begin", app=APP, name="users")  # and is interrupted
        for more in ((), ("--force",)):
            code, text = await torpor(other, "node", "retire", alone.peer, "--yes", *more)
            assert (code, "First finish there" in text) == (1, True), text
        await until_trashed(alone)
        await die(alone)
        (copy,) = Directories(alone.data).in_trash()  # as if it had ended before this move
        shutil.move(copy.path, Directories(alone.data).replica(copy.name, copy.incarnation).path)
        await again(alone)
        code, text = await recover(alone)
        assert (code, "back again" in text) == (0, True), text
        assert await rows_of(other) == [1]

        view = await until_one(other, lambda one: one["phase"] == "active")
        (alone,), (other, _) = members(nodes, view)
        alone.configure(discovery=joining(other)["discovery"])
        await again(alone, wiped=True)
        await until_advised(other, "is the only member")
        async with other.client() as client:
            reply = await client.post("/v1/database/drop", json={"database": "users"})
        assert reply.is_success, reply.text
        await fill(other, 2)
        (alone,), (other, _) = members(nodes, await until_one(other, lambda one: one["members"]))
        await answer(other, "node", "retire", alone.peer, "--yes", "--lose-writes")
        await alone.node.process.wait()
        (kept,) = (alone.data / f"{APP}_users").glob("*/rqlite")
        await answer(other, "drop", NAME, "--yes")
        keyed = ("--key", other.key, "--url", other.node.gateway)
        code, text = await torpor(other, "import", str(kept), NAME, *keyed)
        assert code == 0, text
        assert await rows_of(other) == [2]


async def until_advised(node: World, advice: str) -> None:
    with trio.fail_after(60):
        while advice not in (await torpor(node, "status"))[1]:
            await trio.lowlevel.checkpoint()


async def until_trashed(node: World) -> None:
    with trio.fail_after(60):
        while not Directories(node.data).in_trash():  # noqa: ASYNC110 (another process moves it)
            await trio.sleep(0.05)


async def lose_stores(*nodes: World) -> None:
    await die(*nodes)
    for node in nodes:
        for file in node.data.glob(f"{FILE}*"):
            file.unlink()
        await again(node)


async def again(node: World, *, wiped: bool = False) -> None:
    if node.node.process.returncode is None:
        await die(node)
    if wiped:
        lose_disk(node)
    at = len(node.lines)
    await node.start()
    await node.until(merged, since=at)


@pytest.mark.long
async def test_F297_an_earlier_database_of_the_name_is_not_taken_for_the_lost_one(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="2s") as nodes:
        one, *lost = nodes
        await fill(one, 1)
        await answer(one, "drop", NAME, "--yes")
        await fill(one, 2)
        await until_asleep(nodes, sealed=True)
        await lose(one, *lost)
        shutil.rmtree(one.data / f"{APP}_users")
        code, text = await recover(one)
        assert (code, "no node has a replica" in text) == (1, True), text
        code, text = await recover(one, "--abandon")
        assert (code, "no recovery" in text) == (1, True), text


async def test_F301_of_two_replicas_that_are_left_only_the_newer_one_is_taken(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 5) as nodes:
        await fill(nodes[0], 0)
        ahead = await until_leader(nodes)
        behind, *lost = [node for node in nodes if node is not ahead]
        await until_rows(behind, [0])
        await die(behind)
        # Enough for a tree of several pages. And more than one batch: an rqlited that leads no more
        # still sends the one for which it has waited.
        rows = range(BATCH + 10)
        for n in rows[1:]:
            await ahead.execute("users", f"INSERT INTO t VALUES ({n}) /* {n * 'more '} */")
        await until_rows(ahead, rows)
        await lose(ahead, *lost)
        code, text = await recover(ahead)
        assert (code, "may come back with more" in text) == (1, True), text
        at = len(behind.lines)
        await behind.start()
        await behind.until(merged, since=at)
        code, text = await recover(behind)
        assert (code, "has an older replica" in text) == (1, True), text


@pytest.mark.long
async def test_F311_an_incomplete_replica_that_has_the_last_writes_is_taken(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (one, other, new):
        await fill(one, 0)
        await again(new, wiped=True)
        await new.until(event("copy complete"), within=60)
        await one.execute("users", "INSERT INTO t VALUES (1)")
        await until_rows(new, [0, 1])
        view = await inspected(new)
        await die(one, other, new)
        (join,) = (member["join"] for member in view["members"] if member["peer"] == new.peer)
        with Store(new.data) as store:  # as if it had not applied its log yet
            row = Joining(view["incarnation"], join)
            store.write([Write(f"joining/{row.incarnation}", codec.encode(row))])
        await new.start()
        for node in (one, other):
            await node_rpc(new.node, "retire", peer=node.peer)
        code, text = await recover(new)
        assert (code, "let other machines join first" in text) == (1, True), text


@pytest.mark.long
async def test_F263_a_leader_that_stalled_does_not_take_its_replica_for_the_newest(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as nodes:
        await fill(nodes[0], 1)
        old = await until_leader(nodes)
        others = [node for node in nodes if node is not old]
        frozen = [psutil.Process(old.node.process.pid), *old.rqliteds("shop_users")]
        for process in frozen:
            process.suspend()
        try:
            await until_leader(others)
            await others[0].execute("users", "INSERT INTO t VALUES (2)")
            await answer(others[0], "drop", NAME, "--yes")
        finally:
            for process in frozen:
                process.resume()
        said = {
            node.peer: await undropped(node, tmp_path / f"{n}.sqlite")
            for n, node in enumerate(nodes)
        }
        assert "has a newer replica" in said.pop(old.peer)
        assert any(text.endswith("bytes\n") for text in said.values()), said
        await lose(old, *others)
        code, text = await torpor(old, "undrop", NAME, "--file", str(tmp_path / "old.sqlite"))
        assert (code, "most other replicas are missing" in text) == (1, True), text


async def undropped(node: World, file: Path) -> str:
    """What ``torpor undrop`` says, once the replica is in the trash, and all nodes answer."""
    with trio.fail_after(60):
        while True:
            _, text = await torpor(node, "undrop", NAME, "--file", str(file))
            if "has no replica" not in text and "or unreachable" not in text:
                return text


async def test_F297_a_name_stays_closed_when_the_node_that_recovers_it_is_retired(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as nodes:
        one, other, _ = nodes
        await fill(one, 1)
        await node_rpc(one.node, "recovery begin", app=APP, name="users")
        code, text = await recover(other, "--abandon")
        assert (code, "recovered on" in text) == (1, True), text
        await lose(other, one)
        assert "--abandon" in (await torpor(other, "status"))[1]
        assert (await other.post("query", "users", "SELECT 1")).status_code == 503
        assert (await recover(other, "--abandon"))[0] == 0
        for node in nodes[1:]:
            assert "is closed" not in (await torpor(node, "status"))[1]


@pytest.mark.long
async def test_F297_a_database_above_its_limit_comes_back_also_after_a_second_loss(
    tmp_path: Path,
) -> None:
    limited = {"replication_factor": 3, "max_size": "1MiB"}
    async with cluster(tmp_path, 5, roomy=True, database=limited) as nodes:
        one = nodes[0]
        await one.execute("users", "CREATE TABLE t (n INT, filling BLOB)")
        rows = ", ".join(f"({n}, zeroblob(200000))" for n in range(40))
        await one.execute("users", f"INSERT INTO t VALUES {rows}")
        await until_rows(one, range(40))
        await node_rpc(one.node, "recovery begin", app=APP, name="users")
        await node_rpc(one.node, "recovery imports", database=NAME)
        where = Target(APP, "users", one.node.gateway, one.key)
        await undropped(one, tmp_path / "seen.sqlite")
        copy = Directories(one.data).in_trash()[0]
        await trio.to_thread.run_sync(lambda: restore(where, copy, keys=RECOVERY))  # and is killed
        theirs, _ = members(nodes, (await node_rpc(one.node, "inspect", app=APP, name="users"))[0])
        await lose(one, *[node for node in theirs if node is not one][:2])
        code, text = await recover(one)
        assert (code, "back again" in text) == (0, True), text
        assert await rows_of(one) == list(range(40))


async def test_F297_two_nodes_never_both_recover_one_name(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        await fill(nodes[0], 1)
        begun: list[World] = []

        async def begin(node: World) -> None:
            with suppress(Rejected):
                await node_rpc(node.node, "recovery begin", app=APP, name="users")
                begun.append(node)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(begin, node)
        assert len(begun) <= 1
