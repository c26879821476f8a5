"""DROP TABLE changes no other table, so the rebuild of a table keeps its children. A commit that
would leave them without their parents, or give them others, is rejected."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import apsw
import libsql
import pytest

from runtime.common.sql import lexer
from runtime.common.sql.messages import Form, Request, SandboxJob, Statement
from tests.common.pages.replica import Sandbox, replica_with_sandbox, request, rows_of
from tests.common.sql import hrana
from tests.common.sql.database import Database, Problem, Session, plain
from tests.common.sql.sandbox_client import Client, SharedSandbox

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


def write(sandbox: Sandbox, script: str, *, by_libsql: bool = False) -> str:
    """Run a script as one request, and return its error, or an empty string."""
    statements = [Statement(sql, verb) for sql, verb in lexer.split(script, 100)]
    error = sandbox.write(Request(statements, Form(hrana=by_libsql), seconds=60)).outcomes[0].error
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
    ids=["one by one from libSQL", "script", "ignored pragma", "deferred"],
)
def test_rebuild_keeps_the_children(sandbox: Sandbox, action: str, requests: list[str]) -> None:
    for script in (family(action), *requests):
        assert write(sandbox, script, by_libsql=requests is REBUILD) == ""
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
        f"BEGIN; SAVEPOINT s; {LOSSY}; RELEASE s; INSERT INTO users SELECT 2, '' FROM users; COMMIT",
        f"BEGIN; DELETE FROM posts; {LOSSY}; ROLLBACK; UPDATE users SET age = 1",
        "BEGIN; DROP TABLE users; DROP TABLE posts; COMMIT",
    ],
)
def test_rebuild_is_not_blamed_for_other_orphans(sandbox: Sandbox, script: str) -> None:
    write(sandbox, f"{family()}; PRAGMA foreign_keys = OFF; INSERT INTO posts VALUES (3, 9)")
    assert write(sandbox, script) == ""


NEW_USERS = "CREATE TABLE users (id INTEGER PRIMARY KEY, name)"
SIGN_UP = "INSERT INTO users (name) VALUES ('Eve'), ('Mal')"
REPLACE_USERS = f"DROP TABLE users; {NEW_USERS}"


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "NO ACTION"])
@pytest.mark.parametrize(
    "script",
    [
        "DROP TABLE users",
        "BEGIN; DROP TABLE users; COMMIT",
        "ALTER TABLE users RENAME TO old; DROP TABLE old",
        REPLACE_USERS,
    ],
)
def test_drop_that_leaves_children_says_how_to_go_on(
    sandbox: Sandbox, script: str, action: str
) -> None:
    write(sandbox, family(action))
    assert "delete these rows or drop their table first" in write(sandbox, script)
    assert rows_of(sandbox.read("SELECT name FROM users")) == [("Ada",), ("Bo",)]
    assert write(sandbox, f"DELETE FROM posts; {script}") == ""


@pytest.mark.parametrize("by_libsql", [False, True])
@pytest.mark.parametrize(
    "script",
    [
        f"{REPLACE_USERS}; {SIGN_UP}",
        f"{';'.join(REBUILD)}; INSERT INTO users DEFAULT VALUES; {REPLACE_USERS}; {SIGN_UP}",
        f"BEGIN; {REPLACE_USERS}; {SIGN_UP}; COMMIT",
        f"{REPLACE_USERS}; REPLACE INTO main.[USERS] VALUES (1, 'Eve'), (2, 'Mal')",
        f"{REPLACE_USERS}; ALTER TABLE users RENAME TO u; {SIGN_UP.replace('users', 'u')}",
        f"{LOSSY}; INSERT INTO users DEFAULT VALUES",
        (
            f"BEGIN; {REPLACE_USERS}; SAVEPOINT s; DELETE FROM posts; {SIGN_UP}; ROLLBACK TO s; "
            f"{SIGN_UP}; COMMIT"
        ),
    ],
)
def test_new_rows_do_not_adopt_the_children_before_the_commit(
    sandbox: Sandbox, script: str, by_libsql: bool
) -> None:
    write(sandbox, family())
    assert "a new row could adopt them" in write(sandbox, script, by_libsql=by_libsql)
    assert rows_of(sandbox.read("SELECT name FROM users")) == [("Ada",), ("Bo",)]


@pytest.mark.parametrize(
    "script",
    [
        f"PRAGMA foreign_keys = OFF; {REPLACE_USERS}; {SIGN_UP}",
        f"{REPLACE_USERS}; DROP TABLE posts; {SIGN_UP}",
        f"{';'.join(REBUILD)}; INSERT INTO users DEFAULT VALUES",
        (
            f"CREATE TABLE log (a); {REPLACE_USERS}; INSERT INTO log VALUES (1); DELETE FROM posts; "
            f"{SIGN_UP}"
        ),
    ],
)
def test_rows_may_be_inserted_after_a_drop(sandbox: Sandbox, script: str) -> None:
    write(sandbox, family())
    assert write(sandbox, script) == ""


@pytest.mark.parametrize("session", ["", "open"])
@pytest.mark.parametrize("script", ["DROP TABLE users", REPLACE_USERS])
def test_only_a_lone_drop_of_a_libsql_client_may_leave_children(
    tmp_path: Path, script: str, session: Any
) -> None:
    with replica_with_sandbox(tmp_path / "db") as (replica, sandbox):
        write(sandbox, family())
        call = request(*script.split(";"))
        call.form = Form(hrana=True)
        reply = sandbox.run(SandboxJob("", [call], replica.writer_state, session=session))
        assert (reply.changes is None) == (script == REPLACE_USERS)


def test_session_cannot_drop_a_parent_outside_a_transaction(tmp_path: Path) -> None:
    with closing(SharedSandbox(tmp_path / "db", family())) as shared:
        client = Client(shared)
        assert client.run("DROP TABLE users") == "SQLITE_CONSTRAINT_FOREIGNKEY"
        assert client.run("SELECT name FROM users") == [("Ada",), ("Bo",)]
        assert client.run("PRAGMA foreign_keys = OFF") == []
        assert client.run("DROP TABLE users") == []


def generated_script(chance: random.Random, parent: str, action: str) -> list[str]:
    """Return some statements for a database whose posts reference ``parent``. Each new user gets a
    name that no other has, and a rebuild keeps it."""
    other = "people" if parent == "users" else "users"
    columns = "(id INTEGER PRIMARY KEY, name)"

    def steps() -> list[str]:
        table = chance.choice([parent, parent, parent, other])
        replace = [f"DROP TABLE IF EXISTS {table}", f"CREATE TABLE {table} {columns}"]
        sign_up = f"INSERT INTO {table} (name) VALUES ('{chance.random()}')"
        copy = f"SELECT id, name FROM {table} WHERE id >= {chance.randint(1, 2)}"
        post = f"INSERT INTO posts SELECT {chance.getrandbits(40)}, max(id) FROM {table}"
        return chance.choice(
            [
                replace[:1],
                replace[1:],
                replace,
                [*replace, sign_up],
                [sign_up],
                [sign_up, post],
                [post],
                [f"ALTER TABLE {parent} RENAME TO {other}"],
                ["DELETE FROM posts"],
                [
                    "DROP TABLE posts",
                    f"CREATE TABLE posts (id, author REFERENCES {table} ON DELETE {action})",
                ],
                [
                    f"CREATE TABLE scratch {columns}",
                    f"INSERT INTO scratch {copy}",
                    f"DROP TABLE {table}",
                    f"ALTER TABLE scratch RENAME TO {table}",
                ],
            ]
        )

    return [sql for _ in range(chance.randint(1, 3)) for sql in steps()]


PARENT = "SELECT lower(\"table\") FROM pragma_foreign_key_list('posts')"


def authors(select: Any) -> dict[int, str | None]:
    """Return the name of each post's author, or None if that row or its table is missing."""
    ((parent,),) = select(PARENT)
    exists = select(f"SELECT 1 FROM sqlite_schema WHERE name = '{parent}'")
    name = f"(SELECT name FROM {parent} WHERE id = author)" if exists else "NULL"
    return dict(select(f"SELECT id, {name} FROM posts WHERE author NOT NULL"))


