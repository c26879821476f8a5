"""Another program opens the files of replicas. No write is lost, no answer is wrong, writes go on,
and the status names the cause.

Each case has a database of its own, and the cases of a test run side by side on one cluster. See
``specs/design/rqlite.md#other-programs``.
"""

from __future__ import annotations

from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from protocol.wire.records import Origin, Position
from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import newest_snapshot, snapshot_index
from runtime.node.history.directory import History
from runtime.node.rqlited import contents
from tests import other_programs
from tests.launcher import APP, Node, cluster, event
from tests.node.history.bucket.backups import ROWS, eventually, settings, until_backed_up
from tests.node.history.places import any_room
from tests.other_programs import PROGRAMS
from tests.waits import until_all, until_asleep, until_leader

pytestmark = [pytest.mark.real, pytest.mark.long]

COUNT = 40
"""The rows of each database. Each has a page of its own, so a later write of one row does not make
up for the pages that a snapshot has missed."""
WRITE_S = 10.0
"""A write has to succeed within so many seconds after the other program has run."""
AT_ONCE = 3
WRITES = ("new-table", "old-pages")
CHANGES = (*WRITES, "deleted-wal", "open-write")
"""The programs after which an awake replica has to restart. All others are harmless."""


class Case(NamedTuple):
    program: str
    members: str
    """``leader``, ``follower`` or ``all``, by their roles while the database is awake."""
    state: str
    """``awake`` or ``asleep``."""
    file: str = "database"
    """``database`` or ``snapshot``."""

    @property
    def name(self) -> str:
        return "-".join(self)


def files_of(node: Node, name: str) -> ReplicaFiles:
    (rqlite,) = node.data.glob(f"{APP}_{name}/*/rqlite")
    return ReplicaFiles.around(rqlite / "db.sqlite")


async def hibernate(nodes: list[Node], name: str) -> None:
    await until_all(nodes, lambda view: view["state"] in ("active", "idle"), database=name)
    await node_rpc(nodes[0], "sleep", app=APP, name=name)
    await until_asleep(nodes, name, sealed=True)


async def check_reads(nodes: list[Node], name: str, expected: list[int]) -> None:
    """Read through each node, without a wake if the database hibernates."""
    for node in nodes:
        async with node.client() as client:
            reply = await client.post("/v1/database/query", json={"database": name, "sql": ROWS})
        assert reply.status_code == 200, (name, reply.text)
        assert [row["n"] for row in reply.json()["items"]] == expected, name


async def check_copies(nodes: list[Node], name: str, scratch: Path) -> None:
    """Check that the sealed file, the snapshot and the history of each member are all equal, and
    that none has what another program has written."""
    digests: set[bytes] = set()
    for node in nodes:
        files = files_of(node, name)
        history = History(Directories(node.data).histories / files.incarnation)
        origin = Origin(history.id, Position(1, snapshot_index(files)))

        async def is_archived() -> bool:
            return history.timeline().holds(origin)  # noqa: B023

        await eventually(is_archived)
        archived = scratch / f"{name}-{node.peer}"
        await trio.to_thread.run_sync(history.materialize, origin, archived, any_room(scratch))
        for path in (files.database, newest_snapshot(files)[0], archived):
            digests.add(contents.digest_of_file(path))
            with outer.opened(path) as file:
                assert file.state.foreign_keys, path
                assert not file.query("SELECT 1 FROM sqlite_schema WHERE name LIKE '_lite%'"), path
    assert len(digests) == 1, name


async def fill(nodes: list[Node], name: str) -> None:
    """Leave the number 0 in all rows of the snapshots, and the number 1 in those of the WALs."""
    numbers = f"WITH RECURSIVE s(i) AS (SELECT 1 UNION SELECT i + 1 FROM s WHERE i < {COUNT})"
    await nodes[0].execute(name, f"CREATE TABLE t AS {numbers} SELECT 0 n, zeroblob(3000) FROM s")
    await hibernate(nodes, name)
    await nodes[0].execute(name, "UPDATE t SET n = 1")
    await until_all(nodes, lambda view: view["state"] in ("active", "idle"), database=name)


LAST_WRITE = f"UPDATE t SET n = 2 WHERE rowid = {COUNT}"
FINAL_ROWS = [1] * (COUNT - 1) + [2]


