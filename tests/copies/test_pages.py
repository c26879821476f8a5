"""The pages that a copy gets, with real sessions and batches but without nodes.

Writes, VACUUM and restores fall between the parts of a pull. Each finished copy must equal a fresh
one byte for byte, be intact, and have no deleted value."""

from __future__ import annotations

import random
import re
import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from runtime.common.sql import batch, lexer
from runtime.common.sql.messages import (
    Outcome,
    Part,
    Progress,
    Request,
    SandboxJob,
    Statement,
    decode,
)
from runtime.sandbox.session import copies
from runtime.sandbox.session.connection import Connection
from tests.common.pages.replica import Replica, Sandbox, replica_with_sandbox, request

SCHEMA = ("CREATE TABLE t (id INTEGER PRIMARY KEY, v)", "CREATE INDEX i ON t (v)")


def read(sandbox: Sandbox, progress: Progress) -> Outcome:
    statement = Statement("", lexer.PAGES, [progress])
    return sandbox.run(SandboxJob("", [Request([statement], seconds=60)])).outcomes[0]


class Copy:
    def __init__(self, *, for_turso: bool = False) -> None:
        self.pages: dict[int, bytes] = {}
        self.progress = Progress(None, for_turso)
        self.received = 0

    def step(self, sandbox: Sandbox) -> bool:
        """Fetch one part, and return whether it was the last."""
        outcome = read(sandbox, self.progress)
        assert outcome.error is None, outcome.error
        part = decode(outcome.results[0].rows, Part)
        self.pages |= part.pages
        self.received += len(part.pages)
        self.progress = part.following or Progress(part.head, self.progress.for_turso)
        if part.following is None:
            self.pages = {n: page for n, page in self.pages.items() if n <= part.count}
        return part.following is None

    def sync(self, sandbox: Sandbox) -> Copy:
        self.received = 0
        while not self.step(sandbox):
            pass
        return self

    @property
    def image(self) -> bytes:
        return b"".join(self.pages[number + 1] for number in range(len(self.pages)))

    def rows(self, sql: str) -> list[Any]:
        image = self.image
        with closing(sqlite3.connect(":memory:")) as db:
            db.deserialize(image[:18] + b"\1\1" + image[20:])
            return db.execute(sql).fetchall()


def check(copy: Copy, sandbox: Sandbox) -> None:
    fresh = Copy(for_turso=copy.progress.for_turso).sync(sandbox)
    assert copy.pages == fresh.pages, "it differs from a fresh copy"
    assert copy.rows("PRAGMA integrity_check") == [("ok",)]
    live = {value[:10].encode() for (value,) in copy.rows("SELECT v FROM t")}
    assert set(re.findall(rb"<\w{8}>", copy.image)) <= live, "it has a deleted value"


def play(seed: int, directory: Path) -> None:
    pick = random.Random(seed).randrange

    def row() -> str:
        value = f"<{pick(1 << 32):08x}>" * (1 + pick(700 if pick(9) == 0 else 20))
        return f"REPLACE INTO t VALUES ({pick(150)}, '{value}')"

    with ExitStack() as stack:
        stack.enter_context(patch.multiple(copies, FIRST_PART_PAGES=5, PART_PAGES=12))
        stack.enter_context(patch.object(copies, "_REPEATED_PAGES", 40))
        replica, sandbox = stack.enter_context(replica_with_sandbox(directory / f"{seed}"))
        sandbox.write(request(*SCHEMA))
        earlier = replica.db.serialize("main")
        clients = [Copy(for_turso=number % 2 == 1) for number in range(4)]
        for step in range(600):
            if (roll := pick(100)) < 25:
                rows = [row() for _ in range(1 + pick(6))]
                delete = f"DELETE FROM t WHERE id % 60 = {pick(200)}"
                sandbox.write(request("BEGIN", *rows, delete, "COMMIT"))
            elif roll < 30:
                body = f"BEGIN SELECT '{'x' * pick(6000)}'; END"
                trigger = f"CREATE TRIGGER g{pick(3)} AFTER UPDATE ON t {body}"
                others = f"DROP TRIGGER g{pick(3)}", f"DELETE FROM t WHERE id > {pick(150)}"
                sandbox.write(request(("VACUUM", trigger, trigger, *others)[pick(5)]))
            elif roll < 32:
                earlier = replica.db.serialize("main")
            elif roll < 33:
                (restored := directory / f"{seed}-{step}").write_bytes(earlier)
                replica, sandbox = stack.enter_context(replica_with_sandbox(restored))
            elif (client := clients[pick(4)]).step(sandbox):
                check(client, sandbox)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_every_finished_copy_is_a_state_of_its_database(seed: int, tmp_path: Path) -> None:
    play(seed, tmp_path)