@pytest.mark.slow
def test_no_commit_gives_a_child_another_parent_than_sqlite_does(tmp_path: Path) -> None:
    """With foreign keys on, SQLite never takes a child from its parent to another. So it gives each
    post's author when the post is written, and each later state has to have the same."""
    errors = Counter[str]()
    for seed in range(30):
        chance = random.Random(seed)
        action = chance.choice(["CASCADE", "SET NULL", "NO ACTION"])
        with (
            replica_with_sandbox(tmp_path / f"{seed}") as (_, sandbox),
            closing(plain()) as sqlite,
        ):
            write(sandbox, family(action))
            sqlite.execute(family(action))
            expected = authors(lambda sql, sqlite=sqlite: sqlite.execute(sql).fetchall())
            for _ in range(15):
                ((parent,),) = rows_of(sandbox.read(PARENT))
                statements = generated_script(chance, parent, action)
                script = ";".join(["BEGIN", *statements, "COMMIT"])
                error = write(sandbox, script)
                errors["adopt" if "adopt" in error else error[:11]] += 1
                if error:
                    continue
                # SQLite's own rebuild needs foreign keys off, or it would lose the children.
                for sql in statements:
                    is_rebuilding = sql.startswith("DROP") and sqlite.table_exists(None, "scratch")
                    sqlite.execute(f"PRAGMA foreign_keys = {not is_rebuilding}")
                    try:
                        sqlite.execute(sql)
                    except apsw.ConstraintError:  # SQLite rejects the drop at once.
                        sqlite.execute(f"PRAGMA foreign_keys = OFF; {sql}")
                    with suppress(ValueError):  # There is no table of posts just now.
                        now = authors(lambda sql, sqlite=sqlite: sqlite.execute(sql).fetchall())
                        expected = now | expected
                actual = authors(lambda sql, sandbox=sandbox: rows_of(sandbox.read(sql)))
                assert None not in actual.values(), (seed, script)
                assert actual.items() <= expected.items(), (seed, script)
    assert min(errors[""], errors["adopt"], errors["FOREIGN KEY"]) >= 10, errors


# Each interface. ``tests/examples/rebuilds.mjs`` has @libsql/client.


@pytest.mark.real
def test_no_interface_loses_child_rows(db: Database) -> None:
    db.run(family())
    node = db.nodes[0]
    db.run(";".join(REBUILD))
    db.batch(*REBUILD)
    Session(db).run("BEGIN", *REBUILD, "COMMIT")
    hrana.Stream(db, key=node.key).request({"type": "sequence", "sql": ";".join(REBUILD)})
    with hrana.Socket(node.gateway, db.name, node.key) as socket:
        for sql in REBUILD:
            socket.run(sql)
    lossy = {"type": "sequence", "sql": LOSSY.replace("age > 18", "id = 1")}
    with pytest.raises(hrana.Failed, match="has no parent"):
        hrana.Stream(db, key=node.key).request(lossy)
    for run in (db.run, db.batch, Session(db).run):
        with pytest.raises(Problem, match="has no parent"):
            run("DROP TABLE users")
    assert db.run(f"{POSTS} JOIN users ON users.id = author") == [(1,), (2,)]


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
