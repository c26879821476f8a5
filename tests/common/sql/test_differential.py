"""Torpor gives what SQLite gives. Each statement runs through the gateways of three real nodes, and
on plain SQLite. Names, declared types, values with their types, counts, row ids and errors have to
be equal, and in the end the files of all members have to have the same schema and rows, and pass
``integrity_check``. Some tests also compare every other way to read a database."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import pytest

from runtime.cli.spawned.cluster import node_rpc
from tests.common.sql.database import (
    Database,
    Problem,
    Session,
    Step,
    assert_replicas_equal,
    assert_same,
    contents,
    plain,
    query,
    rows_of,
)
from tests.common.sql.scripts import REGRESSIONS, STATEFUL, STATELESS, Generator, Workload
from tests.launcher import blocking
from tests.waits import until_asleep

pytestmark = pytest.mark.real

FIRST = int(os.environ.get("TORPOR_SEED", "1"))
SCRIPTS = int(os.environ.get("TORPOR_SCRIPTS", "12"))
IN_CI = 5

Contents = dict[str, Any]


@pytest.fixture
def sqlite() -> Iterator[Any]:
    with closing(plain()) as connection:
        yield connection


def by_sqlite(connection: Any, step: Step) -> dict[str, Any]:
    sql, args = (step, ()) if isinstance(step, str) else step
    cursor, described = connection.cursor(), []
    cursor.exec_trace = lambda traced, *_: described.extend(traced.get_description()) or True
    enforces_keys = connection.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1)
    # This is the one deliberate difference from SQLite (specs/reference/sql.md).
    if suspends_keys := enforces_keys and sql.startswith("DROP TABLE"):
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
    try:
        rows = cursor.execute(sql, args).fetchall()
    except apsw.BindingsError:
        return {"code": "SQLITE_RANGE"}
    except apsw.Error as error:
        codes = apsw.mapping_result_codes | apsw.mapping_extended_result_codes
        return {"code": codes[error.extendedresult], "error": str(error)}
    finally:
        if suspends_keys:
            connection.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
    found = {
        "columns": [name for name, _ in described],
        "types": [(declared or "").lower() for _, declared in described],
        "rows": repr(rows),
    }
    if sql.startswith(("INSERT", "UPDATE", "DELETE", "REPLACE")):
        found["rows_affected"] = connection.changes()
    return found


def compare(connection: Any, script: list[Step], run: Callable[[Step], dict[str, Any]]) -> int:
    """Returns how many statements have succeeded."""
    succeeded = 0
    for n, step in enumerate(script):
        try:
            result = run(step)
            got = {"columns": [], "types": []} | result | {"rows": repr(rows_of(result))}
        except Problem as problem:
            got = {"code": problem.code, "error": problem.detail}
        last_id = connection.last_insert_rowid()
        wanted = by_sqlite(connection, step)
        inserts = query(step)["sql"].startswith(("INSERT", "REPLACE")) and "code" not in wanted
        if inserts and connection.last_insert_rowid() != last_id:
            wanted["last_insert_id"] = connection.last_insert_rowid()
        assert {name: got.get(name) for name in wanted} == wanted, (n, step, got)
        succeeded += "code" not in wanted
    return succeeded


def in_session(db: Database) -> Callable[[Step], dict[str, Any]]:
    session = Session(db)

    def run(step: Step) -> dict[str, Any]:
        session.run(step)
        return session.answer["results"][0]

    return run


@pytest.mark.parametrize("name", STATELESS)
def test_R26_requests_without_a_session_give_what_sqlite_gives(
    db: Database, sqlite: Any, name: str
) -> None:
    compare(
        sqlite, STATELESS[name], lambda step: db.must("database/sql", format="rows", **query(step))
    )
    assert_replicas_equal(db, sqlite)


@pytest.mark.parametrize("name", STATEFUL)
def test_a_session_gives_what_sqlite_gives(db: Database, sqlite: Any, name: str) -> None:
    compare(sqlite, STATEFUL[name], in_session(db))
    assert_replicas_equal(db, sqlite)


@pytest.mark.parametrize(
    "seed",
    [
        FIRST + n if n < IN_CI else pytest.param(FIRST + n, marks=pytest.mark.long)
        for n in range(SCRIPTS)
    ],
)
def test_random_schemas_and_statements_give_what_sqlite_gives(
    db: Database, sqlite: Any, seed: int
) -> None:
    script = [*Generator(seed).script(150), "COMMIT", "ROLLBACK"]
    assert compare(sqlite, script, in_session(db)) > 20
    assert_replicas_equal(db, sqlite)


# Every way to read a database.


def present(db: Database, sqlite: Any) -> dict[str, Contents]:
    """The database's position in its history, and what it must have there."""
    return {db.get("database/resolve").json()["position"]: contents(sqlite)}


def assert_every_copy_equal(
    db: Database, sqlite: Any, past: dict[str, Contents], directory: Path
) -> None:
    """Compare the live database, its past, forks and exports of both, each member's file, and
    finally the hibernating database. ``past``: results of :func:`present`."""
    now = contents(sqlite)
    for n, (at, wanted) in enumerate(({"": now} | past).items()):
        point, label = ({"at": at}, f"position {at}") if at else ({}, "the present")
        assert_same(db.contents(**point), wanted, f"a query of {label}")
        with closing(Database(db.nodes, f"{db.name}-{n}")) as fork:
            db.must("database/fork", name=fork.name, **point)
            assert_same(fork.contents(), wanted, f"a fork of {label}")
            fork.must("database/drop")
        file = directory / f"export-{n}"
        file.write_bytes(db.get("database/export", **point).content)
        with closing(plain(str(file))) as exported:
            assert_same(contents(exported), wanted, f"an export of {label}")
    assert_replicas_equal(db, sqlite)

    blocking(node_rpc, db.nodes[0], "sleep", app=db.nodes[0].app, name=db.name)
    sealed = blocking(until_asleep, db.nodes, db.name, sealed=True)
    assert_same(db.contents(wake="never"), now, "the hibernating database")
    assert blocking(until_asleep, db.nodes, db.name)["epoch"] == sealed["epoch"], "it has woken"


