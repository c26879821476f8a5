"""A large database is awake when its import succeeds, and a small one hibernates.
``tests/simulation/test_large.py`` has the other operations, and the failures."""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from runtime.node.history.prebuilds import LARGE
from tests.launcher import Node
from torpor import Client

pytestmark = pytest.mark.real


def test_large_database_is_awake_after_an_import_that_creates_or_replaces_it(
    three: list[Node], tmp_path: Path
) -> None:
    def started() -> int:
        """Count the members whose rqlited has restored the database."""
        files = (node.data.glob(f"{node.app}_large/*/rqlite/db.sqlite") for node in three)
        return sum(file.stat().st_size > LARGE for own in files for file in own)

    file = tmp_path / "large.sqlite"
    with (
        closing(sqlite3.connect(file, isolation_level=None)) as source,
        Client(three[0].app, [three[0].gateway], three[0].key) as client,
    ):
        database = client.database("large")
        source.execute(f"CREATE TABLE t AS SELECT 0 AS version, zeroblob({LARGE}) AS ballast")
        for version in (1, 2):
            source.execute("UPDATE t SET version = ?", [version])
            database.import_file(file, replace=True)
            assert started() >= 2
            assert database.query("SELECT version FROM t").scalar() == version


def test_small_database_is_read_without_a_wake_after_an_import_that_creates_or_replaces_it(
    three: list[Node], tmp_path: Path
) -> None:
    file = tmp_path / "small.sqlite"
    with closing(sqlite3.connect(file, isolation_level=None)) as source, ExitStack() as stack:
        clients = [Client(node.app, [node.gateway], node.key) for node in three]
        databases = [stack.enter_context(client).database("small") for client in clients]
        source.execute("CREATE TABLE t AS SELECT 0 AS version")
        for version in (1, 2):
            source.execute("UPDATE t SET version = ?", [version])
            databases[0].import_file(file, replace=True)
            for database in databases:
                result = database.query("SELECT version FROM t")
                assert (result.scalar(), result.asleep) == (version, True)
