"""Which writes may use the reserve of a full disk (P37)."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.gateway.pool.storage import only_deletes
from tests.common.pages.replica import replica_with_sandbox, request

ROWS = 20
SCHEMAS = {
    "virtual table": ["CREATE VIRTUAL TABLE notes USING fts5(text)"],
    "index of a table": [
        "CREATE TABLE notes (text)",
        "CREATE VIRTUAL TABLE search USING fts5(text, content=notes)",
        """CREATE TRIGGER added AFTER INSERT ON notes BEGIN
            INSERT INTO search (rowid, text) VALUES (new.rowid, new.text); END""",
        """CREATE TRIGGER removed AFTER DELETE ON notes BEGIN
            INSERT INTO search (search, rowid, text) VALUES ('delete', old.rowid, old.text); END""",
    ],
}


def insert(row: int, words: int = 100) -> str:
    text = " ".join(f"{word}in{row}" for word in range(words))
    return f"INSERT INTO notes (text) VALUES ('{text}')"


@pytest.mark.parametrize("schema", SCHEMAS.values(), ids=SCHEMAS)
def test_delete_may_use_the_reserve_although_its_full_text_index_grows(
    tmp_path: Path, schema: list[str]
) -> None:
    growths: list[int] = []
    with replica_with_sandbox(tmp_path / "db") as (_, sandbox):

        def may_use_reserve(*texts: str) -> bool:
            reply = sandbox.write(request(*texts))
            assert reply.outcomes[0].error is None
            assert reply.changes is not None
            growths.append(reply.changes.growth)
            return only_deletes(reply.changes, reply.effects)

        sandbox.write(request("BEGIN", *schema, *map(insert, range(ROWS)), "COMMIT"))
        for row in range(3, ROWS):
            assert may_use_reserve(f"DELETE FROM notes WHERE rowid = {row}")
        assert max(growths) > 0, "no delete has taken a page"
        assert may_use_reserve("BEGIN IMMEDIATE", "DELETE FROM notes WHERE rowid = 2", "COMMIT")
        assert not may_use_reserve("DELETE FROM notes WHERE rowid = 1", insert(0, words=5000))
