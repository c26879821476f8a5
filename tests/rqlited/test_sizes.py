"""How much a database holds is read from the files of a real rqlited, and the gateway learns who
is full."""

from __future__ import annotations

import json
import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from runtime.machine.quota import KEYED, Full, Quota
from runtime.rqlited import boltdb, raft_log
from runtime.rqlited.monitors.sizes import MIN_BYTES, SizeMonitor
from runtime.rqlited.wal import size
from tests.rqlited.rqlited_world import INCARNATION, NAME, Run, World, world

pytestmark = pytest.mark.real

OTHER = "s1-2-abcd"
ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {}) INSERT INTO t SELECT x, zeroblob(1000) FROM c"
IN_USE = "SELECT (c.page_count - f.freelist_count) * 4096 FROM pragma_page_count c, pragma_freelist_count f"
MIB = 1 << 20


def replicas(*incarnations: str, app: str = "app") -> dict[str, Any]:
    """Return the engine's entries for databases that have a replica here."""
    record = SimpleNamespace(creation=SimpleNamespace(app=app))
    return {key: SimpleNamespace(internal=NAME, record=record) for key in incarnations}


def monitor(
    w: World, here: dict[str, Any], reports: list[Full], one: int = 0, app: int = 0
) -> SizeMonitor:
    return SizeMonitor(
        w.supervisor,
        w.directories,
        here,
        Quota(lambda _: one),
        Quota(lambda _: app),
        reports.append,
    )


async def write(run: Run, *statements: str) -> None:
    async with run.client() as client:
        await client.execute(*statements, within=60)


async def test_database_size_equals_the_pages_in_use(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        async with run.client() as client:
            for statement in (
                "CREATE TABLE t (id INTEGER PRIMARY KEY, b)",
                ROWS.format(20_000),  # its log has an index of several blocks
                *(f"UPDATE t SET b = zeroblob(999) WHERE id = {n}" for n in range(40)),
                "DELETE FROM t WHERE id > 500",
                "",
                "INSERT INTO t(b) VALUES (1)",
                "VACUUM",
                ROWS.format(20_000).replace("x,", "x + 1000,"),
            ):
                if statement:
                    reply = await client.request(
                        "POST", "/db/execute", 60, json.dumps([statement]).encode()
                    )
                    reply.json()
                else:
                    assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
                assert [[size(run.files)]] == await client.query(IN_USE, 5, "none"), statement
        running_size = size(run.files)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.stop()
        assert size(run.files) == running_size > 20 * MIB


async def test_a_database_is_full_until_rows_are_deleted_and_also_while_it_sleeps(
    tmp_path: Path,
) -> None:
    reports: list[Full] = []
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        it = monitor(w, replicas(INCARNATION), reports, one=3 * MIB // 2)
        await write(run, "CREATE TABLE t (id INTEGER PRIMARY KEY, b)", ROWS.format(1_000))
        await it.check()
        assert (reports, it.sizes) == ([], {INCARNATION: size(run.files)})
        assert it.total == size(run.files)
        await write(run, ROWS.format(1_000).replace("x,", "x + 1000,"))
        await it.check()
        full = Full({INCARNATION: KEYED})
        assert reports == [full]
        await run.stop()
        await it.check()
        again = monitor(w, replicas(INCARNATION), reports, one=3 * MIB // 2)
        await again.check()
        assert reports == [full, full], "a node that starts learns it from the file"
        run = await w.start("restart")
        await write(run, "DELETE FROM t WHERE id > 500")
        await it.check()
        assert reports[2:] == [Full()], "without a VACUUM"


async def test_stages_do_not_count_towards_a_quota(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        sizes = monitor(w, replicas(INCARNATION), [], app=MIB)
        await write(run, "INSERT INTO staged VALUES (1, 1, zeroblob(2000000))")
        await sizes.check()
        assert (sizes.sizes, sizes.full) == ({INCARNATION: 0}, Full())


async def test_all_databases_of_an_application_count_together(tmp_path: Path) -> None:
    reports: list[Full] = []
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await write(run, "CREATE TABLE t (id INTEGER PRIMARY KEY, b)", ROWS.format(1_000))
        await run.stop()
        await w.start("bootstrap", incarnation=OTHER)
        here, most = replicas(INCARNATION, OTHER), size(run.files) + MIN_BYTES
        apart = replicas(INCARNATION) | replicas(OTHER, app="another")
        await monitor(w, apart, reports, app=most).check()
        assert reports == []
        it = monitor(w, here, reports, app=most)
        await it.check()
        assert reports == [Full({}, {"app": KEYED})], "one sleeps, and one is empty"
        del here[INCARNATION]
        await it.check()
        assert (reports[1:], [*it.sizes]) == ([Full()], [OTHER]), "it was dropped"
        assert it.total == it.sizes[OTHER]


async def test_raft_log_of_a_small_database_stays_small(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Raft log keeps whole statements, so rows that were deleted long ago could otherwise fill
    the disk."""
    monkeypatch.setattr(raft_log, "LARGE_BATCH", 500_000)
    text = random.Random(0).randbytes(50_000).hex()
    taken: list[int] = []
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        async with run.client() as client:
            await client.execute("CREATE TABLE t (b)", within=5)
            for n in range(100):
                body = json.dumps([["INSERT INTO t VALUES (?)", text], ["DELETE FROM t"]]).encode()
                (await client.request("POST", "/db/execute", 10, body)).json()
                if n % 10 == 9:
                    assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
                    taken.append(run.files.raft_log.stat().st_blocks)
    assert taken[-1] == taken[-5] > taken[0]


async def test_raft_log_keeps_no_more_large_entries_than_a_slow_link_can_send_in_one_batch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft_log, "LARGE_BATCH", 400_000)
    large = json.dumps([["INSERT INTO t VALUES (?)", random.Random(0).randbytes(50_000).hex()]])
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        async with run.client() as client:
            await client.execute("CREATE TABLE t (b)", within=5)
            for _ in range(20):
                (await client.request("POST", "/db/execute", 10, large.encode())).json()
            for _ in range(100):
                await client.execute("INSERT INTO t VALUES (1)", within=5)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.stop()
    sizes = [len(entry.data) for entry in boltdb.backwards(run.files.raft_log)]
    assert len(sizes) > 100, "the small ones stay"
    assert 200_000 < sum(sizes) <= 420_000
    monkeypatch.setattr(raft_log, "LARGE_LOG", sum(sizes[:50]))
    assert raft_log.entries_to_keep(run.files) == 50, "the total size has a limit too"
