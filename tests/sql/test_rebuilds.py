"""A rebuild never deletes or changes child rows in silence, and a plain DROP TABLE is SQLite's."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import libsql
import pytest

from runtime.sql import lexer
from runtime.sql.messages import Reply, Request, Statement
from tests.pages.replica import replica_with_sandbox
from tests.sql import hrana
from tests.sql.database import Database, Problem, Session

LOSES_ROWS = "deletes or changes rows of posts"
POSTS = "SELECT author FROM posts"


def family(action: str = "CASCADE") -> str:
    return f"""CREATE TABLE users (id INTEGER PRIMARY KEY, name, email, age);
        CREATE TABLE posts (id INTEGER PRIMARY KEY, author REFERENCES Users ON DELETE {action});
        INSERT INTO users VALUES (1, 'Ada', 'ADA@x', 36), (2, 'Bo', 'BO@x', 7);
        INSERT INTO posts VALUES (1, 1), (2, 2)"""


def new_first(name: str, columns: str = "name, email, age", values: str = "*") -> list[str]:
    return [
        f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, {columns})",
        f"INSERT INTO {name} SELECT {values} FROM users",
        'DROP TABLE IF EXISTS main."USERS"',
        f"ALTER TABLE {name} RENAME TO users",
    ]


def old_first(name: str, columns: str = "name, email, age", values: str = "*") -> list[str]:
    return [
        f"ALTER TABLE users RENAME TO {name}",
        f"CREATE TABLE users (id INTEGER PRIMARY KEY, {columns})",
        f"INSERT INTO users SELECT {values} FROM {name}",
        f"DROP TABLE {name}",
    ]


UNLIKE = ("scratch", "initial", "id + 10, substr(name, 1, 1)")
"""A rebuild whose new table resembles the old one neither by its name nor by its rows."""


# The rule, on a file without a cluster.


def request(
    file: Path, before: list[str], statements: list[str], **options: Any
) -> tuple[Reply, str]:
    """The reply to one request, and its error. Earlier requests have committed ``before``."""
    earlier = [Statement(sql, verb) for sql, verb in lexer.split(";".join(before), 100)]
    steps = [Statement(sql, lexer.verb(sql)) for sql in statements]
    with replica_with_sandbox(file) as (_, sandbox):
        assert sandbox.write(Request(earlier, seconds=60)).outcomes[0].error is None
        reply = sandbox.prepare(Request(steps, seconds=60, **options))
    error = reply.outcomes[0].error
    return reply, error.detail if error else ""


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT"])
@pytest.mark.parametrize("order", [new_first, old_first])
@pytest.mark.parametrize("wrapped", [False, True])
def test_rebuild_in_one_request_is_rolled_back_whatever_its_new_table_is(
    tmp_path: Path, action: str, order: Callable[..., list[str]], wrapped: bool
) -> None:
    steps = ["BEGIN", *order(*UNLIKE), "COMMIT"] if wrapped else order(*UNLIKE)
    reply, error = request(tmp_path / "db", [family(action)], steps)
    assert LOSES_ROWS in error
    assert (reply.status, reply.changes) == ("aborted", None)


@pytest.mark.parametrize("order", [new_first, old_first])
@pytest.mark.parametrize(
    "change",
    [
        ("scratch",),
        ("scratch", "age", "id, age"),
        ("scratch", "a, b, c TEXT"),
        ("scratch", "name, email, age, added", "id, name, lower(email), age, 0"),
        ("__new_users", *UNLIKE[1:]),
        ("new_users", "name, boss REFERENCES users", "id, upper(name), NULL"),
        ("users_v2", *UNLIKE[1:]),
        ("users2", "name, email, age", "id, upper(name), lower(email), age + 1"),
    ],
)
def test_drop_in_a_request_of_its_own_is_rejected_if_the_table_has_a_copy(
    tmp_path: Path, order: Callable[..., list[str]], change: tuple[str, ...]
) -> None:
    steps = order(*change)
    drop = next(n for n, sql in enumerate(steps) if sql.startswith("DROP"))
    reply, error = request(tmp_path / "db", [family(), *steps[:drop]], [steps[drop]])
    assert LOSES_ROWS in error
    assert reply.changes is None


@pytest.mark.parametrize("name", ["new_users", "tmp"])
def test_drop_is_rejected_if_a_table_is_named_like_its_copy(tmp_path: Path, name: str) -> None:
    copy = f"CREATE TABLE {name} AS SELECT upper(name) FROM users WHERE id = 1"
    assert LOSES_ROWS in request(tmp_path / "db", [family(), copy], ["DROP TABLE users"])[1]


def test_drop_is_rejected_if_its_copy_is_a_temporary_table(tmp_path: Path) -> None:
    steps = ["CREATE TEMP TABLE kept AS SELECT * FROM users", "DROP TABLE users"]
    assert LOSES_ROWS in request(tmp_path / "db", [family()], steps)[1]


@pytest.mark.parametrize(
    "script",
    [
        "DROP TABLE users",
        """CREATE TABLE teams (id INTEGER PRIMARY KEY, name); INSERT INTO teams VALUES (1, 'red');
        CREATE TABLE users_teams (user REFERENCES users ON DELETE CASCADE, team);
        INSERT INTO users_teams VALUES (1, 1); DROP TABLE users""",
        """CREATE TABLE users_backup_codes (user REFERENCES users ON DELETE CASCADE, code);
        INSERT INTO users_backup_codes VALUES (1, 'a'), (2, 'b'); DROP TABLE users""",
        """CREATE VIRTUAL TABLE search USING fts5(name, email, age);
        INSERT INTO search SELECT name, email, age FROM users; DROP TABLE users""",
        "DROP TABLE users; DROP TABLE posts; CREATE TABLE users (a); CREATE TABLE posts (a)",
        "BEGIN; DROP TABLE users; ROLLBACK; CREATE TABLE other (a)",
        "CREATE TEMP TABLE users AS SELECT * FROM users; DROP TABLE users",
        ";".join(["DELETE FROM users", *new_first("new_users")]),
        ";".join(["UPDATE posts SET author = NULL", *new_first("new_users")]),
        ";".join(["PRAGMA foreign_keys = OFF", *new_first("new_users")]),
    ],
)
def test_drop_that_is_not_part_of_a_rebuild_is_allowed(tmp_path: Path, script: str) -> None:
    assert request(tmp_path / "db", [family()], script.split(";"))[1] == ""


# Each interface. ``tests/examples/rebuilds.mjs`` has @libsql/client.


@pytest.mark.real
def test_no_interface_loses_child_rows(db: Database) -> None:
    db.run(family())
    node = db.nodes[0]
    for steps in (new_first(*UNLIKE), old_first(*UNLIKE)):
        with pytest.raises(Problem, match=LOSES_ROWS):
            db.run(";".join(steps))
        with pytest.raises(Problem, match=LOSES_ROWS):
            db.batch(*steps)
        session = Session(db)
        session.run("BEGIN", *steps[:2])
        with pytest.raises(Problem, match=LOSES_ROWS):
            session.run(*steps[2:], "COMMIT")
        with pytest.raises(hrana.Failed, match=LOSES_ROWS):
            hrana.Stream(db, key=node.key).request({"type": "sequence", "sql": ";".join(steps)})
    assert db.run(POSTS) == [(1,), (2,)]

    stream = hrana.Stream(db, key=node.key)
    for sql in ("PRAGMA foreign_keys = OFF", *new_first("new_users")):
        stream.run(sql)
    with hrana.Socket(node.gateway, db.name, node.key) as socket:
        for sql in ("PRAGMA foreign_keys = OFF", *new_first("new_users")):
            socket.run(sql)
    assert db.run(POSTS) == [(1,), (2,)]
    assert db.run("DROP TABLE users", POSTS) == []


@pytest.mark.real
def test_python_libsql_gets_an_error_where_its_closed_stream_would_lose_state(db: Database) -> None:
    db.run(family())
    node = db.nodes[0]
    connection: Any = libsql.connect(
        f"{node.gateway}/db/{db.name}/", auth_token=node.key, isolation_level=None
    )
    with pytest.raises(ValueError, match="would be forgotten"):
        connection.execute("PRAGMA foreign_keys = OFF")
    connection.execute("PRAGMA foreign_keys = ON")
    assert connection.execute("INSERT INTO users (name) VALUES ('Cy')").lastrowid == 3
    with pytest.raises(ValueError, match="earlier requests"):
        connection.execute("SELECT last_insert_rowid()").fetchall()
    create, copy, drop, rename = new_first("new_users")
    connection.execute(create)
    connection.execute(copy)
    with pytest.raises(ValueError, match=LOSES_ROWS):
        connection.execute(drop)
    connection.executescript(f"PRAGMA foreign_keys = OFF; {drop}; {rename}")
    assert db.run("SELECT count(*) FROM posts, users") == [(6,)]
    assert db.run("SELECT name FROM sqlite_schema WHERE name = 'new_users'") == []


@pytest.mark.real
def test_migrate_of_libsql_works_where_foreign_keys_are_off_by_default(db: Database) -> None:
    db.run(family())
    db.must("database/settings", foreign_keys=False)
    script = ["PRAGMA foreign_keys=off", *new_first("new_users"), "PRAGMA foreign_keys=on"]
    stream = hrana.Stream(db, key=db.nodes[0].key)
    results = stream.pipeline({"type": "sequence", "sql": ";".join(script)}, {"type": "close"})
    assert [result["type"] for result in results] == ["ok", "ok"]
