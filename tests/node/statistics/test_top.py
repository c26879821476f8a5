"""``torpor top`` and ``GET /v1/admin/top`` on three real nodes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

from runtime.cli.spawned.cluster import node_rpc
from runtime.node.statistics.store import OF_DATABASE
from runtime.node.statistics.top import CANDIDATES
from tests import waits
from tests.cli.command import torpor
from tests.cluster.actions import die
from tests.common.sql import hrana
from tests.common.sql.database import Database, Session
from tests.launcher import ELSE, Node, blocking
from torpor import Admin, Forbidden
from torpor.managed import Top

pytestmark = pytest.mark.real

READ = "SELECT name FROM people WHERE id = ?"


def until_counted(read: Callable[[], Top], requests: int) -> Top:
    """Workers report to their nodes a few times a second."""
    waits.until(lambda: sum(row.requests for row in read().databases) >= requests)
    return read()


def test_any_node_counts_each_request_once_and_names_the_nodes_that_are_missing(
    three: list[Node],
) -> None:
    first, app = three[0], three[0].app
    blocking(first.execute, "people", "CREATE TABLE people (id, name DEFAULT secret)")
    with closing(Database(three, "people")) as db:
        for number in range(6):
            db.must("database/query", sql=f"select name from people where id = 'secret{number}'")
        for _ in three:
            assert db.post("database/query", sql="SELECT 'O'secret' FROM people").is_error
    for node in three:
        with Admin([node.gateway], node.key) as admin:
            top = until_counted(lambda admin=admin: admin.top(sort="requests"), 10)
        assert [(row.name, row.requests, row.errors) for row in top.databases] == [
            ("people", 10, 3)
        ]
        assert [(row.statement, row.requests, row.errors) for row in top.statements] == [
            (READ, 6, 0),
            ("SELECT ?_?", 3, 3),
            ("CREATE", 1, 0),
        ]
        assert top.databases[0].seconds == pytest.approx(sum(row.seconds for row in top.statements))
        assert top.missing == []

    with Admin([first.gateway], first.keys[ELSE]) as other:
        assert all(row.app == ELSE for row in (*other.top().databases, *other.top().statements))
        with pytest.raises(Forbidden):
            other.top(app=app)

    names = [blocking(node_rpc, node, "status")["name"] for node in three]
    blocking(waits.until_named, first, *names)
    blocking(die, three[2])
    code, text = blocking(torpor, first, "top", f"{app}/people", "--sort", "requests")
    assert (code, READ in text, "secret" in text) == (0, True, False), text
    assert f"the requests to {names[2]} are missing" in text


def test_sessions_and_hrana_count_once_at_any_node(three: list[Node]) -> None:
    blocking(three[0].execute, "people", "CREATE TABLE people (id, name)")
    with closing(Database(three, "people")) as db, Admin([three[0].gateway], three[0].key) as admin:
        for node in three:
            Session(db).run((READ, [1]), close=True)
            with hrana.Socket(node.gateway, db.name, node.key) as socket:
                socket.run(READ, 1)
        for _ in three:
            hrana.Stream(db, key=three[0].key).run(READ, 1)
        (session := Session(db)).run("BEGIN")
        session.run(close=True)
        top = until_counted(admin.top, 12)
    counts = {row.statement: row.requests for row in top.statements}
    assert counts == {"CREATE": 1, READ: 9, "BEGIN": 1, "(no statement)": 1}


@pytest.mark.long
def test_cluster_total_includes_a_node_on_which_the_statement_ranks_low(three: list[Node]) -> None:
    first, second, _ = three
    requests = 0
    for name in [f"d{number}" for number in range(CANDIDATES // OF_DATABASE + 1)]:
        blocking(first.execute, name, "CREATE TABLE people (id, name)")
        requests += 1
        with closing(Database([first], name)) as db, Admin([first.gateway], first.key) as admin:
            for half in "ab":  # a worker reports only so many statements at a time
                db.run(*(f"SELECT 1 AS {half}{number // 2}" for number in range(90)))
                until_counted(admin.top, requests := requests + 90)
    for node, times in ((first, 1), (second, 3)):
        with closing(Database([node], "d0")) as db:
            db.run(*[(READ, [1])] * times)
    with Admin([first.gateway], first.key) as admin:
        until_counted(admin.top, requests + 4)
    (row,) = blocking(node_rpc, first, "top", app=first.app, sort="requests", limit=1)["statements"]
    assert (row["statement"], row["requests"]) == (READ, 4)


def test_erasure_also_removes_the_statements_of_a_newer_database_of_that_name(
    three: list[Node],
) -> None:
    """The statistics of the newer database may include the last report about the erased one."""
    with Admin([three[0].gateway], three[0].key) as admin:
        blocking(three[1].execute, "people", "CREATE TABLE people (id, name)")
        blocking(node_rpc, three[0], "drop", app=three[0].app, name="people")
        blocking(three[0].execute, "people", "CREATE TABLE people (id, name)")
        until_counted(admin.top, 1)
        assert admin.erase("people").done
        assert admin.top() == Top((), (), [], ())