def with_secure_delete(value: str) -> AbstractContextManager[object]:
    query = Connection._query

    def replaced(connection: Connection, sql: str, *arguments: Any) -> Any:
        return query(connection, sql.replace("delete = ON", f"delete = {value}"), *arguments)

    return patch.object(Connection, "_query", replaced)


def test_copies_get_deleted_values_without_secure_delete(tmp_path: Path) -> None:
    with with_secure_delete("FAST"), pytest.raises(AssertionError, match="deleted value"):
        play(0, tmp_path)


def test_unused_space_of_a_page_is_not_sent_whatever_sqlite_has_left_there(tmp_path: Path) -> None:
    values = ", ".join(f"({number}, '<{number:08x}>')" for number in range(1000))
    with with_secure_delete("OFF"), replica_with_sandbox(tmp_path / "db") as (_, sandbox):
        sandbox.write(request(*SCHEMA, f"INSERT INTO t VALUES {values}"))
        sandbox.write(request("DELETE FROM t WHERE id % 9 = 0"))
        check(Copy().sync(sandbox), sandbox)
        without = patch.object(copies, "scrubbed", lambda _, page: page)
        with without, pytest.raises(AssertionError, match="deleted value"):
            check(Copy().sync(sandbox), sandbox)


@pytest.fixture
def filled(tmp_path: Path) -> Iterator[tuple[Replica, Sandbox]]:
    numbers = "WITH c(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM c LIMIT 300)"
    with replica_with_sandbox(tmp_path / "db") as (replica, sandbox):
        sandbox.write(request(SCHEMA[0], f"{numbers} INSERT INTO t SELECT n, zeroblob(900) FROM c"))
        yield replica, sandbox


def test_file_of_0_3_0_is_copied_only_after_a_vacuum(filled: tuple[Replica, Sandbox]) -> None:
    replica, sandbox = filled
    replica.db.execute("DROP TABLE trail")
    assert "VACUUM" in read(sandbox, Progress(None)).error.detail
    replica.apply(batch.takeover(1))
    for texts in (["DELETE FROM t WHERE id = 1"], ["VACUUM temp"], ["BEGIN", "VACUUM"]):
        sandbox.write(request(*texts))
        sandbox.write(request("UPDATE t SET v = random() WHERE id = 2"))
        assert "VACUUM" in read(sandbox, Progress(None)).error.detail
    sandbox.write(request("VACUUM"))
    copy = Copy().sync(sandbox)
    sandbox.write(request("UPDATE t SET v = zeroblob(899) WHERE id = 9"))
    assert copy.sync(sandbox).received == 1


def test_pages_that_are_appended_and_freed_at_once_are_sent(
    filled: tuple[Replica, Sandbox],
) -> None:
    _, sandbox = filled
    copy = Copy().sync(sandbox)
    sandbox.write(
        request("INSERT INTO t VALUES (0, zeroblob(99999))", "DELETE FROM t WHERE id = 0")
    )
    assert copy.sync(sandbox).pages == Copy().sync(sandbox).pages


def test_damaged_trail_costs_a_full_copy(filled: tuple[Replica, Sandbox]) -> None:
    replica, sandbox = filled
    copy = Copy().sync(sandbox)
    sandbox.write(request("UPDATE t SET v = 1 WHERE id = 9"))
    first_page = "x'0000000100000001'"
    replica.db.execute(f"UPDATE trail SET pages = CAST({first_page} || substr(pages, -4) AS BLOB)")
    assert copy.sync(sandbox).rows("SELECT v FROM t WHERE id = 9") == [(1,)]
    assert copy.received == len(copy.pages)


@pytest.mark.slow
def test_trail_is_bounded_and_an_old_copy_gets_all_pages(filled: tuple[Replica, Sandbox]) -> None:
    replica, sandbox = filled
    copy = Copy().sync(sandbox)
    for number in range(1500):
        sandbox.write(request(f"UPDATE t SET v = {number} WHERE id = 9"))
    assert 256 <= replica.db.execute("SELECT count(*) FROM trail").get < 1000
    assert copy.sync(sandbox).rows("SELECT v FROM t WHERE id = 9") == [(1499,)]
    assert copy.received == len(copy.pages)


def test_only_the_triggers_of_tables_are_emptied(filled: tuple[Replica, Sandbox]) -> None:
    _, sandbox = filled
    of_view = "CREATE TRIGGER h INSTEAD OF DELETE ON w BEGIN DELETE FROM t; END"
    head = "CREATE TRIGGER begin AFTER UPDATE ON t WHEN new.v = 'begin é' BEGIN"
    sandbox.write(request("CREATE VIEW w AS SELECT 1", of_view, f"{head} DELETE FROM t; END"))
    copy = Copy(for_turso=True).sync(sandbox)
    definitions = copy.rows("SELECT sql FROM sqlite_schema WHERE type = 'trigger'")
    assert [" ".join(sql.split()) for (sql,) in definitions] == [of_view, f"{head} SELECT 0; END"]
