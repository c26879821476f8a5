"""Nothing that was prepared under one client's pragmas serves another.

The oracle is a plain connection for each client, with no statement cache.
"""

from __future__ import annotations

import random
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import apsw
import pytest

from runtime.sandbox.session import pragmas
from runtime.sandbox.session.errors import failed
from runtime.sandbox.session.executor import Executor
from tests.common.sql.database import plain
from tests.common.sql.sandbox_client import Client, SharedSandbox
from torpor.cached_file import PAGE, CachedFile
from torpor.cached_work import Work, Writes
from torpor.sql_text import Kind, Sql

SCHEMA = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT CHECK (name <> 'bad'));
    CREATE TABLE child (parent REFERENCES parent);
    CREATE TABLE strict_child (parent REFERENCES parent ON DELETE RESTRICT);
    CREATE TABLE countdown (n);
    CREATE TRIGGER step AFTER INSERT ON countdown WHEN new.n > 0
        BEGIN INSERT INTO countdown VALUES (new.n - 1); END;
    CREATE TABLE pairs (a, b);
    CREATE VIEW unsafe AS SELECT count(*) FROM pragma_collation_list;
    INSERT INTO parent VALUES (1, 'a'), (2, 'A');
    INSERT INTO strict_child VALUES (2);
    INSERT INTO pairs VALUES (1, 2), (1, 1), (2, 4), (2, 3)"""
STATEMENTS = (
    "INSERT INTO child VALUES (99)",
    "INSERT OR ROLLBACK INTO parent VALUES (1, 'again')",
    "INSERT OR IGNORE INTO parent VALUES (2, 'A')",
    "DELETE FROM child",
    "DELETE FROM parent WHERE id = 2",
    "INSERT INTO parent (name) VALUES ('bad')",
    "INSERT INTO countdown VALUES (2)",
    "SELECT name FROM parent WHERE name LIKE 'a'",
    "SELECT x.b, y.b FROM pairs AS x, pairs AS y WHERE x.a = y.a",
    "SELECT count(*) FROM unsafe",
)
"""What one of these does depends on each pragma that SQLite compiles into a cached statement."""
COUNTS = """SELECT (SELECT count(*) FROM parent), (SELECT count(*) FROM child),
    (SELECT count(*) FROM countdown)"""


def by_sqlite(connection: Any, sql: str) -> list[tuple[Any, ...]] | str:
    try:
        return connection.execute(sql).fetchall()
    except apsw.Error as error:
        return failed(error).failure.code


def turn(chance: random.Random, names: list[str]) -> list[str]:
    """Return what one client runs before the next has its turn. It may set one of ``names``."""
    statements = [*chance.sample(STATEMENTS, 7), COUNTS]
    if chance.random() < 0.8:
        # A deferred violation keeps the transaction open after COMMIT.
        statements = ["BEGIN", *statements, chance.choice(["COMMIT", "ROLLBACK"]), "ROLLBACK"]
    if chance.random() < 0.4:
        pragma = f"PRAGMA {chance.choice(names)} = {chance.choice('011')}"
        statements.insert(chance.randrange(3), pragma)
    return statements


def first_difference(name: str, others: int, directory: Path) -> str | None:
    """Let three clients set the pragma ``name`` and so many ``others``, and return the first
    statement whose result is not SQLite's."""
    chance = random.Random(f"{name} {others}")
    names = [name, *chance.sample(sorted(pragmas.SETTINGS - pragmas.IRREVERSIBLE), others)]
    with ExitStack() as stack:
        shared = stack.enter_context(closing(SharedSandbox(directory / f"{others}", SCHEMA)))
        file = str(directory / f"{others}.plain")
        clients = [(Client(shared), stack.enter_context(closing(plain(file)))) for _ in range(3)]
        for _, sqlite in clients:
            sqlite.execute("PRAGMA synchronous = OFF")
        clients[0][1].execute(SCHEMA)
        for client, sqlite in chance.choices(clients, k=40):
            for sql in turn(chance, names):
                if (actual := client.run(sql)) != (expected := by_sqlite(sqlite, sql)):
                    return f"{sql}: {actual}, not {expected}"
    return None


# With many pragmas, each change of clients has SQLite prepare everything again, which hides a fault.
@pytest.mark.slow
@pytest.mark.parametrize("others", [0, 3])
@pytest.mark.parametrize("name", sorted(pragmas.SETTINGS))
def test_clients_that_share_a_sandbox_get_the_results_of_their_own_connections(
    name: str, others: int, tmp_path: Path
) -> None:
    assert first_difference(name, others, tmp_path) is None


def test_without_the_key_a_statement_serves_clients_with_other_pragmas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    constant = property(lambda _: 0, lambda *_: None)
    monkeypatch.setattr(Executor, "settings", constant, raising=False)
    assert first_difference("defer_foreign_keys", 0, tmp_path) is not None


def test_row_that_violates_a_foreign_key_is_undone_after_another_client_has_deferred_it(
    tmp_path: Path,
) -> None:
    insert = "INSERT INTO child VALUES (99)"
    with closing(SharedSandbox(tmp_path / "db", SCHEMA)) as shared:
        first = Client(shared)
        for sql in ("BEGIN", "PRAGMA defer_foreign_keys = ON", insert, "ROLLBACK"):
            assert first.run(sql) == []
        second = Client(shared)
        results = [second.run(sql) for sql in ("BEGIN", insert, "COMMIT", "SELECT * FROM child")]
        assert results == [[], "SQLITE_CONSTRAINT_FOREIGNKEY", [], []]


def test_page_cache_runs_a_write_under_the_foreign_keys_of_its_own_transaction() -> None:
    """A program's connections share this cache. With any other pragma, they do not use it."""
    with closing(plain()) as sqlite:
        sqlite.execute(SCHEMA)
        data = sqlite.serialize("main")
    pages = {at // PAGE + 1: data[at : at + PAGE] for at in range(0, len(data), PAGE)}
    file = CachedFile()
    file.move(len(pages), [], pages)
    insert = Sql("INSERT INTO child VALUES (99)", Kind.DML, "INSERT"), ()
    for foreign_keys in (False, True, False, True):
        ran = file.run(Work(insert, Writes(foreign_keys=foreign_keys)))
        assert (ran is None) == foreign_keys
