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
        codes: Any = apsw.mapping_result_codes | apsw.mapping_extended_result_codes
        return codes[getattr(error, "extendedresult")]


def turn(chance: random.Random, names: list[str], texts: list[str]) -> list[str]:
    """Return what one client runs before the next has its turn."""

    def pragma() -> str:
        return f"PRAGMA {chance.choice(names)} = {chance.choice('011')}"

    before = [pragma()] if chance.random() < 0.2 else []
    body = chance.choices(texts, k=chance.randint(1, 3))
    if chance.random() < 0.3:
        return [*before, *body, COUNTS]
    if chance.random() < 0.4:
        body.insert(chance.randrange(len(body)), pragma())
    return [*before, "BEGIN", *body, COUNTS, chance.choice(["COMMIT", "ROLLBACK"]), "ROLLBACK"]


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(pragmas.SETTINGS))
def test_clients_that_share_a_sandbox_get_the_results_of_their_own_connections(
    name: str, tmp_path: Path
) -> None:
    for seed in range(3):
        chance = random.Random(f"{name} {seed}")
        # With many pragmas, each change of clients would have SQLite prepare everything again.
        names = [name, *chance.sample(sorted(pragmas.SETTINGS - pragmas.IRREVERSIBLE), seed)]
        with ExitStack() as stack:
            shared = stack.enter_context(closing(SharedSandbox(tmp_path / f"{seed}", SCHEMA)))
            file = str(tmp_path / f"{seed}.plain")
            clients = [(Client(shared), stack.enter_context(closing(plain(file)))) for _ in "abc"]
            for _, sqlite in clients:
                sqlite.execute("PRAGMA synchronous = OFF")
            clients[0][1].execute(SCHEMA)
            for _ in range(25):
                client, sqlite = chance.choice(clients)
                texts = [STATEMENTS[0], *chance.sample(STATEMENTS, 3)]
                for sql in turn(chance, names, texts):
                    assert client.run(sql) == by_sqlite(sqlite, sql), (seed, sql)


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
