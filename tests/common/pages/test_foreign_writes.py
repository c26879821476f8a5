"""A reader rejects a file in which anybody but rqlited has committed a transaction.

See ``specs/design/rqlite.md#other-programs``.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.common.pages import outer, wal_view
from runtime.common.sql import batch
from runtime.common.sql.batch import Batch, Key
from runtime.common.sql.messages import WriterState
from tests.common.pages.replica import Replica, replica_with_sandbox, request, rows_of, stored


def stamp(replica: Replica) -> bool:
    with replica.paths[2].open("r+b") as index:
        return wal_view.stamp(index.fileno(), outer.state_of(replica.paths[0]).commits)


def test_no_request_of_a_writer_looks_like_a_foreign_write(tmp_path: Path) -> None:
    path = stored(tmp_path / "db.sqlite", "CREATE TABLE t (n)")
    with replica_with_sandbox(path) as (replica, sandbox):
        assert stamp(replica)
        assert not stamp(replica)
        keyed = Batch((), keys=[Key("key", "digest", b"outcome", now=5, expired=0)])
        for statements in (
            batch.takeover(7),
            keyed.statements(WriterState(1, 1)),
            keyed.statements(WriterState(0, 2)),  # This one is fenced, and changes nothing.
            batch.stage(WriterState(1, 2), 0, None),
            keyed.statements(WriterState(1, 0)),  # This one is stale, and ends its token.
            batch.end_of(1),
            batch.end_of(2),
            [*batch.takeover(8), *batch.expiry(10)],
        ):
            replica.apply(statements)
            outer.state_of(*replica.paths)
        assert replica.writer_state == WriterState(4, 3)
        replica.checkpoint()
        sandbox.write(request("INSERT INTO t VALUES (1)"))
        assert rows_of(sandbox.read("SELECT n FROM t")) == [(1,)]


@pytest.mark.parametrize(
    "write", ["UPDATE state SET foreign_keys = 0", "CREATE TABLE other (n)", "DELETE FROM trail"]
)
def test_foreign_write_stays_visible_after_checkpoints_and_batches(
    tmp_path: Path, write: str
) -> None:
    path = stored(tmp_path / "db.sqlite", "CREATE TABLE t (n)")
    with replica_with_sandbox(path) as (replica, sandbox):
        stamp(replica)
        assert sandbox.read("SELECT n FROM t").status == "done"
        replica.db.execute(write)
        assert sandbox.read("SELECT n FROM t").status == "damaged"
        replica.checkpoint()
        replica.apply(batch.takeover(7))
        with pytest.raises(outer.Touched):
            outer.state_of(*replica.paths)
