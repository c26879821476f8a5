"""rqlited never runs a tenant's SQL. What it has run is in each member's Raft log."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from runtime.common.pages.boltdb import between
from runtime.common.pages.layout import PAGE
from runtime.common.sql import batch
from runtime.common.sql.messages import ChangeSet, WriterState, encode
from runtime.node.history import commands
from tests.common.sql.database import Database, Session
from tests.common.sql.hrana import Stream
from tests.waits import until

pytestmark = pytest.mark.real

MARK = "tenant"
"""Every name and value of the workload has this word."""
MIGRATION = """CREATE TABLE tenant_t (tenant_a DEFAULT 'tenant', tenant_g AS (length(tenant_a)));
    CREATE VIRTUAL TABLE tenant_f USING fts5(tenant_x);
    CREATE TRIGGER tenant_add AFTER INSERT ON tenant_t BEGIN
        INSERT INTO tenant_f VALUES ('tenant');
    END"""
INSERT = "INSERT INTO tenant_t (tenant_a) VALUES ('tenant')"
READ = "SELECT count(*) FROM tenant_t"


def shape(sql: str) -> str:
    return re.sub(r"\d+", "0", sql)


def shapes(*batches: list[batch.Sql]) -> set[str]:
    return {shape(sql) for statements in batches for sql, *_ in batch.dated(statements, 0)}


def run_workload(db: Database) -> None:
    """Use each kind of request, and make each kind of change."""
    db.must("database/settings", foreign_keys=False)
    node, push = db.nodes[0], {"match": db.name, "files": {"1.sql": MIGRATION}, "eager": True}
    url = f"{node.gateway}/v1/admin/migration/push"
    db.http.post(url, json=push, headers={"X-API-Key": node.key}).raise_for_status()
    until(lambda: db.run("SELECT * FROM sqlite_schema"))
    db.must("database/sql", {"Idempotency-Key": "key"}, sql=INSERT)
    db.batch("CREATE INDEX tenant_i ON tenant_t (lower(tenant_a))", INSERT)
    Session(db).run("BEGIN", "ALTER TABLE tenant_t ADD tenant_b", INSERT, "COMMIT")
    Stream(db).run(INSERT)
    db.run(
        "CREATE TABLE tenant_big AS SELECT randomblob(700000) AS tenant_v",
        "DROP TABLE tenant_big; ANALYZE tenant_t; PRAGMA user_version = 7",
        "VACUUM",
    )
    assert db.must("database/query", sql=READ, consistency="strong", format="rows")["rows"] == [[4]]


def test_rqlited_receives_only_internal_statements_and_no_tenant_sql(db: Database) -> None:
    at, edits = WriterState(), {PAGE: b""}
    changes, key = ChangeSet(0, 1, 1, edits, 0, []), batch.Key("", "", b"", 0, 0)
    ours = shapes(
        batch.takeover(0),
        batch.stage(at, 0, encode(edits)),
        batch.Batch((), changes, [key], foreign_keys=True).statements(at),
        batch.Batch((), replace(changes, is_whole=True)).statements(at),
    )
    # These follow a fault, or trim the trail if a random head says so.
    occasional = shapes(batch.end_of(0), batch.Batch((), replace(changes, head=0)).statements(at))

    run_workload(db)
    db.states()
    assert len(db.files()) == 3
    for file in db.files():
        texts = set[str]()
        for entry in between(file.with_name("raft.db"), 1, 2**62):
            command = entry.command()
            if command is None:
                continue
            if entry.write() is None:
                assert MARK.encode() not in command
                continue
            for n, statement in enumerate(commands.request(command).statements):
                sql, arguments = commands.statement(statement)
                texts.add(sql)
                # The argument of the fence is the description, which only `torpor history` reads.
                # Blobs are the bytes of pages.
                others = [value for value in arguments if n and not isinstance(value, bytes)]
                assert MARK not in sql + repr(others)
        assert ours <= {*map(shape, texts)} <= ours | occasional


def test_a_byte_of_data_takes_at_most_1_4_bytes_of_log(db: Database) -> None:
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)"
    db.run("CREATE TABLE t (v)")
    db.run(f"{rows} INSERT INTO t SELECT randomblob(1000) FROM n")
    db.states()
    for file in db.files():
        logged = sum(len(entry.data) for entry in between(file.with_name("raft.db"), 1, 2**62))
        assert 1 <= logged / 3_000_000 <= 1.4


def test_the_first_write_after_a_sealed_hibernation_takes_two_entries(db: Database) -> None:
    """The two entries are the takeover and the batch. The next write takes one."""

    def entries() -> int:
        logs = [between(file.with_name("raft.db"), 1, 2**62) for file in db.files()]
        return max(entry.index for log in logs for entry in log)

    db.run("CREATE TABLE t (v)")
    db.seal_and_wake()
    for expected in (2, 1):
        before = entries()
        db.run("INSERT INTO t VALUES (1)")
        assert entries() - before == expected
