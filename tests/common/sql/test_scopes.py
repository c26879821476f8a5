"""What a credential may do with SQL, and whose sessions it reaches. Requests go to the three
gateways in turn, so two of three are forwarded."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.pages import convert
from runtime.common.pages.layout import AppliedMigration
from runtime.common.sql import lexer
from runtime.gateway.api.hrana import baton
from tests.common.sql import hrana
from tests.common.sql.database import Database, Problem, Session, Step, plain
from tests.launcher import blocking
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = (
    "CREATE TABLE t (a); CREATE INDEX i ON t (a); INSERT INTO t VALUES (1); "
    "CREATE VIRTUAL TABLE words USING fts4; "
    "INSERT INTO words VALUES ('one'); INSERT INTO words VALUES ('two')"
)
HIDDEN_WRITE = "SELECT optimize(words) FROM words"
"""Even SQLite calls this statement read-only, but it rewrites the index."""
WRITES = (
    "DELETE FROM t",
    "WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x RETURNING a",
    "DROP TABLE IF EXISTS missing",
    "ALTER TABLE t ALTER COLUMN a TO a NOT NULL",
    "PRAGMA user_version = 1",
    "PRAGMA main.'application_id'(1)",
    "PRAGMA optimize",
    "ANALYZE",
    "REINDEX",
    HIDDEN_WRITE,
)
TEMPORARY = "CREATE TEMP TRIGGER later AFTER INSERT ON t BEGIN DELETE FROM t; END; SELECT 1"
"""This needs no write lock."""
DISGUISED: Step = ("WITH x AS (SELECT $a(()) DELETE FROM t", {"a(()": 1})
"""To SQLite, ``$a(()`` is one parameter. A lexer that counts its parentheses finds no DELETE."""

WithToken = Callable[[str], Database]


@pytest.fixture
def with_token(db: Database) -> Iterator[WithToken]:
    """Gives the database with a new token of a scope."""

    def opened(scope: str) -> Database:
        token = db.must("database/create-token", scope=scope)["token"]
        return stack.enter_context(closing(Database(db.nodes, db.name, token)))

    db.run(SCHEMA)
    with ExitStack() as stack:
        yield opened


def problem_of(send: Callable[..., object], *arguments: object, **members: object) -> str:
    with pytest.raises(Problem) as raised:
        send(*arguments, **members)
    return raised.value.type


def code_of(send: Callable[..., object], *arguments: object) -> str:
    with pytest.raises(hrana.Failed) as raised:
        send(*arguments)
    return raised.value.code


def test_read_token_cannot_write_through_any_interface(db: Database, with_token: WithToken) -> None:
    reader, before = with_token("read"), db.contents()
    batches = db.states()[0].batches
    session, stream = Session(reader), hrana.Stream(reader)
    session.run("BEGIN")
    for step in (*WRITES, TEMPORARY, DISGUISED):
        for send in (reader.run, reader.batch, session.run):
            assert problem_of(send, step) == "forbidden", step
    with hrana.Socket(db.nodes[0].gateway, db.name, reader.key) as socket:
        socket.run("BEGIN IMMEDIATE")
        for sql in WRITES:
            assert [code_of(stream.run, sql), code_of(socket.run, sql)] == ["BLOCKED"] * 2, sql
        socket.run("COMMIT")
    for sql in ("VACUUM", "BEGIN IMMEDIATE; COMMIT", "SELECT 1; DELETE FROM t"):
        assert problem_of(reader.run, sql) == "forbidden", sql
    assert session.run("EXPLAIN DELETE FROM t")
    assert session.run("COMMIT", "SELECT a FROM t") == [(1,)]
    assert (db.contents(), db.states()[0].batches) == (before, batches)


def test_a_read_token_neither_writes_to_a_hibernating_database_nor_wakes_it(
    db: Database, with_token: WithToken
) -> None:
    reader = with_token("read")
    blocking(node_rpc, db.nodes[0], "sleep", app=db.nodes[0].app, name=db.name)
    blocking(until_asleep, db.nodes, db.name, sealed=True)
    for sql in ("DELETE FROM t", TEMPORARY, HIDDEN_WRITE):
        assert problem_of(reader.must, "database/sql", sql=sql, wake=False) == "forbidden"
    assert db.get("database/info").json()["hibernating"]


def test_client_cannot_read_internal_tables_or_deleted_rows(
    db: Database, with_token: WithToken
) -> None:
    writer, reader = with_token("write"), with_token("read")
    writer.run("INSERT INTO t VALUES ('deleted-row')")
    hrana.Stream(writer).request(hrana.transaction("SELECT a FROM t", "DELETE FROM t"))
    outcomes = db.on_each_member(lambda file: file.query("SELECT outcome FROM keys"))
    assert outcomes[0], "the rows of the batch are stored, for a repetition"
    for table in ("keys", "state", "pages", "migrations", "sqlite_dbpage", "sqlite_stmt", "dbstat"):
        with pytest.raises(Problem, match="no such table"):
            reader.run(f"SELECT * FROM {lexer.quoted(table)}")
    assert b"deleted-row" not in reader.get("database/export").content


def test_an_upload_changes_neither_the_settings_nor_the_record_of_migrations(
    db: Database, tmp_path: Path
) -> None:
    node, file = db.nodes[0], tmp_path / "upload"
    record = [AppliedMigration("1_first", "checksum", 1, "digest", "", "torpor")]
    brought = convert.Metadata(foreign_keys=False, migrations=record)

    def metadata(database: Database) -> convert.Metadata:
        file.write_bytes(database.get("database/export").content)
        return convert.read_trailer(file) or convert.Metadata()

    def upload(database: Database, content: bytes, key: str = "") -> int:
        key = key or database.must("database/create-token")["token"]
        url = f"{node.gateway}/db/{database.name}/v1/upload"
        return db.http.post(url, content=content, headers={"X-API-Key": key}).status_code

    with closing(plain(str(file))) as connection:
        connection.execute("CREATE TABLE t (a)")
    convert.append_trailer(file, brought)
    export = file.read_bytes()
    assert upload(db, export, node.key) == 200
    assert metadata(db) == brought

    # The file of a replica has its metadata in tables, not in a trailer.
    blocking(node_rpc, node, "sleep", app=node.app, name=db.name)
    blocking(until_asleep, db.nodes, db.name, sealed=True)
    for name, content in (("export", export), ("replica", db.files()[0].read_bytes())):
        with closing(Database(db.nodes, name)) as new:
            new.must("database/create")
            assert upload(new, content) == 200
            assert (new.run("SELECT count(*) FROM t"), metadata(new)) == (
                [(0,)],
                convert.Metadata(),
            )

    db.run("DROP TABLE t")
    assert (upload(db, export), metadata(db)) == (409, brought)


def test_transaction_is_accessible_only_to_the_credential_that_opened_it(
    db: Database, with_token: WithToken
) -> None:
    owner = Session(with_token("write"))
    insert = "INSERT INTO t VALUES (2) RETURNING a"
    owner.run("BEGIN", insert)
    token = owner.answer["session"]
    others = with_token("read"), with_token("write"), db

    def nobody_else_reaches_it() -> None:
        for other in others:
            send = partial(other.must, "database/session", session=token)
            for _node in db.nodes:
                assert problem_of(send, queries=[insert], n=1) == "forbidden"
            assert problem_of(send, queries=["COMMIT"], n=2) == "forbidden"
            assert problem_of(send, queries=[], close=True, n=2) == "forbidden"

    nobody_else_reaches_it()
    assert db.run("SELECT a FROM t") == [(1,)]
    owner.run("COMMIT")
    nobody_else_reaches_it()
    owner.run("COMMIT", again=True)


def test_session_and_its_cursor_are_accessible_only_to_the_credential_that_opened_them(
    db: Database, with_token: WithToken
) -> None:
    owner, other = Session(with_token("write")), with_token("write")
    owner.run("BEGIN", "INSERT INTO t VALUES (2)", "SELECT a FROM t", fetch=1)
    token = owner.answer["session"]
    send = partial(other.must, "database/session", n=2)
    assert problem_of(send, session=token, queries=[], fetch=1) == "forbidden"
    assert problem_of(send, session=token, queries=["COMMIT"]) == "forbidden"

    # With the other caller's own digest in it, the token names no session.
    own = Session(other).step("BEGIN")["session"]
    forged = f"{token.rpartition('-')[0]}-{own.rpartition('-')[2]}"
    assert owner.run(fetch=1) == [(2,)]
    owner.run("COMMIT")
    assert problem_of(send, session=forged, queries=["COMMIT"], n=3) == "transaction-gone"
    assert db.run("SELECT a FROM t") == [(1,), (2,)]


def test_a_baton_that_is_signed_again_does_not_reach_the_session(
    db: Database, with_token: WithToken
) -> None:
    writer, reader = with_token("write"), with_token("read")
    owner, other = hrana.Stream(writer), hrana.Stream(reader)
    owner.run("BEGIN")
    owner.run("DELETE FROM t")
    contents = baton.read(writer.key, db.name, owner.baton)
    for _node in db.nodes:
        other.baton = baton.write(reader.key, db.name, *contents).decode()
        assert code_of(other.run, "COMMIT") == "BLOCKED"
    owner.run("ROLLBACK")
    assert db.run("SELECT a FROM t") == [(1,)]


def test_a_socket_keeps_its_transaction_with_a_new_token_of_the_same_scope(
    db: Database, with_token: WithToken
) -> None:
    for node in db.nodes:
        with hrana.Socket(node.gateway, db.name, with_token("write").key) as socket:
            socket.run("BEGIN")
            socket.run("INSERT INTO t VALUES (2)")
            socket.send({"type": "hello", "jwt": with_token("write").key})
            assert socket.receive() == {"type": "hello_ok"}
            socket.run("COMMIT")

            socket.run("BEGIN")
            socket.run("DELETE FROM t")
            socket.send({"type": "hello", "jwt": with_token("read").key})
            assert socket.receive()["error"]["code"] == "BLOCKED"
            assert socket.receive()["type"] == "closed"
    assert db.run("SELECT a FROM t") == [(1,), (2,), (2,), (2,)]