async def play(case: Case, nodes: list[Node], scratch: Path) -> None:
    name = case.name
    await fill(nodes, name)
    leader = await until_leader(nodes, name)
    follower = next(node for node in nodes if node is not leader)
    touched = {"leader": [leader], "follower": [follower], "all": nodes}[case.members]
    if case.state == "asleep":
        await hibernate(nodes, name)

    replicas = [files_of(node, name) for node in touched]
    is_live = (case.state, case.file) == ("awake", "database")
    paths = [
        files.database if case.file == "database" else newest_snapshot(files)[0]
        for files in replicas
    ]
    async with other_programs.running(PROGRAMS[case.program], *paths):
        began = trio.current_time()
        await check_reads(nodes, name, [1] * COUNT)
        await nodes[0].execute(name, LAST_WRITE)
        assert trio.current_time() - began < WRITE_S, name
        await check_reads(nodes, name, FINAL_ROWS)
        restarted = event("replica restarted", database=f"{APP}/{name}")
        must_restart = touched if is_live and case.program in CHANGES else []
        for node in must_restart:
            await node.until(restarted)

    await hibernate(nodes, name)
    await check_reads(nodes, name, FINAL_ROWS)
    await check_copies(nodes, name, scratch)
    assert [row["n"] for row in await nodes[0].rows(name, ROWS)] == FINAL_ROWS, name
    await hibernate(nodes, name)
    for node in nodes:
        # Nobody watches the files that no rqlited has open, so only a write leaves a trace there.
        is_noticed = node in touched and (is_live or case.program in WRITES)
        assert node.count(event("replica touched", database=f"{APP}/{name}")) == is_noticed, name
        assert node.count(restarted) == (node in must_restart), name
        assert not node.count(event("replica damaged", database=f"{APP}/{name}")), name


async def play_all(cases: list[Case], directory: Path) -> None:
    (bucket := directory / "bucket").mkdir()
    limiter = trio.CapacityLimiter(AT_ONCE)
    async with cluster(directory, history=settings(directory, str(bucket))) as nodes:

        async def play_in_turn(case: Case) -> None:
            async with limiter:
                await play(case, nodes, directory)

        async with trio.open_nursery() as nursery:
            for case in cases:
                nursery.start_soon(play_in_turn, case)

        rows = {case.name: FINAL_ROWS for case in cases}
        await until_backed_up(directory, str(bucket), **rows)
        problems = (await node_rpc(nodes[0], "cluster status"))["problems"]
        text = next(each["text"] for each in problems if each["kind"] == "replica-touched")
        assert "Another program has opened the files" in text
        assert "`torpor export`, or the backups in a bucket" in text
        assert not any(each["kind"] == "replica-damaged" for each in problems)


async def test_replicas_that_another_program_has_touched_lose_nothing(tmp_path: Path) -> None:
    cases = [
        Case("truncate", "all", "awake"),
        Case("old-pages", "all", "awake"),
        Case("deleted-wal", "leader", "awake"),
        Case("backup", "leader", "awake"),
        Case("open-read", "follower", "awake"),
        Case("new-table", "all", "asleep"),
        Case("old-pages", "all", "asleep", "snapshot"),
    ]
    await play_all(cases, tmp_path)


@pytest.mark.parametrize("members", ["leader", "follower", "all"])
async def test_no_program_makes_a_replica_lose_a_write(tmp_path: Path, members: str) -> None:
    states = ["awake"] if members == "follower" else ["awake", "asleep"]
    cases = [Case(*case) for case in product(PROGRAMS, [members], states)]
    of_snapshots = product(["read", "truncate", "old-pages"], [members], states, ["snapshot"])
    await play_all([*cases, *(Case(*case) for case in of_snapshots)], tmp_path)


DAEMON = """
import threading
def checkpoint_for_ever():
    while True:
        try:
            db = sqlite3.connect(f"file:{path}?mode=rw", uri=True)
            db.executescript("SELECT * FROM state; PRAGMA wal_checkpoint(TRUNCATE)")
            db.close()
        except sqlite3.Error:
            pass
        time.sleep(0.005)
threading.Thread(target=checkpoint_for_ever, daemon=True).start()
"""


@pytest.mark.parametrize("program", [DAEMON, PROGRAMS["open-read"]], ids=["daemon", "reader"])
async def test_program_that_stays_through_hibernations_makes_no_replica_lose_a_write(
    tmp_path: Path, program: str
) -> None:
    """The daemon's checkpoints also come during snapshots and starts. The reader makes a snapshot
    fail."""
    async with cluster(tmp_path) as nodes:
        await fill(nodes, "users")
        rows = [1] * COUNT
        paths = [files_of(node, "users").database for node in nodes]
        async with other_programs.running(program, *paths):
            for number in range(1, 6):
                await nodes[0].execute("users", f"UPDATE t SET n = 0 WHERE rowid = {number}")
                rows[number - 1] = 0
                await until_all(nodes, lambda view: view["state"] in ("active", "idle"))
                await node_rpc(nodes[0], "sleep", app=APP, name="users")
                await until_all(nodes, lambda view: view["phase"] == "hibernating")
                await check_reads(nodes, "users", rows)
        await nodes[0].execute("users", LAST_WRITE)
        await hibernate(nodes, "users")
        await check_reads(nodes, "users", [*rows[:-1], 2])
        await check_copies(nodes, "users", tmp_path)
