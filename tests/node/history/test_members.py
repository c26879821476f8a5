"""History on real nodes: each position has what plain SQLite had after the same statements."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import apsw
import pytest

from protocol.wire.records import Origin, Position
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import boltdb, convert, outer
from runtime.common.pages.snapshot_files import snapshot_index
from runtime.node.history import commands
from runtime.node.history.archiver import KEPT_AT_REST
from runtime.node.history.directory import History, log_writes
from runtime.node.history.errors import Gap
from tests.cluster.actions import die
from tests.common.sql.database import Database, Step, contents, plain, query
from tests.launcher import Node, blocking
from tests.node.history.places import any_room
from tests.waits import until

pytestmark = [pytest.mark.real, pytest.mark.slow]


STEPS: list[Step] = [
    "CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, v CHECK (v > 0))",
    "CREATE TABLE child (p REFERENCES parent ON DELETE CASCADE, k, b, PRIMARY KEY (p, k)) WITHOUT ROWID",
    "CREATE VIRTUAL TABLE search USING fts5(name)",
    "CREATE TRIGGER found AFTER INSERT ON parent BEGIN INSERT INTO search VALUES (new.name); END",
    "INSERT INTO parent (name, v) VALUES ('ada', 1.1), ('grace', 9223372036854775807), ('', 9e999)",
    ("INSERT INTO child VALUES (1, ?, ?), (2, ?, ?)", ["ü\0x", bytes(range(256)), -(2**63), b""]),
    "INSERT INTO parent (name) VALUES ('ada')",
    "ALTER TABLE parent ADD COLUMN twice AS (v * 2)",
    "CREATE INDEX by_name ON parent (lower(name)) WHERE v < 5",
    "CREATE TABLE many AS WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 3000) SELECT i, i / 7.0 AS r FROM n",
    "DELETE FROM parent WHERE id = 1",
    "UPDATE many SET r = NULL WHERE i % 3 = 0",
    "ALTER TABLE many RENAME TO few",
    "DELETE FROM few WHERE i % 50",
    "VACUUM",
    "PRAGMA user_version = 7",
    "ALTER TABLE few DROP COLUMN r",
    "DROP TRIGGER found",
    "INSERT INTO parent (name, v) VALUES ('last', 2)",
    "DROP TABLE search",
    "CREATE TABLE staged AS SELECT printf('%.*c', 1200000, 'x') AS large",
    "UPDATE staged SET large = 0",
]


@pytest.fixture
def db(three: list[Node]) -> Iterator[Database]:
    with closing(Database(three, f"d{secrets.token_hex(4)}")) as database:
        database.must("database/create")
        yield database


def replicas(db: Database) -> list[tuple[ReplicaFiles, History]]:
    until(lambda: len(db.files()) == 3)
    places = [Directories(file.parents[3]) for file in db.files()]
    incarnation = db.files()[0].parents[1].name
    return [
        (
            place.replica(f"{db.nodes[0].app}_{db.name}", incarnation),
            History(place.histories / incarnation),
        )
        for place in places
    ]


def snapshot(db: Database) -> None:
    """Write so much that each member takes a snapshot, and archives."""
    before = [snapshot_index(files) for files, _ in replicas(db)]
    db.run("CREATE TABLE ballast AS SELECT zeroblob(9000000) AS b", "DROP TABLE ballast")
    for (files, history), index in zip(replicas(db), before, strict=True):
        until(lambda f=files, h=history, i=index: i < snapshot_index(f) <= h.timeline().archived(1))


def materialized(history: History, index: int, file: Path) -> dict[str, Any]:
    history.materialize(Origin(history.id, Position(1, index)), file, any_room(file.parent))
    with outer.opened(file) as restored:
        convert.unwrap(restored, inner := file.with_suffix(".inner"))
    with closing(plain(str(inner))) as connection:
        return contents(connection)


def test_H3_contents_at_each_position_equal_those_of_plain_sqlite(
    db: Database, tmp_path: Path
) -> None:
    expected: dict[str, dict[str, Any]] = {}
    with closing(plain()) as oracle:
        for number, step in enumerate(STEPS):
            sql, args = (step, ()) if isinstance(step, str) else step
            with suppress(apsw.ConstraintError):
                oracle.execute(sql, args).fetchall()
                for _ in range(2):
                    db.must("database/sql", {"Idempotency-Key": f"key-{number}"}, **query(step))
                expected[sql] = contents(oracle)
    snapshot(db)

    members = [history for _, history in replicas(db)]
    first = members[0]
    writes = [*first.between(1, 1, first.timeline().archived(1))]
    assert all(abs(write.time / 1e9 - time.time()) < 600 for write in writes)
    indexes = {
        text: write.index
        for write in writes
        for origin in commands.descriptions(write.command)
        for text in origin["sql"]
    }
    for number, (sql, wanted) in enumerate(expected.items()):
        index = next(index for text, index in indexes.items() if sql.startswith(text))
        assert materialized(members[number % 3], index, tmp_path / str(number)) == wanted, sql
    with outer.opened(tmp_path / str(len(expected) - 1)) as restored:
        assert restored.query("SELECT count(*) FROM keys") == [(len(expected),)]


@pytest.mark.long
def test_H2_hibernating_replica_drops_the_log_entries_that_history_has(db: Database) -> None:
    db.run("CREATE TABLE t (n)")
    for number in range(2 * KEPT_AT_REST):
        db.run(("INSERT INTO t VALUES (?)", [number]))
    db.seal_and_wake()
    db.run("DELETE FROM t")
    db.seal_and_wake()
    for files, history in replicas(db):
        assert len([*boltdb.backwards(files.raft_log)]) < 2 * KEPT_AT_REST
        assert len([*history.between(1, 1, snapshot_index(files))]) >= 2 * KEPT_AT_REST + 2


@pytest.mark.long
def test_H2_truncated_raft_log_is_archived_and_a_member_that_missed_it_fetches_its_gap(
    three: list[Node], db: Database, tmp_path: Path
) -> None:
    def write_until_cut(members: list[tuple[ReplicaFiles, History]]) -> None:
        """A snapshot keeps only the last few of such large entries."""
        before = max(snapshot_index(files) for files, _ in members)
        for _ in range(5):
            db.run("INSERT INTO t VALUES (randomblob(2500000))")
        until(lambda: all(snapshot_index(files) > before for files, _ in members))

    db.run("CREATE TABLE t (b)")
    *others, away = replicas(db)
    blocking(die, three[-1])
    with closing(Database(three[:-1], db.name)) as db:
        for _ in range(2):
            write_until_cut(others)
        files, history = others[0]
        with pytest.raises(Gap):
            next(log_writes(files, 3, 4))
        missed = snapshot_index(files)
        until(lambda: history.timeline().covers(1, 1, missed))
        blocking(three[-1].start)
        until(lambda: snapshot_index(away[0]) >= missed)
        write_until_cut([away])
    until(lambda: away[1].timeline().covers(1, 1, missed))
    early = [*history.between(1, 1, missed)][3].index
    assert materialized(away[1], early, tmp_path / "a") == materialized(
        history, early, tmp_path / "b"
    )