def test_every_copy_has_the_values_that_sqlite_has_computed(
    db: Database, sqlite: Any, tmp_path: Path
) -> None:
    run = in_session(db)
    for script in REGRESSIONS.values():
        assert compare(sqlite, script, run) == len(script)
    past = present(db, sqlite)
    compare(sqlite, ["DROP TABLE places"], run)
    assert_every_copy_equal(db, sqlite, past, tmp_path)


class Requests:
    """Sends statements in each kind of request, and compares the results with those of SQLite.

    Each request first inserts a row into ``requests``. That shows the order of concurrent requests,
    and gives ``last_insert_rowid()`` the same value on both sides."""

    def __init__(self, db: Database, sqlite: Any) -> None:
        self.db, self.sqlite = db, sqlite
        compare(sqlite, ["CREATE TABLE requests (id)"], in_session(db))

    @staticmethod
    def _noted(statements: list[str]) -> list[str]:
        return [f"INSERT INTO requests VALUES ('{secrets.token_hex(8)}')", *statements]

    def _send(self, path: str, **body: Any) -> list[str] | str:
        """The rows of each statement, or the code of the error."""
        key = {"Idempotency-Key": secrets.token_hex(8)}
        try:
            results = self.db.must(path, key, format="rows", **body)["results"]
        except Problem as problem:
            if problem.type != "sql-error":
                raise
            return problem.code
        return [repr(rows_of(result)) for result in results]

    def _send_script(self, statements: list[str]) -> list[str] | str:
        return self._send("database/sql", sql=";".join(statements))

    def _by_sqlite(self, statements: list[str]) -> list[str] | str:
        """Like :meth:`_send`, but on plain SQLite. An error ends a request, and rolls its
        transaction back."""
        rows = []
        for sql in statements:
            result = by_sqlite(self.sqlite, sql)
            if "code" in result:
                if self.sqlite.in_transaction:
                    self.sqlite.execute("ROLLBACK")
                return result["code"]
            rows.append(result["rows"])
        return rows

    def script(self, statements: list[str]) -> None:
        script = self._noted(statements)
        assert self._send_script(script) == self._by_sqlite(script), script

    def transaction(self, statements: list[str]) -> None:
        script = ["BEGIN", *self._noted(statements), "COMMIT"]
        assert self._send("database/transaction", queries=script) == self._by_sqlite(script), script

    def session(self, statements: list[str]) -> None:
        """This transaction goes on after an error. ROLLBACK ends it if its COMMIT has failed."""
        script: list[Step] = ["BEGIN", *self._noted(statements), "COMMIT", "ROLLBACK"]
        compare(self.sqlite, script, in_session(self.db))

    def group(self, requests: list[list[str]]) -> bool:
        """Send scripts at the same time. Returns whether some of them have shared a batch."""
        scripts = [*map(self._noted, requests)]
        before = self.db.states()[0].batches
        with ThreadPoolExecutor(len(scripts)) as threads:
            results = [*threads.map(self._send_script, scripts)]
        batches = self.db.states()[0].batches - before
        last = f"SELECT id FROM requests ORDER BY rowid DESC LIMIT {len(scripts)}"
        for (request,) in reversed(self.db.run(last)):
            (n,) = [n for n, script in enumerate(scripts) if request in script[0]]
            assert results[n] == self._by_sqlite(scripts[n]), scripts[n]
        return batches < len(scripts)


@pytest.mark.parametrize(
    ("seed", "size", "rounds"),
    [
        (FIRST, 1_000_000, 3),
        pytest.param(FIRST + 1, 3_000_000, 20, marks=pytest.mark.long),
        *(pytest.param(FIRST + n, 20_000_000, 4, marks=pytest.mark.long) for n in (2, 3)),
    ],
)
@pytest.mark.long
def test_definitions_and_writes_in_any_kind_of_request_give_what_sqlite_gives(
    db: Database, sqlite: Any, tmp_path: Path, seed: int, size: int, rounds: int
) -> None:
    workload, requests = Workload(seed, size), Requests(db, sqlite)
    requests.transaction(workload.schema())
    pages = sqlite.execute("PRAGMA page_count").get
    assert pages * 4096 > 0.9 * size
    # The reserved bytes are 1.1 % of a page. Rows also fall differently into the smaller pages.
    assert db.run("PRAGMA page_count")[0][0] == pytest.approx(pages, rel=0.03)

    past = {}
    for n in range(rounds):
        for send in (requests.script, requests.transaction, requests.session):
            send(workload.statements(large=False))
            send(workload.statements(large=True))
        if n == rounds // 2:
            past = present(db, sqlite)
        assert any(
            requests.group([workload.statements(large=False) for _ in range(8)]) for _ in range(20)
        ), "no requests share a batch"
    assert_every_copy_equal(db, sqlite, past, tmp_path)
