"""On real nodes, a small request expands only in its sandbox."""

from __future__ import annotations

import json
import re
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from runtime.common.sql.messages import Failure, decode, encode
from tests.common.sql.database import Database
from tests.common.sql.hrana import Failed, Stream, answers_of, stmt
from tests.launcher import Node

pytestmark = [pytest.mark.real, pytest.mark.long]

GROWTH_MIB = 20


@pytest.fixture
def db(three: list[Node]) -> Iterator[Database]:
    with closing(Database(three, "d", three[0].key)) as database:
        database.run("CREATE TABLE t (a)")
        yield database


def _peak_mib(pid: int) -> int:
    (kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kib) >> 10


@contextmanager
def little_memory(nodes: Sequence[Node]) -> Generator[None]:
    """Fails if the peak memory of a node or a worker grows much."""
    pids = [pid for node in nodes for pid in (node.pid, *(worker.pid for worker in node.workers()))]
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    before = {pid: _peak_mib(pid) for pid in pids}
    yield
    assert max(_peak_mib(pid) - before[pid] for pid in pids) < GROWTH_MIB


def test_high_parameter_number_takes_no_memory_in_the_worker(db: Database) -> None:
    steps = [{"stmt": stmt("EXPLAIN SELECT ?32766")}] * 150
    steps += [{"stmt": stmt("EXPLAIN SELECT ?250000")}] * 50
    with little_memory(db.nodes):
        answers = answers_of(Stream(db).request({"type": "batch", "batch": {"steps": steps}}))
    assert all(isinstance(answer, dict) for answer in answers[:150])
    assert all("variable number must be between" in str(answer) for answer in answers[150:])


def test_a_stored_text_is_not_copied_for_each_reference(db: Database) -> None:
    stream, longest = Stream(db), "SELECT /*" + ";" * 4_988 + "*/2"
    with pytest.raises(Failed, match="SQL_STORE_TOO_LARGE"):
        stream.request({"type": "store_sql", "sql_id": 1, "sql": longest + "2"})
    stream.request({"type": "store_sql", "sql_id": 1, "sql": longest})
    batch = {"type": "batch", "batch": {"steps": [{"stmt": {"sql_id": 1}}] * 5_000}}
    with little_memory(db.nodes):
        for _ in db.nodes:  # so that it is also forwarded
            results = stream.request(batch)["result"]["step_results"]
            assert [result["rows"][0][0]["value"] for result in results] == ["2"] * 5_000


def test_the_arguments_of_a_script_are_not_copied_for_each_statement(db: Database) -> None:
    script = "INSERT INTO t VALUES (length(:a));" * 500
    with little_memory(db.nodes):
        db.must("database/exec", {"Idempotency-Key": "k"}, sql=script, args={"a": "x" * 200_000})
    assert db.run("SELECT a, count(*) FROM t") == [(200_000, 500)]


def test_a_long_step_of_a_session_runs_each_statement_once(db: Database) -> None:
    """After the first commit of the step, its statements go to the sandbox a few at a time."""
    script = "BEGIN; INSERT INTO t VALUES (0); COMMIT; BEGIN;" + "INSERT INTO t VALUES (1);" * 100
    rows = "SELECT a FROM t ORDER BY a"
    step = db.must("database/session", queries=[script, "COMMIT", rows], fetch=3, format="rows")
    assert step["results"][-1]["rows"] == [[0], [1], [1]]
    assert db.run("SELECT sum(a) FROM t") == [(100,)]


def test_session_rejects_a_long_pragma_value(db: Database) -> None:
    with pytest.raises(Failed, match="may have 64 characters"):
        Stream(db).run(f"PRAGMA recursive_triggers = '{'1' * 65}'")


def test_a_migration_folder_costs_the_node_little_memory(db: Database) -> None:
    def check(files: dict[str, str]) -> str:
        node, body = db.nodes[0], {"match": "none-*", "files": files}
        url, key = f"{node.gateway}/v1/admin/migration/check", {"X-API-Key": db.key}
        return db.http.post(url, json=body, headers=key).json()["detail"]

    entries = [{"tag": "a", "when": n} for n in range(40)]
    journal = json.dumps({"dialect": "sqlite", "entries": entries})
    # Each of Alembic's revisions lists all later ones.
    revisions = "CREATE TABLE alembic_version (version_num);\n-- Running upgrade  -> r0\n"
    revisions += "".join(f"-- Running upgrade r{n} -> r{n + 1}\n" for n in range(1_500))
    with little_memory(db.nodes):
        assert "may have 1 MiB" in check({"all.sql": revisions})
        files = {"meta/_journal.json": journal, "a.sql": f"SELECT 1{',1' * 100_000};"}
        assert "occurs twice" in check(files)


def test_rqlited_evaluates_no_constraint_of_a_large_change(db: Database) -> None:
    """The second operand is an error, and only rqlited's older SQLite would reach it."""
    check = "sqlite_version() > '3.5' OR abs(-9223372036854775807 - (a > 0))"
    rows = "WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 10001) SELECT i FROM s"
    db.run(f"CREATE TABLE u (a CHECK ({check}))", f"INSERT INTO u {rows}")
    assert db.run("SELECT count(*) FROM u") == [(10_001,)]
    assert db.replicas() == [db.contents()] * 3


def test_message_of_an_error_is_cut_short_before_it_leaves_the_sandbox(db: Database) -> None:
    """SQLite quotes the whole path. The failed write stores its error with its idempotency key."""
    value = "json_extract('{}', hex(zeroblob(10000000)))"
    steps = [{"stmt": stmt(sql)} for sql in (f"SELECT {value}", f"INSERT INTO t VALUES ({value})")]
    with little_memory(db.nodes):
        answers = answers_of(Stream(db).request({"type": "batch", "batch": {"steps": steps * 3}}))
    assert all("bad JSON path" in str(answer) and len(str(answer)) < 2_100 for answer in answers)


def test_names_of_columns_count_towards_the_size_of_a_result(db: Database) -> None:
    wide = f'WITH w("{"a" * 3500}") AS (SELECT 1) SELECT {",".join("*" * 700)} FROM w WHERE 0'
    steps = [{"stmt": stmt(wide)}] * 20  # 2.4 MB for each
    answers = answers_of(Stream(db).request({"type": "batch", "batch": {"steps": steps}}))
    assert "exceed gateway.max_result" in str(answers[-1])


def test_hostile_reply_cannot_name_a_problem_or_fill_a_log() -> None:
    hostile = encode({"type": "x" * 10_000, "detail": "x" * 10_000})
    assert decode(hostile, Failure) == Failure("internal-error", "x" * 1_999 + "…")
