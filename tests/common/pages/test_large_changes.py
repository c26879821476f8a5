"""A transaction's pages spill to the disk, so its size is not bounded by memory."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from bisect import bisect_left
from functools import partial
from itertools import count
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from runtime.common.pages import convert, outer
from runtime.common.pages.layout import PAGE, STORED, USABLE
from runtime.common.requests.problems import ApiError
from runtime.common.sql import batch
from runtime.common.sql.messages import ChangeSet, SandboxJob, WriterState, encode
from runtime.gateway.pool.stages import Stages
from runtime.gateway.pool.storage import Storage
from tests.common.pages.model import series
from tests.common.pages.replica import LIMITS, replica_with_sandbox, request, rows_of

FILL = f"CREATE TABLE t AS {series(3000)} SELECT i, randomblob(4000) AS v FROM s"

WITHIN_MEMORY = """
import resource, sys
from pathlib import Path
from msgspec.structs import replace
from runtime.common.confinement.limits import _address_space
from runtime.sandbox.session.connection import Connection
from runtime.sandbox.session.runner import Runner
from runtime.common.sql.messages import SandboxJob, WriterState
from tests.common.pages.replica import LIMITS, request

limits = replace(LIMITS, scratch=sys.argv[1])
resource.setrlimit(resource.RLIMIT_AS, (_address_space() + (40 << 20),) * 2)
runner = Runner(Connection((), limits), limits, lambda edits: None)
reply = runner.run(SandboxJob("", [request(*sys.argv[2:])], WriterState()))
print(reply.outcomes[0].error or reply.changes.growth)
"""


@pytest.mark.slow
@pytest.mark.parametrize("spills", [True, False])
def test_transaction_and_vacuum_may_be_larger_than_the_memory(tmp_path: Path, spills: bool) -> None:
    statements = (
        f"CREATE TABLE t AS {series(60)} SELECT i, zeroblob(1000000) AS v FROM s",
        *("BEGIN", "SAVEPOINT a", "UPDATE t SET i = -1000000", "CREATE INDEX x ON t (i)", "COMMIT"),
        "VACUUM",
    )
    scratch = str(tmp_path) if spills else ""
    command = [sys.executable, "-c", WITHIN_MEMORY, scratch, *statements]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if spills:
        assert int(printed) * PAGE > 60_000_000
    else:
        assert "max_session_memory" in printed
    assert not [*tmp_path.iterdir()]


def test_transaction_fails_before_it_fills_the_disk(tmp_path: Path) -> None:
    limits = replace(LIMITS, scratch=str(tmp_path), keep_free=2 * shutil.disk_usage(tmp_path).free)
    with replica_with_sandbox(tmp_path / "db", limits) as (_, sandbox):
        reply = sandbox.prepare(request(FILL))
    error = reply.outcomes[0].error
    assert (reply.changes, error and error.type) == (None, "storage-low")


def test_temporary_files_of_a_write_are_bounded_by_the_quota(tmp_path: Path) -> None:
    limits = replace(LIMITS, scratch=str(tmp_path), database_bytes=3 << 20)
    with replica_with_sandbox(tmp_path / "db", limits) as (_, sandbox):
        temporary = f"CREATE TEMP TABLE t AS {series(20)} SELECT zeroblob(1000000) FROM s"
        reply = sandbox.prepare(request("BEGIN IMMEDIATE", temporary, "DROP TABLE t", "COMMIT"))
    error = reply.outcomes[0].error
    assert (reply.changes, error and error.type) == (None, "quota-reached")


@pytest.mark.slow
def test_file_shrinks_after_a_staged_transaction_and_a_delete(tmp_path: Path) -> None:
    with replica_with_sandbox(tmp_path / "db") as (replica, sandbox):
        reply = sandbox.write(request(FILL))
        assert reply.changes is not None
        assert reply.changes.stages > 20
        replica.checkpoint()
        ((pages,),) = rows_of(sandbox.read("PRAGMA page_count"))
        assert replica.paths[0].stat().st_size < 1.02 * pages * PAGE
        sandbox.write(request("DELETE FROM t"))
        replica.checkpoint()
        assert replica.paths[0].stat().st_size < 20 * PAGE


@pytest.mark.slow
def test_batch_that_applies_stages_writes_each_page_about_once(tmp_path: Path) -> None:
    """Without the pragmas of a stage, SQLite also writes a journal, and the deleted stages."""
    with replica_with_sandbox(tmp_path / "db") as (replica, sandbox):
        sandbox.write(request(FILL))
        reply = sandbox.prepare(request("UPDATE t SET v = randomblob(4000 + i % 2 * 500)"))
        assert reply.changes is not None
        *stages, last = sandbox.batches(reply, replica.writer_state)
        assert all(map(replica.apply, stages))
        before = psutil.Process().io_counters().write_chars
        assert replica.apply(last)
        written = psutil.Process().io_counters().write_chars - before
    assert written < 1.3 * reply.changes.pages * PAGE


def test_change_that_gets_a_full_snapshot_needs_room_for_the_whole_database(tmp_path: Path) -> None:
    limits = replace(LIMITS, scratch=str(tmp_path), largest_incremental=4000 * PAGE)
    stages, in_use = Stages(limits, Storage()), 2 * shutil.disk_usage(tmp_path).free // PAGE
    asyncio.run(stages.check_room(2000, in_use))
    with pytest.raises(ApiError, match="change less at a time"):
        asyncio.run(stages.check_room(2001, in_use))


@pytest.mark.slow
def test_free_pages_take_no_disk_space_in_an_unwrapped_file(tmp_path: Path) -> None:
    with replica_with_sandbox(tmp_path / "db") as (replica, sandbox):
        sandbox.write(request(FILL, "DELETE FROM t"))
        with outer.opened(*replica.paths) as file:
            convert.unwrap(file, tmp_path / "inner")
    written = (tmp_path / "inner").stat()
    assert written.st_blocks * 512 < written.st_size / 10


@pytest.mark.slow
def test_small_change_set_is_rejected_if_its_pages_do_not_fit_on_the_disk(tmp_path: Path) -> None:
    with replica_with_sandbox(tmp_path / "db") as (_, sandbox):
        sandbox.write(request(FILL))
        changes = sandbox.prepare(request("DROP TABLE t")).changes
    assert changes is not None
    assert not changes.stages
    limits = replace(LIMITS, scratch=str(tmp_path), keep_free=2 * shutil.disk_usage(tmp_path).free)
    with pytest.raises(ApiError, match="change less at a time"):
        asyncio.run(Stages(limits, Storage()).check_room(changes.pages))


@pytest.mark.slow
def test_session_write_that_times_out_while_it_commits_has_no_effect(tmp_path: Path) -> None:
    """SQLite checks the deadline after so many instructions, which may be after the commit."""
    with replica_with_sandbox(tmp_path / "db") as (replica, sandbox):
        sandbox.write(request("CREATE TABLE t (n)"))

        def timed_out(rows: int, width: int) -> bool:
            # A cached statement would keep its count of instructions, so each text is new.
            late = request(
                f"{series(rows)} INSERT INTO t SELECT {next(unique)}{' + i' * width} FROM s"
            )
            late.seconds = 0
            reply = sandbox.run(SandboxJob("", [late], replica.writer_state, session="open"))
            sandbox.runner.reset()
            assert (reply.outcomes[0].error is None) == (reply.changes is not None)
            return reply.changes is None

        unique = count()
        for width in range(6):
            assert 0 < bisect_left(range(1, 3000), True, key=partial(timed_out, width=width)) < 2999


@pytest.mark.parametrize(
    ("at", "size"),
    [(0, 1), (-PAGE, 1), (1 << 60, 1), (PAGE + 1, STORED), (PAGE + USABLE, 4), (PAGE + 4000, 53)],
)
def test_worker_rejects_an_edit_outside_its_page(at: int, size: int) -> None:
    edits = {at: bytes(size)}
    with pytest.raises(batch.Invalid):
        batch.stage(WriterState(), 0, encode(edits))
    with pytest.raises(batch.Invalid):
        batch.Batch((), ChangeSet(0, 1, 0, edits, 0)).statements(WriterState())
