"""DROP TABLE changes no other table, so the rebuild of a table keeps its children."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import libsql
import pytest

from runtime.common.sql import lexer
from runtime.common.sql.messages import Request, Statement
from tests.common.pages.replica import Sandbox, replica_with_sandbox, rows_of
from tests.common.sql import hrana
from tests.common.sql.database import Database, Session

POSTS = "SELECT author FROM posts"


def family(action: str = "CASCADE") -> str:
    return f"""CREATE TABLE users (id INTEGER PRIMARY KEY, name, email, age);
        CREATE TABLE posts (id INTEGER PRIMARY KEY, author REFERENCES Users ON DELETE {action});
        INSERT INTO users VALUES (1, 'Ada', 'ADA@x', 36), (2, 'Bo', 'BO@x', 7);
        INSERT INTO posts VALUES (1, 1), (2, 2)"""


REBUILD = [
    "CREATE TABLE scratch (id INTEGER PRIMARY KEY, email)",
    "INSERT INTO scratch SELECT id, lower(email) FROM users",
    'DROP TABLE IF EXISTS main."USERS"',
    "ALTER TABLE scratch RENAME TO users",
]


# The rule, on a file without a cluster.


def write(sandbox: Sandbox, script: str) -> str:
    """Run a script as one request, and return its error, or an empty string."""
    statements = [Statement(sql, verb) for sql, verb in lexer.split(script, 100)]
    error = sandbox.write(Request(statements, seconds=60)).outcomes[0].error
    return error.detail if error else ""


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with replica_with_sandbox(tmp_path / "db") as (_, sandbox):
        yield sandbox


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"])
@pytest.mark.parametrize(
    "requests",
    [
        REBUILD,
        [";".join(REBUILD)],
        [";".join(["BEGIN", "PRAGMA foreign_keys = OFF", *REBUILD, "COMMIT"])],
        [";".join(["BEGIN", "PRAGMA defer_foreign_keys = ON", *REBUILD, "COMMIT"])],
    ],
    ids=["one by one", "script", "ignored pragma", "deferred"],
)
def test_rebuild_keeps_the_children(sandbox: Sandbox, action: str, requests: list[str]) -> None:
    for script in (family(action), *requests):
        assert write(sandbox, script) == ""
    joined = "SELECT email FROM posts JOIN users ON users.id = author"
    assert rows_of(sandbox.read(joined)) == [("ada@x",), ("bo@x",)]


@pytest.mark.parametrize(
    "drop", ["DROP TABLE other", "DROP TABLE missing", "PRAGMA foreign_keys = 1; DROP TABLE other"]
)
def test_foreign_keys_are_enforced_again_after_a_drop(sandbox: Sandbox, drop: str) -> None:
    write(sandbox, f"{family()}; CREATE TABLE other (a)")
    write(sandbox, f"{drop}; DELETE FROM users WHERE id = 1")
    assert "FOREIGN KEY" in write(sandbox, "INSERT INTO posts VALUES (3, 9)")
    assert rows_of(sandbox.read("PRAGMA foreign_key_check")) == []


def test_drop_does_not_switch_foreign_keys_on(sandbox: Sandbox) -> None:
    write(sandbox, f"{family()}; CREATE TABLE other (a)")
    assert not write(sandbox, "PRAGMA foreign_keys = OFF; DROP TABLE other; DELETE FROM users")
    assert rows_of(sandbox.read(POSTS)) == [(1,), (2,)]


def test_delete_before_the_drop_runs_the_actions(sandbox: Sandbox) -> None:
    assert not write(sandbox, f"{family()}; DELETE FROM users; DROP TABLE users")
    assert rows_of(sandbox.read(POSTS)) == []


LOSSY = ";".join(REBUILD).replace("FROM users", "FROM users WHERE age > 18")


@pytest.mark.parametrize(
    "script",
    [
        LOSSY,
        f"{LOSSY}; SELECT * FROM missing",
        f"{LOSSY}; BEGIN; ROLLBACK",
        LOSSY.replace(REBUILD[2], "BEGIN; DROP TABLE users; COMMIT"),
        f"BEGIN; {LOSSY}; ALTER TABLE users RENAME TO people; COMMIT",
        f"BEGIN; {LOSSY}; DROP TABLE old; COMMIT".replace(
            REBUILD[2], "ALTER TABLE users RENAME TO old"
        ),
        f"BEGIN; {LOSSY}; COMMIT; INSERT INTO users (email) VALUES ('would inherit a post')",
        f"SAVEPOINT s; {LOSSY}; RELEASE s; INSERT INTO users (email) VALUES ('so would this')",
        f"PRAGMA case_sensitive_like = ON; BEGIN; {LOSSY}; {LOSSY.replace('age', '19')}; COMMIT",
    ],
)
def test_rebuild_that_loses_a_parent_changes_nothing(sandbox: Sandbox, script: str) -> None:
    write(sandbox, family())
    assert ") of posts has no parent in" in write(sandbox, script)
    assert rows_of(sandbox.read("SELECT name FROM users")) == [("Ada",), ("Bo",)]


@pytest.mark.parametrize(
    "script",
    [
        f"PRAGMA foreign_keys = OFF; BEGIN; {LOSSY}; COMMIT",
        f"BEGIN; {LOSSY}; DELETE FROM posts WHERE author = 2; COMMIT",
        f"BEGIN; SAVEPOINT s; {LOSSY}; RELEASE s; INSERT INTO users VALUES (2, 'bo@x'); COMMIT",
        f"BEGIN; DELETE FROM posts; {LOSSY}; ROLLBACK; UPDATE users SET age = 1",
        "BEGIN; DROP TABLE users; COMMIT",
    ],
)
def test_rebuild_is_not_blamed_for_other_orphans(sandbox: Sandbox, script: str) -> None:
    write(sandbox, f"{family()}; PRAGMA foreign_keys = OFF; INSERT INTO posts VALUES (3, 9)")
    assert write(sandbox, script) == ""


# Each interface. ``tests/examples/rebuilds.mjs`` has @libsql/client.


@pytest.mark.real
def test_no_interface_loses_child_rows(db: Database) -> None:
    db.run(family())
    node = db.nodes[0]
    db.run(*REBUILD)
    db.batch(*REBUILD)
    Session(db).run("BEGIN", *REBUILD, "COMMIT")
    hrana.Stream(db, key=node.key).request({"type": "sequence", "sql": ";".join(REBUILD)})
    with hrana.Socket(node.gateway, db.name, node.key) as socket:
        for sql in REBUILD:
            socket.run(sql)
    lossy = {"type": "sequence", "sql": LOSSY.replace("age > 18", "id = 1")}
    with pytest.raises(hrana.Failed, match="has no parent"):
        hrana.Stream(db, key=node.key).request(lossy)
    assert db.run("DROP TABLE users", POSTS) == [(1,), (2,)]


@pytest.mark.real
def test_python_libsql_rebuilds_a_table_on_streams_that_close(db: Database) -> None:
    db.run(family())
    node = db.nodes[0]
    connection: Any = libsql.connect(
        f"{node.gateway}/db/{db.name}/", auth_token=node.key, isolation_level=None
    )
    for sql in ("PRAGMA foreign_keys = OFF", *REBUILD, "PRAGMA foreign_keys = ON"):
        connection.execute(sql)
    assert db.run("SELECT count(*) FROM posts, users") == [(4,)]
    assert connection.execute("INSERT INTO users (email) VALUES ('cy@x')").lastrowid == 3
    with pytest.raises(ValueError, match="earlier requests"):
        connection.execute("SELECT last_insert_rowid()").fetchall()


@pytest.mark.real
def test_rebuild_may_end_with_foreign_keys_on_where_they_are_off_by_default(db: Database) -> None:
    db.run(family())
    db.must("database/settings", foreign_keys=False)
    db.run(";".join(["PRAGMA foreign_keys=off", *REBUILD, "PRAGMA foreign_keys=on"]))
