"""How much a database holds is read from the files of a real rqlited, and the gateway learns who
is full."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from runtime.common.machine.quota import KEYED, Full, Quota
from runtime.common.pages import boltdb
from runtime.common.pages.layout import PAGE, USABLE
from runtime.common.sql import batch
from runtime.common.sql.messages import encode
from runtime.node.rqlited import raft_log
from runtime.node.rqlited.monitors.sizes import MIN_BYTES, SizeMonitor
from runtime.node.rqlited.wal import size
from tests.node.rqlited.rqlited_world import INCARNATION, NAME, World, world

pytestmark = [pytest.mark.real, pytest.mark.long]

OTHER = "s1-2-abcd"
IN_USE = "SELECT (c.page_count - f.freelist_count) * 4096 FROM pragma_page_count c, pragma_freelist_count f"
MIB = 1 << 20


def replicas(*incarnations: str, app: str = "app") -> dict[str, Any]:
    """Return the engine's entries for databases that have a replica here."""
    creation = SimpleNamespace(app=app, internal=NAME)
    return {
        key: SimpleNamespace(record=SimpleNamespace(creation=creation, incarnation=key))
        for key in incarnations
    }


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


async def test_database_size_equals_the_pages_in_use(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")

        async def snapshot() -> None:
            assert (await w.supervisor.snapshot(INCARNATION, 10)).ok

        for change in (
            partial(run.grow, 9 * MIB),  # With its stages, the log has an index of several blocks.
            partial(run.insert, 1),
            partial(run.insert, 2),
            partial(run.execute, "DELETE FROM padding"),
            snapshot,
            partial(run.grow, MIB),
        ):
            await change()
            async with run.client() as client:
                assert [[size(run.files)]] == await client.query(IN_USE, 5, "none"), change
        running_size = size(run.files)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.stop()
        assert size(run.files) == running_size > MIB


async def test_a_database_is_full_until_rows_are_deleted_and_also_while_it_sleeps(
    tmp_path: Path,
) -> None:
    reports: list[Full] = []
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        it = monitor(w, replicas(INCARNATION), reports, one=3 * MIB // 2)
        await run.grow(MIB)
        await it.check()
        assert (reports, it.sizes) == ([], {INCARNATION: size(run.files)})
        assert it.total == size(run.files)
        await run.grow(MIB)
        await it.check()
        full = Full({INCARNATION: KEYED})
        assert reports == [full]
        await run.stop()
        await it.check()
        again = monitor(w, replicas(INCARNATION), reports, one=3 * MIB // 2)
        await again.check()
        assert reports == [full, full], "a node that starts learns it from the file"
        run = await w.start("restart")
        await run.execute("DELETE FROM padding WHERE rowid = 2")
        await it.check()
        assert reports[2:] == [Full()], "without a VACUUM"


async def test_stages_do_not_count_towards_a_quota(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        sizes = monitor(w, replicas(INCARNATION), [], app=MIB)
        edits = encode({page * PAGE: bytes(USABLE) for page in range(1, 129)})
        for number in range(4):
            await run.send(batch.stage(await run.writer_state(), number, edits))
        await sizes.check()
        assert (sizes.sizes, sizes.full) == ({INCARNATION: 0}, Full())


async def test_all_databases_of_an_application_count_together(tmp_path: Path) -> None:
    reports: list[Full] = []
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.grow(MIB)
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
        it.changed(INCARNATION)
        await it.check()
        assert (reports[1:], [*it.sizes]) == ([Full()], [OTHER]), "it was dropped"
        assert it.total == it.sizes[OTHER]


async def test_replica_that_arrives_while_another_leaves_is_counted(tmp_path: Path) -> None:
    """The number of replicas does not change."""
    async with world(tmp_path) as w:
        here = replicas(INCARNATION)
        sizes = monitor(w, here, [], app=MIB)
        await sizes.check()

        del here[INCARNATION]
        sizes.changed(INCARNATION)
        here |= replicas(OTHER, app="another")
        await sizes.check()

        assert (sizes.room("app"), sizes.room("another")) == (MIB, MIB - MIN_BYTES)


async def test_raft_log_of_a_small_database_stays_small(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Raft log keeps whole batches, so rows that were deleted long ago could otherwise fill
    the disk."""
    monkeypatch.setattr(raft_log, "LARGE_BATCH", 500_000)
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.grow(1)
        for n in range(100):
            await run.execute("UPDATE padding SET b = randomblob(50000)")
            if n % 10 == 9:
                assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
                entries = boltdb.backwards(run.files.raft_log)
                assert sum(len(entry.data) for entry in entries) <= raft_log.LARGE_BATCH
    # The file's exact size varies from run to run, with the free pages that BoltDB happens to reuse.
    assert run.files.raft_log.stat().st_blocks * 512 < 100 * 50_000 / 2


async def test_raft_log_keeps_no_more_large_entries_than_a_slow_link_can_send_in_one_batch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft_log, "LARGE_BATCH", 400_000)
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        for _ in range(20):
            await run.grow(50_000)
        for n in range(100):
            await run.insert(n)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.stop()
    sizes = [len(entry.data) for entry in boltdb.backwards(run.files.raft_log)]
    assert len(sizes) > 100, "the small ones stay"
    assert 200_000 < sum(sizes) <= 420_000
    monkeypatch.setattr(raft_log, "LARGE_LOG", sum(sizes[:50]))
    assert raft_log.entries_to_keep(run.files) == 50, "the total size has a limit too"
