"""Torpor gives what SQLite gives. Each statement runs through the gateways of three real nodes, and
on plain SQLite. Names, declared types, values with their types, counts, row ids and errors have to
be equal, and in the end the files of all members have to have the same schema and rows."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing
from typing import Any

import apsw
import pytest

from tests.sql.database import (
    Database,
    Problem,
    Session,
    Step,
    assert_replicas_equal,
    plain,
    query,
    rows_of,
)
from tests.sql.scripts import STATEFUL, STATELESS, Generator

pytestmark = pytest.mark.real

FIRST = int(os.environ.get("TORPOR_SEED", "1"))
SCRIPTS = int(os.environ.get("TORPOR_SCRIPTS", "12"))
IN_CI = 5


def by_sqlite(connection: Any, step: Step) -> dict[str, Any]:
    sql, args = (step, ()) if isinstance(step, str) else step
    cursor, described = connection.cursor(), []
    cursor.exec_trace = lambda it, *_: described.extend(it.get_description()) or True
    try:
        rows = cursor.execute(sql, args).fetchall()
    except apsw.BindingsError:
        return {"code": "SQLITE_RANGE"}
    except apsw.Error as error:
        codes = apsw.mapping_result_codes | apsw.mapping_extended_result_codes
        return {"code": codes[error.extendedresult], "error": str(error)}
    found = {
        "columns": [name for name, _ in described],
        "types": [(declared or "").lower() for _, declared in described],
        "rows": repr(rows),
    }
    if sql.startswith(("INSERT", "UPDATE", "DELETE", "REPLACE")):
        found["rows_affected"] = connection.changes()
    return found


def may_be_a_rebuild(connection: Any, step: Step) -> bool:
    """Whether a transaction drops a parent with foreign keys on. See ``test_rebuilds.py``."""
    dropped = query(step)["sql"].removeprefix("DROP TABLE ")
    children = """SELECT 1 FROM sqlite_schema, pragma_foreign_key_list(name), pragma_foreign_keys
        WHERE foreign_keys AND "table" = ? AND name <> "table" """
    return connection.in_transaction and bool(connection.execute(children, [dropped]).fetchall())


def compare(db: Database, script: list[Step], run: Callable[[Step], dict[str, Any]]) -> int:
    """Returns how many statements have succeeded."""
    succeeded = 0
    with closing(plain()) as connection:
        for n, step in enumerate(script):
            if may_be_a_rebuild(connection, step):
                continue
            try:
                result = run(step)
                got = {"columns": [], "types": []} | result | {"rows": repr(rows_of(result))}
            except Problem as problem:
                if "looks like a copy" in problem.detail:
                    continue  # the DROP TABLE was rejected, and nothing has happened
                got = {"code": problem.code, "error": problem.detail}
            last_id = connection.last_insert_rowid()
            wanted = by_sqlite(connection, step)
            inserts = query(step)["sql"].startswith(("INSERT", "REPLACE")) and "code" not in wanted
            if inserts and connection.last_insert_rowid() != last_id:
                wanted["last_insert_id"] = connection.last_insert_rowid()
            assert {name: got.get(name) for name in wanted} == wanted, (n, step, got)
            succeeded += "code" not in wanted
        assert_replicas_equal(db, connection)
    return succeeded


def in_session(db: Database) -> Callable[[Step], dict[str, Any]]:
    session = Session(db)

    def run(step: Step) -> dict[str, Any]:
        session.run(step)
        return session.answer["results"][0]

    return run


@pytest.mark.parametrize("name", STATELESS)
def test_R26_requests_without_a_session_give_what_sqlite_gives(db: Database, name: str) -> None:
    compare(db, STATELESS[name], lambda step: db.must("database/sql", format="rows", **query(step)))


@pytest.mark.parametrize("name", STATEFUL)
def test_a_session_gives_what_sqlite_gives(db: Database, name: str) -> None:
    compare(db, STATEFUL[name], in_session(db))


@pytest.mark.parametrize(
    "seed",
    [
        FIRST + n if n < IN_CI else pytest.param(FIRST + n, marks=pytest.mark.long)
        for n in range(SCRIPTS)
    ],
)
def test_random_schemas_and_statements_give_what_sqlite_gives(db: Database, seed: int) -> None:
    script = [*Generator(seed).script(150), "COMMIT", "ROLLBACK"]
    assert compare(db, script, in_session(db)) > 20
