"""The node compares a replica's file with its log, and no snapshot keeps a missed entry.

See ``specs/design/writes.md#the-log-decides``.
"""

from __future__ import annotations

import json
import random
import secrets
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from runtime.common.pages import log_check
from runtime.common.pages.layout import PAGE, USABLE
from runtime.common.pages.log_check import Comparison, LogCheck, Row, row_of
from runtime.common.sql import batch
from runtime.common.sql.messages import ChangeSet, WriterState
from runtime.node.rqlited import running, verification
from runtime.node.rqlited.http import RqliteError
from tests.node.rqlited.rqlited_world import INCARNATION, Run, World, without_proofs, world
from tests.syscalls import failing

pytestmark = [pytest.mark.real, pytest.mark.tools]

FIRST = batch.Batch(()).statements(WriterState(0, 0))
NO_EDITS = ChangeSet(base=0, head=1, stages=0, edits={}, growth=0)
with_and_without = pytest.mark.parametrize("ablated", [False, True], ids=["with", "without"])


def maybe_dated(chance: random.Random, statements: list[batch.Sql]) -> list[batch.Sql]:
    """Return the statements as this release sends them, or as 0.3.0 did."""
    return chance.choice((batch.dated(statements, 1 << 60), statements))


async def take_over(run: Run, statements: list[batch.Sql]) -> None:
    async with run.client() as client:
        body = json.dumps(statements).encode()
        await client.request("POST", "/db/request?transaction&noparse", 10, body)


def row(run: Run) -> Row:
    return row_of(run.files.database, run.files.wal, run.files.wal_index)


async def is_intact(w: World) -> bool:
    with suppress(RqliteError):
        return (await w.supervisor.running()[0].verify()).lacks is None
    return False


async def test_log_leads_to_the_row_that_SQLite_computes(tmp_path: Path) -> None:
    """Most of these batches are fenced or stale, and none may look like a missed one."""
    chance = random.Random(0)
    async with world(tmp_path) as w:
        run = await w.start()
        check = LogCheck(run.files)
        check.compare()
        for step in range(300):
            before = row(run)
            # A batch that is ahead clears the head for good, so those come last.
            offsets = (-1, 0, 0) if step < 270 else (-1, 0, 1)
            epoch, batches = (max(0, number + chance.choice(offsets)) for number in before[:2])
            changes = replace(NO_EDITS, base=chance.choice((before.head or 0, 7)), head=step)
            descriptions = [secrets.token_hex(chance.choice((1, 3000)))]
            written = batch.Batch(descriptions, chance.choice((changes, None)))
            statements = written.statements(WriterState(epoch, batches))
            match chance.randrange(6):
                case 0:
                    writer = chance.getrandbits(62) + 1
                    await take_over(run, maybe_dated(chance, batch.takeover(writer)))
                case 1:
                    await take_over(run, maybe_dated(chance, batch.end_of(epoch)))
                case 2:  # rqlited compresses a request with this many statements.
                    await run.to_raft_port(statements + [["DELETE FROM staged WHERE 0"]] * 600)
                case _:
                    await run.to_raft_port(statements)
            assert check.compare_quickly() == Comparison(row(run), None)
            if step == 100:
                assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        assert LogCheck(run.files).compare() == Comparison(row(run), None)
        assert row(run).head is None


@with_and_without
async def test_replica_that_has_missed_a_batch_takes_no_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    if ablated:
        monkeypatch.setattr(Comparison, "differs", lambda *_: False)
    async with world(tmp_path) as w:
        run = await w.start()
        with failing(w.supervisor.pids().values()):
            await run.to_raft_port(FIRST)
        assert row(run).batches == 0
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok == ablated
        await run.stop()
        assert row(await w.start("restart")).batches == (0 if ablated else 1)


async def test_snapshot_fails_if_a_batch_is_missed_after_its_first_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        http = w.supervisor.running()[0].http
        snapshot = http.snapshot

        async def miss_a_batch_first(kept: int, within: float) -> None:
            with failing(w.supervisor.pids().values()):
                await run.to_raft_port(FIRST)
            await snapshot(kept, within)

        monkeypatch.setattr(http, "snapshot", miss_a_batch_first)
        assert not (await w.supervisor.snapshot(INCARNATION, 10)).ok


async def test_orderly_stop_does_not_make_a_missed_batch_permanent(tmp_path: Path) -> None:
    """Later versions of rqlite take a snapshot when they stop."""
    async with world(tmp_path) as w:
        run = await w.start()
        with failing(w.supervisor.pids().values()):
            await run.to_raft_port(FIRST)
        assert row(run).batches == 0
        assert (await run.stop()).cause == "stopped"
        assert row(await w.start("restart")).batches == 1


@with_and_without
async def test_snapshot_whose_checkpoint_fails_silently_is_completed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    for module in (running, verification, log_check) if ablated else ():
        monkeypatch.setattr(module, "is_unfinished", lambda _: False)
    if ablated:
        without_proofs(monkeypatch)  # They would notice the missing pages too.
    async with world(tmp_path) as w:
        run = await w.start()
        await run.to_raft_port(FIRST)
        with failing(w.supervisor.pids().values(), r"pwrite64 .*/rsnapshots/.*\.db$"):
            assert (await w.supervisor.snapshot(INCARNATION, 10)).ok == ablated
        await run.stop()
        assert row(await w.start("restart")).batches == (0 if ablated else 1)


async def test_batch_that_SQLite_always_rejects_does_not_restart_a_replica_for_ever(
    tmp_path: Path,
) -> None:
    changes = replace(NO_EDITS, edits={PAGE + USABLE: b"mismatch"})
    async with world(tmp_path) as w:
        run = await w.start()
        await run.to_raft_port(batch.Batch((), changes).statements(WriterState(0, 0)))
        for _ in range(2):
            assert not await is_intact(w)
            await run.until_ended()
            run = await w.start("restart")
        await run.to_raft_port(FIRST)
        assert await is_intact(w)
        assert row(run).batches == 1
