"""The rows that a request has changed, and their revert, on a file without a cluster. Plain SQLite
gives the expected rows, and its session extension the expected reverts."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import msgspec
import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.changes.reuse import Reuse
from runtime.sql import lexer
from runtime.sql.messages import Counts, Effect, Reply, Request, Statement
from runtime.sql.session.effects import from_json
from tests.changes.mirror import Mirror
from tests.pages.replica import Sandbox, replica_with_sandbox, request, rows_of
from tests.sql.database import plain
from torpor import Change

SCHEMA = (
    "CREATE TABLE users (id INTEGER PRIMARY KEY, loud AS (upper(name)) STORED, name TEXT UNIQUE, n REAL)",
    "CREATE TABLE posts (id INTEGER PRIMARY KEY, user REFERENCES users ON DELETE CASCADE ON UPDATE CASCADE, body)",
    "CREATE TABLE tags (v AS (1) STORED, note, tag TEXT, post INT, PRIMARY KEY (post, tag)) WITHOUT ROWID",
    "CREATE TABLE log (what)",
    "CREATE TRIGGER logged AFTER DELETE ON posts BEGIN INSERT INTO log VALUES (old.id); END",
    "INSERT INTO users VALUES (1, 'a', 1), (2, 'b', 2)",
    "INSERT INTO posts VALUES (1, 1, 'x'), (2, 1, 'y'), (3, 2, 'z')",
    "ALTER TABLE posts ADD COLUMN later DEFAULT 7",
)
TABLES = {
    "users": (["id"], ["id", "name", "n"]),
    "posts": (["id"], ["id", "user", "body", "later"]),
    "tags": (["post", "tag"], ["post", "tag", "note"]),
    "log": (["rowid"], ["rowid", "what"]),
}
TEMPLATES = (
    "INSERT INTO users VALUES ({a}, '{t}', {b})",
    "REPLACE INTO users VALUES ({a}, '{t}', {b})",
    "UPDATE users SET name = '{t}' WHERE id = {a}",
    "UPDATE users SET id = {b} WHERE id = {a}",
    "UPDATE users SET n = n + 0.5",
    "DELETE FROM users WHERE id = {a}",
    "INSERT INTO posts (user, body) VALUES ({a}, {v})",
    "UPDATE posts SET body = {v} WHERE id <= {a}",
    "UPDATE posts SET later = {v} WHERE id = {a}",
    "DELETE FROM posts",
    "INSERT INTO tags VALUES ({v}, '{t}', {a}) ON CONFLICT DO UPDATE SET note = excluded.note",
    "UPDATE OR REPLACE tags SET post = {b} WHERE post = {a}",
    "DELETE FROM tags WHERE tag = '{t}'",
    "DELETE FROM log",
    "SAVEPOINT s; DELETE FROM users; ROLLBACK TO s; RELEASE s",
)
statements = st.builds(
    lambda template, **values: template.format(**values),
    st.sampled_from(TEMPLATES),
    a=st.integers(1, 4),
    b=st.integers(1, 4),
    t=st.sampled_from("abc"),
    v=st.sampled_from(["NULL", "5", "2.5", "'5'", "x'00ff'", "9223372036854775807"]),
)
scripts = st.lists(statements, min_size=1, max_size=3).map("; ".join)


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with replica_with_sandbox(tmp_path / "db") as (_, it):
        yield it


def write(sandbox: Sandbox, script: str) -> Effect:
    """Run a script, which ends at its first error, and return its effect."""
    reply = sandbox.write(request(*(sql for sql, _ in lexer.split(script, 100))))
    return reply.effects[0] if reply.effects else Effect()


def revert(sandbox: Sandbox, effect: Effect, *later: Effect) -> Reply:
    reuse = Reuse(effect)
    for each in later:
        reuse.add(each)
    statement = Statement("-- revert", lexer.REVERT, msgspec.to_builtins([effect, reuse.found]), 0)
    return sandbox.write(Request([statement], seconds=60))


def error_of(reply: Reply) -> str:
    return reply.outcomes[0].error.detail if reply.outcomes[0].error else ""


def changes(effect: Effect) -> Iterator[Change]:
    for change in orjson.loads(effect.rows or "[]"):
        key, row, old = (
            {column: from_json(value) for column, value in change.get(name, {}).items()}
            for name in ("key", "row", "old")
        )
        yield Change(change["op"], change["table"], key, row, old)


def tables(select: Any) -> Mirror:
    mirror = Mirror()
    for table, (key, columns) in TABLES.items():
        rows = select(f"SELECT {', '.join(columns)} FROM {table}")
        mirror.load(table, key, columns, [[*map(from_json, row)] for row in rows])
    return mirror


def run_recorded(oracle: Any, script: str) -> bytes:
    """Run a script in plain SQLite, and return its changeset."""
    with closing(apsw.Session(oracle, "main")) as session:
        session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, 1)
        session.attach()
        try:
            oracle.execute(script)
        except apsw.ConstraintError:
            assert not oracle.in_transaction
        return session.changeset()


def inverse_applies(oracle: Any, changeset: bytes) -> bool:
    """Have the session extension undo a changeset, unless that breaks anything."""
    oracle.execute("PRAGMA foreign_keys = OFF; BEGIN")
    oracle.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
    try:
        apsw.Changeset.apply(apsw.Changeset.invert(changeset), oracle)
        applies = not oracle.execute("PRAGMA foreign_key_check").fetchall()
    except apsw.AbortError:
        applies = False
    oracle.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 1)
    oracle.execute(f"{'COMMIT' if applies else 'ROLLBACK'}; PRAGMA foreign_keys = ON")
    return applies


@pytest.mark.slow
@given(st.lists(scripts, min_size=1, max_size=5), st.data())
def test_mirror_matches_sqlite_and_revert_matches_the_session_extension(
    writes: list[str], data: st.DataObject
) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        replica_with_sandbox(Path(directory, "db")) as (_, sandbox),
        closing(plain()) as oracle,
    ):

        def check(effect: Effect) -> None:
            assert (effect.reload, effect.schema) == ([], False)
            for change in changes(effect):
                mirror.apply(change)
            assert mirror == tables(oracle.execute)
            assert mirror == tables(lambda sql: rows_of(sandbox.read(sql)))

        assert write(sandbox, ";".join(SCHEMA)).schema
        oracle.execute(";".join(SCHEMA))
        mirror, recorded = tables(oracle.execute), list[tuple[Effect, bytes]]()
        for script in writes:
            recorded.append((write(sandbox, script), run_recorded(oracle, script)))
            check(recorded[-1][0])

        effect, changeset = data.draw(st.sampled_from(recorded))
        reply = revert(sandbox, effect)
        assert inverse_applies(oracle, changeset) == (not error_of(reply)), error_of(reply)
        check(reply.effects[0] if reply.effects else Effect())


def test_requests_of_one_batch_have_their_own_effects(sandbox: Sandbox) -> None:
    write(sandbox, ";".join(SCHEMA))
    reply = sandbox.write(
        request("DELETE FROM users WHERE id = 1"),
        request("INSERT INTO users VALUES (2, 'taken', 0)"),
        request("UPDATE users SET n = 9"),
    )
    counts = [{name: n.total for name, n in effect.tables.items()} for effect in reply.effects]
    assert counts == [{"users": 1, "posts": 2, "log": 2}, {}, {"users": 1}]


@pytest.mark.parametrize(("rows", "size"), [(20_000, 1), (3, 300_000)])
def test_write_that_is_too_large_to_record_is_still_counted(
    sandbox: Sandbox, rows: int, size: int
) -> None:
    numbers = f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})"
    write(sandbox, f"CREATE TABLE t (v); {numbers} INSERT INTO t SELECT zeroblob({size}) FROM n")
    write(sandbox, "CREATE TABLE small (v)")
    effect = write(sandbox, "INSERT INTO small VALUES (1); DELETE FROM t")
    assert (effect.reload, [change.table for change in changes(effect)]) == (["t"], ["small"])
    assert msgspec.structs.replace(effect.tables["t"], definition=0) == Counts(0, 0, rows)


@pytest.mark.parametrize(
    ("schema", "sql"),
    [
        ("CREATE TABLE t (k TEXT PRIMARY KEY)", "INSERT INTO t VALUES (NULL), (NULL)"),
        ("CREATE TABLE t (v, twice AS (2 * v))", "INSERT INTO t VALUES (1); UPDATE t SET v = 2"),
        ("CREATE TABLE t (v)", "INSERT INTO t VALUES (CAST(x'ff' AS TEXT))"),
        ("CREATE VIRTUAL TABLE t USING fts5(v)", "INSERT INTO t VALUES ('text')"),
    ],
)
def test_table_whose_rows_cannot_be_recorded_is_named_and_the_write_succeeds(
    sandbox: Sandbox, schema: str, sql: str
) -> None:
    write(sandbox, schema)
    effect = write(sandbox, sql)
    assert (effect.reload, effect.rows) == (["t"], "")
    assert rows_of(sandbox.read("SELECT count(*) > 0 FROM t")) == [(1,)]


def test_revert_rebuilds_a_full_text_index_that_triggers_keep(sandbox: Sandbox) -> None:
    write(
        sandbox,
        """CREATE TABLE notes (id INTEGER PRIMARY KEY, text);
        CREATE VIRTUAL TABLE search USING fts5(text, content='notes', content_rowid='id');
        CREATE TRIGGER gone AFTER DELETE ON notes BEGIN
          INSERT INTO search (search, rowid, text) VALUES ('delete', old.id, old.text); END;
        INSERT INTO notes VALUES (1, 'tea'); INSERT INTO search (search) VALUES ('rebuild')""",
    )
    assert not error_of(revert(sandbox, write(sandbox, "DELETE FROM notes")))
    assert rows_of(sandbox.read("SELECT rowid FROM search('tea')")) == [(1,)]


@pytest.mark.parametrize(
    ("later", "named"),
    [
        ("UPDATE users SET name = 'z' WHERE id = 3", 'users {"id":3} was changed'),
        ("DELETE FROM users WHERE id = 3", 'users {"id":3} was deleted'),
        ("INSERT INTO posts VALUES (9, 3, '', 0)", "1 of the rows of posts would have no parent"),
        ("ALTER TABLE users ADD COLUMN age", "the table users or one of its triggers was altered"),
        (
            "CREATE TRIGGER new AFTER INSERT ON users BEGIN SELECT 1; END",
            "its triggers was altered",
        ),
    ],
)
def test_conflicting_revert_reports_the_conflict_and_changes_nothing(
    sandbox: Sandbox, later: str, named: str
) -> None:
    write(sandbox, ";".join(SCHEMA))
    effect = write(sandbox, "INSERT INTO log VALUES (0); INSERT INTO users VALUES (3, 'c', 3)")
    write(sandbox, later)
    reply = revert(sandbox, effect)
    assert named in error_of(reply)
    assert reply.changes is None
    assert write(sandbox, "DELETE FROM users WHERE id = 1").tables.keys() == {
        "users",
        "posts",
        "log",
    }, "triggers and foreign keys are on again"


@pytest.mark.parametrize(
    ("wrong", "later", "named"),
    [
        ("UPDATE users SET n = 0 WHERE id = 2", "(2, 'eve', 0)", 'users {"id":2} may be another'),
        ("UPDATE posts SET user = 1 WHERE id = 3", "(2, 'eve', 0)", "the parent of posts"),
        ("DELETE FROM posts WHERE id = 3", "(2, 'eve', 0)", "the parent of posts"),
        ("UPDATE users SET n = 0 WHERE id = 2", "(2, 'b', 0)", ""),
    ],
)
def test_revert_does_not_take_a_new_row_for_the_one_that_had_its_id(
    sandbox: Sandbox, wrong: str, later: str, named: str
) -> None:
    write(sandbox, ";".join(SCHEMA))
    scripts = wrong, "DELETE FROM users WHERE id = 2", f"INSERT INTO users VALUES {later}"
    error = error_of(revert(sandbox, *(write(sandbox, script) for script in scripts)))
    assert named in error if named else not error


def test_revert_does_not_give_rows_the_parents_of_a_table_that_was_created_anew(
    sandbox: Sandbox,
) -> None:
    write(sandbox, ";".join(SCHEMA))
    scripts = (
        "UPDATE posts SET user = 1 WHERE id = 3",
        "DROP TABLE users",
        f"{SCHEMA[0]}; INSERT INTO users VALUES (1, 'a', 1), (2, 'eve', 0)",
    )
    effects = [write(sandbox, script) for script in scripts]
    assert "the parent of posts" in error_of(revert(sandbox, *effects))


def test_revert_rejects_row_ids_that_a_vacuum_may_have_changed(sandbox: Sandbox) -> None:
    write(sandbox, "CREATE TABLE t (v); INSERT INTO t VALUES (1), (2), (0)")
    scripts = "UPDATE t SET v = 0 WHERE v = 2", "DELETE FROM t WHERE v = 1", "VACUUM"
    effects = [write(sandbox, script) for script in scripts]
    assert "may be another row" in error_of(revert(sandbox, *effects))


def test_revert_does_not_index_rows_that_a_trigger_leaves_out(sandbox: Sandbox) -> None:
    write(
        sandbox,
        """CREATE TABLE notes (id INTEGER PRIMARY KEY, text, public);
        CREATE VIRTUAL TABLE search USING fts5(text, content='notes', content_rowid='id');
        CREATE TRIGGER added AFTER INSERT ON notes WHEN new.public BEGIN
          INSERT INTO search (rowid, text) VALUES (new.id, new.text); END;
        INSERT INTO notes VALUES (1, 'secret', 0)""",
    )
    effect = write(sandbox, "INSERT INTO notes VALUES (2, 'tea', 1)")
    assert "triggers choose the rows" in error_of(revert(sandbox, effect))


@pytest.mark.parametrize(
    "undone",
    [
        "ALTER TABLE t DROP COLUMN a; UPDATE t SET b = 9",
        "DROP TABLE t; CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); INSERT INTO t VALUES (1, 0, 0)",
    ],
)
def test_rows_of_a_definition_that_was_rolled_back_are_not_reported(
    sandbox: Sandbox, undone: str
) -> None:
    write(sandbox, "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); INSERT INTO t VALUES (1, 2, 3)")
    effect = write(sandbox, f"SAVEPOINT s; {undone}; ROLLBACK TO s; RELEASE s; UPDATE t SET a = 5")
    assert (effect.reload, effect.rows) == (["t"], "")
    assert rows_of(sandbox.read("SELECT * FROM t")) == [(1, 5, 3)]


@pytest.mark.parametrize("kind", ["", "WITHOUT ROWID"])
def test_rows_are_found_by_the_collation_of_their_primary_key(sandbox: Sandbox, kind: str) -> None:
    table = f"CREATE TABLE t (k TEXT COLLATE NOCASE, v, PRIMARY KEY (k COLLATE BINARY)) {kind}"
    write(sandbox, f"{table}; INSERT INTO t VALUES ('A', 1), ('a', 2)")
    assert not error_of(revert(sandbox, write(sandbox, "UPDATE t SET v = 3 WHERE v = 2")))
    assert rows_of(sandbox.read("SELECT * FROM t ORDER BY v")) == [("A", 1), ("a", 2)]


@pytest.mark.slow
def test_small_update_of_many_pages_is_recorded(sandbox: Sandbox) -> None:
    numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1200)"
    write(
        sandbox, f"CREATE TABLE t (s, b); {numbers} INSERT INTO t SELECT 2, zeroblob(3000) FROM n"
    )
    assert len([*changes(write(sandbox, "UPDATE t SET s = 3"))]) == 1200
