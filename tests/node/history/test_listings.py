"""What the lists of databases, dropped databases and writes say, on real nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import httpx
import pytest

from runtime.cli.spawned.cluster import node_rpc
from tests.common.sql.database import Database, Problem
from tests.launcher import Node, blocking
from tests.waits import until
from torpor import Client

pytestmark = pytest.mark.real

FILL = "CREATE TABLE t (v); INSERT INTO t VALUES (zeroblob(500000))"
"""These rows take next to nothing in history, which is compressed."""


@pytest.fixture
def db(three: list[Node]) -> Iterator[Database]:
    with closing(Database(three, "source")) as database:
        yield database


def listed(node: Node, path: str) -> dict[str, dict[str, Any]]:
    url = f"{node.gateway}/v1/admin/database/{path}"
    response = httpx.get(url, headers={"Authorization": f"Bearer {node.key}"}, verify=False)
    return {item["name"]: item for item in response.json()["items"]}


def test_database_that_has_not_been_awake_has_its_size_in_both_lists(
    three: list[Node], db: Database
) -> None:
    node = three[0]

    def wait_for_size(path: str, name: str) -> None:
        until(lambda: 500_000 < (listed(node, path).get(name, {}).get("size") or 0) < 600_000)

    def undrop(name: str, into: str = "") -> None:
        blocking(node_rpc, node, "undrop", app=node.app, name=name, into=into)

    db.run(FILL)
    db.must("database/fork", name="forked")
    wait_for_size("list", "forked")
    db.must("database/drop")
    wait_for_size("dropped", "source")
    assert listed(node, "dropped")["source"]["back_as"] == "", "a fork is another database"
    undrop("source", into="back")
    wait_for_size("list", "back")
    assert listed(node, "dropped")["source"]["back_as"] == "back"

    db.name = "forked"
    filled = db.must("database/bookmark", name="filled")["position"]
    db.run("DROP TABLE t")
    db.must("database/restore", at=filled)
    wait_for_size("list", "forked")
    db.must("database/drop")
    wait_for_size("dropped", "forked")
    assert listed(node, "dropped")["forked"]["back_as"] == ""
    undrop("forked")
    wait_for_size("list", "forked")
    assert listed(node, "dropped")["forked"]["back_as"] == "forked"
    db.must("database/drop", database="back")
    until(lambda: listed(node, "dropped")["source"]["back_as"] == "")


def test_responses_say_what_exists_and_until_when(three: list[Node], db: Database) -> None:
    assert [db.must("database/create")["created"] for _ in three] == [True, False, False]
    assert db.get("database/info").json()["expires_at"] is None
    expires_at = db.must("database/fork", name="brief", ttl="1h")["expires_at"]
    assert db.get("database/info", database="brief").json()["expires_at"] == expires_at
    assert listed(three[0], "list")["brief"]["expires_at"] == expires_at
    assert listed(three[0], "list")["source"]["expires_at"] is None


def test_bookmark_that_has_moved_is_not_deleted(db: Database) -> None:
    db.run("CREATE TABLE t (v)")
    first = db.must("database/bookmark", name="mark")["position"]
    db.run("INSERT INTO t VALUES (1)")
    second = db.must("database/bookmark", name="mark")["position"]
    with pytest.raises(Problem, match=r"conflict: .* moved"):
        db.must("database/delete-bookmark", name="mark", position=first)
    db.must("database/delete-bookmark", name="mark", position=second)


def test_history_marks_the_cut_in_a_long_statement_and_keeps_its_end(three: list[Node]) -> None:
    update = f"UPDATE t SET v = '{'x' * 1000}' WHERE v = 7"
    with Client(three[0].app, [three[0].gateway], three[0].key) as client:
        database = client.database("long")
        database.execute("CREATE TABLE t (v); INSERT INTO t VALUES (7)")
        database.execute(update)
        database.execute("INSERT INTO t VALUES (7)")
        with database.begin() as transaction:
            transaction.execute(update)
        entries = database.history(grep="where v = 7").entries
    assert [entry.statements[0] for entry in entries] == [f"{update[:300]}…{update[-200:]}"] * 2
