"""A Raft group of real rqlited processes starts from an origin."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio
from attrs import evolve

from runtime.common.pages.boltdb import backwards
from runtime.common.pages.snapshot_files import snapshot_end
from runtime.node.rqlited.bootstrap import Materialize
from runtime.node.rqlited.outcomes import OriginMissing
from runtime.node.rqlited.supervisor import Exit, StartSpec
from tests.common.pages.replica import stored
from tests.node.rqlited.rqlited_group import Group, group
from tests.node.rqlited.rqlited_world import INCARNATION, NAME, World, world

pytestmark = pytest.mark.real


def with_rows(*rows: int) -> Materialize:
    # The file is built once, because its head is random, and all members need the same origin.
    with TemporaryDirectory() as directory:
        inserts = (f"INSERT INTO t VALUES ({n})" for n in rows)
        origin = stored(Path(directory, "origin"), "CREATE TABLE t (n)", *inserts).read_bytes()

    async def materialize(path: Path) -> None:
        await trio.Path(path).write_bytes(origin)

    return materialize


async def write(w: World, spec: StartSpec, origin: Materialize | None) -> Exit:
    spec = evolve(
        spec, mode="bootstrap", voters=spec.voters or ((spec.node_id, spec.raft_address),)
    )
    return await w.supervisor.run(spec, lambda _ready: None, materialize=origin)


async def begin(g: Group, generation: int, origin: Materialize, *members: int) -> None:
    for member in members:
        node_id = f"n{member}.{g.incarnation}.{generation}.0"
        g.specs[member] = evolve(g.specs[member], node_id=node_id, generation=generation, index=500)
    voters = tuple((g.specs[member].node_id, g.address(member)) for member in members)
    for member in members:
        ended = await write(g.worlds[member], evolve(g.specs[member], voters=voters), origin)
        assert ended.cause == "bootstrapped"


async def test_P12_two_of_three_members_serve_the_origin_and_the_third_catches_up(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await begin(g, 1, with_rows(1, 2), 0, 1, 2)
        await g.start(0, 1)
        ready = await g.runs[0].until_ready()
        assert ready.voters == g.voters
        assert ready.applied_index >= 500  # a follower may have applied nothing yet
        await g.insert(3)
        while await g.rows(0, "none") != [1, 2, 3]:  # noqa: ASYNC110 (it may be the follower)
            await trio.sleep(0.02)
        snapshot = await g.worlds[0].supervisor.snapshot(g.incarnation, 10)
        assert snapshot.ok
        assert snapshot.applied_index > 500
        await g.start(2)
        await g.stop()
        await g.start()
        assert await g.rows(2) == await g.rows(0, "none") == [1, 2, 3]


async def test_members_of_an_earlier_generation_cannot_overwrite_a_later_one(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        await g.create()
        await g.stop()
        await begin(g, 2, with_rows(7), 0)
        g.launch(0, sources=())
        await g.runs[0].until_ready()
        await g.start(1, 2)
        await g.insert(1, 1)
        with trio.fail_after(30):
            while not any("certificate" in line for line in (*g.lines[1], *g.lines[2])):  # noqa: ASYNC110
                await trio.sleep(0.02)
        assert await g.rows(0) == [7]
        assert g.worlds[0].directories.generation(g.runs[0].files) == 2


async def test_repeated_bootstrap_keeps_the_existing_data(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        await run.insert(1)
        await run.stop()
        assert (await write(w, run.spec, with_rows(9))).cause == "bootstrapped"
        again = w.launch(evolve(run.spec, mode="restart"))
        await again.until_ready()
        assert await again.rows() == [[1]]


async def test_a_bootstrap_that_fails_or_is_stopped_leaves_nothing_to_start(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        spec = w.spec()

        async def missing(_path: Path) -> None:
            raise OriginMissing("history lacks 1.7")

        async def stopped(path: Path) -> None:
            await trio.Path(path).write_bytes(b"half")
            w.supervisor.terminate(spec.incarnation, spec.run, 10)
            await trio.sleep_forever()

        ended = await write(w, spec, missing)
        assert (ended.cause, ended.detail) == ("origin_missing", "history lacks 1.7")
        assert (await write(w, spec, stopped)).cause == "killed"
        assert not w.directories.intact(w.directories.replica(NAME, INCARNATION))
        assert (await write(w, spec, with_rows(4))).cause == "bootstrapped"
        run = w.launch(evolve(spec, mode="restart"))
        await run.until_ready()
        assert await run.rows() == [[4]]


async def test_a_bootstrap_reports_progress_while_its_origin_is_written(
    tmp_path: Path,
) -> None:
    reports: list[None] = []

    async def large(path: Path) -> None:
        with trio.fail_after(30):
            while len(reports) < 2:
                await trio.Path(path).write_bytes(b"page")
                await trio.sleep(0.05)

    async with world(tmp_path) as w:
        ended = await w.supervisor.run(
            w.spec(), lambda _: None, lambda: reports.append(None), large
        )
    assert ended.cause == "bootstrapped"


async def test_bootstrapped_log_begins_at_its_snapshot_and_a_new_member_receives_the_origin(
    tmp_path: Path,
) -> None:
    async with group(tmp_path) as g:
        assert g.specs[0].index == 1
        assert (await write(g.worlds[0], g.specs[0], with_rows(7))).cause == "bootstrapped"
        await g.start(0)
        await g.insert(8)
        *_, first = backwards(g.runs[0].files.raft_log)
        assert (first.term, first.index) == snapshot_end(g.runs[0].files)
        await g.launch(1, "join", join=(g.address(0),)).until_ready()
        await g.insert(9)
        await g.stop(1)
        await g.start(1)
        assert (await g.rows(1, "none"))[:2] == [7, 8]
