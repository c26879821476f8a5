"""The digest of a replica's contents is equal wherever the same log was applied, whatever else
happened to the process, and differs if a row differs (P34)."""

from __future__ import annotations

import contextlib
from functools import partial
from pathlib import Path
from random import Random

import apsw
import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.machine.directories import Directories, ReplicaFiles
from runtime.rqlited import contents
from runtime.rqlited.http import RqliteError
from tests.rqlited.rqlited_world import INCARNATION, Run, world

STATEMENTS = (
    "INSERT INTO t (v) SELECT hex(zeroblob(i * 30)) FROM n",
    "INSERT INTO t (v) SELECT i || v FROM t, n WHERE i < 5 LIMIT 300",
    "DELETE FROM t WHERE id % 3 = 0",
    "UPDATE t SET v = v || 'longer' WHERE id % 5 = 1",
    "DROP TABLE u",
    "CREATE TABLE IF NOT EXISTS u AS SELECT substr(v, 1, 3000) AS v FROM t",
    "CREATE INDEX IF NOT EXISTS by_v ON t (v)",
    "DROP INDEX IF EXISTS by_v",
    "DELETE FROM t",
)
SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
    "CREATE TABLE u (v)",
    (
        "CREATE TABLE n AS WITH RECURSIVE x(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM x "
        "WHERE i < 60) SELECT i FROM x"
    ),
)


def copy(data: Path, name: str) -> tuple[apsw.Connection, ReplicaFiles]:
    """A database as rqlited keeps it: with a write-ahead log that is folded in only on request."""
    files = Directories(data).replica("app_users", name)
    files.rqlite.mkdir(parents=True)
    connection = apsw.Connection(str(files.database))
    for statement in ("PRAGMA journal_mode=WAL", "PRAGMA wal_autocheckpoint=0", *SCHEMA):
        connection.execute(statement)
    return connection, files


@settings(max_examples=40, deadline=None)
@given(
    st.lists(st.sampled_from(STATEMENTS), min_size=1, max_size=8),
    st.lists(st.integers(0, 8), max_size=3),
    st.integers(0, 8),
)
def test_P34_replicas_with_the_same_writes_have_equal_digests_regardless_of_checkpoints(
    tmp_path_factory: pytest.TempPathFactory,
    statements: list[str],
    folded: list[int],
    reopened: int,
) -> None:
    data = tmp_path_factory.mktemp("copies")
    (one, first), (other, second) = copy(data, "one"), copy(data, "other")
    for number, statement in enumerate(statements):
        for connection in (one, other):
            try:
                connection.execute(statement)
            except apsw.SQLError:
                assert statement == "DROP TABLE u"
        if number in folded:
            other.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        if number == reopened:
            other.close()
            other = apsw.Connection(str(second.database))
            other.execute("PRAGMA wal_autocheckpoint=0").fetchall()
            other.execute("SELECT count(*) FROM sqlite_schema").fetchall()
    read = partial(contents.digest, scratch=data, thorough=True)
    assert read(first) == read(second)
    bytes_of = partial(contents.digest, scratch=data, thorough=False)
    before = bytes_of(first)
    one.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    assert bytes_of(first) == before, "folding changes nothing"
    assert read(first) == read(second)
    other.execute("INSERT INTO t (v) VALUES ('one more')")
    assert read(first) != read(second)
    assert bytes_of(first) != bytes_of(second)
    one.close()
    other.close()


def test_P34_truncated_file_matches_no_digest_or_is_unreadable(tmp_path: Path) -> None:
    connection, files = copy(tmp_path, "one")
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    whole = files.database.read_bytes()
    files.database.write_bytes(whole[:5000])
    assert len({contents.digest(files, tmp_path, thorough=True) for _ in range(2)}) == 2
    files.database.write_bytes(whole[:10])
    with pytest.raises(contents.Unreadable):
        contents.digest(files, tmp_path, thorough=False)
    connection.close()


@pytest.mark.parametrize("leaves", [0, 1023])
def test_file_with_a_damaged_freelist_matches_no_digest(tmp_path: Path, leaves: int) -> None:
    """The first page of the freelist names itself as its successor, or claims more entries than
    fit."""
    connection, files = copy(tmp_path, "one")
    connection.execute("INSERT INTO t (v) SELECT hex(zeroblob(3000)) FROM n")
    connection.execute("DELETE FROM t")
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    whole = bytearray(files.database.read_bytes())
    trunk = int.from_bytes(whole[32:36], "big")
    assert trunk
    at = (trunk - 1) * 4096
    whole[at : at + 8] = trunk.to_bytes(4, "big") + leaves.to_bytes(4, "big")
    files.database.write_bytes(whole)
    assert len({contents.digest(files, tmp_path, thorough=False) for _ in range(2)}) == 2
    connection.close()


@pytest.mark.real
async def test_P34_a_live_file_is_read_without_disturbing_its_rqlited(tmp_path: Path) -> None:
    """The digest of the live file must equal the digest after the next snapshot, and its rows must
    be the same after a restart."""

    async def digest(run: Run, *, thorough: bool = False) -> bytes:
        return await trio.to_thread.run_sync(
            partial(contents.digest, run.files, run.files.temporary, thorough=thorough)
        )

    chance = Random(7)
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        for _ in range(4):
            async with run.client() as client:
                for statement in (*SCHEMA, *chance.choices(STATEMENTS, k=4)):
                    with contextlib.suppress(RqliteError):  # some are good for one time
                        await client.execute(statement, within=10)
            live, rows = await digest(run), await digest(run, thorough=True)
            assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
            assert (await digest(run), await digest(run, thorough=True)) == (live, rows)
            await run.stop()
            run = await w.start("restart")
            assert await digest(run, thorough=True) == rows
