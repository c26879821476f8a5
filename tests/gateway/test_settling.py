"""Writes mean the same on every copy, and after every replay: what is settled, what is refused, and that rqlited itself would not."""

from __future__ import annotations

import itertools
import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest

from runtime.gateway.sql.rules import Forbidden
from runtime.gateway.sql.settling import KEPT, edited, edits, settled_now
from runtime.gateway.sql.vetting import Refused, Write, vet
from tests.gateway.gateway_world import gateway, kind_of, post, rqliteds

MOMENT = datetime(2026, 1, 2, 3, 4, 5, 678_901, UTC)


def settled(sql: str) -> str:
    verdict = vet(sql)
    assert isinstance(verdict, Write), verdict
    counted = itertools.count(1)
    found = edits(verdict.open.gaps, MOMENT, lambda size: next(counted).to_bytes(size, "big"))
    return edited(verdict.sql, found)


@pytest.mark.parametrize(
    ("sql", "sent"),
    [
        ("INSERT INTO t VALUES ('é', 1-random ( /**/ ), \"RANDOM\"()) -- x", "INSERT INTO t VALUES ('é', 1-(1), (2))"),
        ("/* é */ UPDATE t SET a = Current_Timestamp;", "UPDATE t SET a = '2026-01-02 03:04:05'"),
        ("INSERT INTO t VALUES (CURRENT_DATE, CURRENT_TIME)", "INSERT INTO t VALUES ('2026-01-02', '03:04:05')"),
        ("DELETE FROM t WHERE at < datetime('NOW', '-1 day')", "DELETE FROM t WHERE at < datetime('2026-01-02 03:04:05.678', '-1 day')"),
        ("INSERT INTO t VALUES (date ( ), 'now', ('now'))", "INSERT INTO t VALUES (date ( '2026-01-02 03:04:05.678'), 'now', ('now'))"),
        ("INSERT INTO t VALUES (strftime('%s', 'now', 'utc '))", "INSERT INTO t VALUES (strftime('%s', '2026-01-02 03:04:05.678', 'utc '))"),
        ("INSERT INTO t VALUES (timediff('now', a), timediff(?, 'now'))", "INSERT INTO t VALUES (timediff('2026-01-02 03:04:05.678', min(a, ':')), timediff(min(?, ':'), '2026-01-02 03:04:05.678'))"),
        ("DELETE FROM t WHERE at < date(trim(date('now')))", "DELETE FROM t WHERE at < date(min(trim(date('2026-01-02 03:04:05.678')), ':'))"),
        ("INSERT INTO t VALUES (hex(randomblob(2)), randomblob(0))", "INSERT INTO t VALUES (hex(x'0001'), x'02')"),
        ("INSERT INTO t VALUES (1) RETURNING 'random()', unixepoch('2020-01-01')", "INSERT INTO t VALUES (1) RETURNING 'random()', unixepoch('2020-01-01')"),
    ],
)  # fmt: skip
def test_F86_what_differs_from_copy_to_copy_is_settled(sql: str, sent: str) -> None:
    assert settled(sql) == sent


@pytest.mark.parametrize(
    ("sql", "sent"),
    [
        ("UPDATE t SET a = DATE /* ( */ ( t . a , b || ' days')", "UPDATE t SET a = DATE /* ( */ ( min(t . a, ':') , b || ' days')"),
        ('INSERT INTO t VALUES (date(date(a)), [time](("(")))', "INSERT INTO t VALUES (date(min(date(min(a, ':')), ':')), [time](min((\"(\"), ':')))"),
        ("INSERT INTO t VALUES (date(x'6e6f77'), date(-5), date(NULL), date('2020-01-01', a), date(1))", "INSERT INTO t VALUES (date(min(x'6e6f77', ':')), date(-5), date(NULL), date('2020-01-01', a), date(1))"),
        ("INSERT INTO date(a) SELECT strftime('%s', ?) FROM main.time", "INSERT INTO date(a) SELECT strftime('%s', min(?, ':')) FROM main.time"),
        ("INSERT INTO t VALUES (1) ON CONFLICT (date(a)) DO UPDATE SET a = date(excluded.a) RETURNING date(a)", "INSERT INTO t VALUES (1) ON CONFLICT (date(a)) DO UPDATE SET a = date(min(excluded.a, ':')) RETURNING date(min(a, ':')) AS \"date(a)\""),
        ("UPDATE t SET a = date(min(a, ':'))", "UPDATE t SET a = date(min(a, ':'))"),
        ("UPDATE t SET a = date(min(a, ':') || min(b, ':'))", "UPDATE t SET a = date(min(min(a, ':') || min(b, ':'), ':'))"),
        ("CREATE VIEW v AS SELECT DISTINCT date(a), date(b) AS c, 'x' || date(a) IS DISTINCT FROM b FROM t", "CREATE VIEW v AS SELECT DISTINCT date(min(a, ':')) AS \"date(a)\", date(min(b, ':')) AS c, 'x' || date(min(a, ':')) IS DISTINCT FROM b AS \"'x' || date(a) IS DISTINCT FROM b\" FROM t"),
        ("CREATE VIEW v(c) AS SELECT date(a) FROM t", "CREATE VIEW v(c) AS SELECT date(min(a, ':')) FROM t"),
        ("CREATE TABLE t (a CHECK (date(a) IS a), b AS (date(a)), c DEFAULT (date('2020-01-01')))", "CREATE TABLE t (a CHECK (date(a) IS a), b AS (date(a)), c DEFAULT (date('2020-01-01')))"),
        ("CREATE INDEX i ON t (date(a))", "CREATE INDEX i ON t (date(a))"),
    ],
)  # fmt: skip
def test_F115_a_function_of_time_never_takes_the_data_for_the_present(sql: str, sent: str) -> None:
    assert settled(sql) == sent
    assert settled(sent) == sent, "what comes back by an export stays as it is"


def test_F115_what_is_a_time_stays_what_it_is() -> None:
    times = ["2020-01-02", "-0004-01-01 10:00", "10:11:12.5", "2020-01-02T00:00:00.5+01:00", " 1.5", ".5", "1e3", "+5", "", "x", 2459000.123456789, -1, 0.1, None]  # fmt: skip
    present = ["now", "NOW", "subsec", "SubSecond", b"now", "now\0."]
    with closing(sqlite3.connect(":memory:")) as db:
        for time in times:
            (both,) = db.execute(
                "SELECT julianday(?1, 'auto') IS julianday(min(?1, ':'), 'auto')", (time,)
            )
            assert both == (1,), time
        for time in present:
            assert db.execute("SELECT julianday(min(?, ':'))", (time,)).fetchone() == (None,), time


PRESENT = {
    "date('now')": "2026-01-02",
    "time()": "03:04:05",
    "datetime('now', '+1 day')": "2026-01-03 03:04:05",
    "unixepoch()": 1_767_323_045,
    "strftime('%f', 'now')": "05.678",
    "strftime('%f', 'now', 'start of day')": "00.000",
    "CURRENT_TIMESTAMP": "2026-01-02 03:04:05",
    "CURRENT_DATE": "2026-01-02",
    "CURRENT_TIME": "03:04:05",
}


@pytest.mark.parametrize("call", PRESENT)
def test_F86_the_settled_present_is_what_sqlite_makes_of_it(call: str) -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE t (v)")
        db.execute(settled(f"INSERT INTO t VALUES ({call})"))
        assert db.execute("SELECT v FROM t").fetchone()[0] == PRESENT[call]


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("INSERT INTO t SELECT a FROM u ORDER BY random() LIMIT 1", "ORDER BY"),
        ("INSERT INTO t VALUES (randomblob(?))", "plain size"),
        ("INSERT INTO t VALUES (randomblob(1000000000))", "plain size"),
        ("INSERT INTO t VALUES (randomblob(1025))", "plain size"),
        ("INSERT INTO t VALUES (random(1))", "plainly"),
        ("INSERT INTO t VALUES (randomblob(1 + 1))", "plainly"),
        ("INSERT INTO t VALUES (datetime(('now')))", "plainly"),
        ('INSERT INTO t VALUES (datetime("now"))', "plainly"),
        ("INSERT INTO t VALUES (datetime(coalesce(?, 'now')))", "plainly"),
        ("INSERT INTO t VALUES (date(coalesce(time('now'), 'now')))", "plainly"),
        ("INSERT INTO t VALUES (strftime('%s'))", "without a time"),
        ("INSERT INTO t VALUES (time('subsec'))", "subsec"),
        ("INSERT INTO t VALUES (datetime(a, 'localtime'))", "localtime"),
        ("INSERT INTO t VALUES (datetime(a, 'UTC'))", "utc"),
        ("INSERT INTO t VALUES (total_changes())", "total_changes"),
        ("UPDATE t SET a = changes()", "changes"),
        ("INSERT INTO t VALUES (sqlite_version())", "sqlite_version"),
        ("INSERT INTO t(current_date) VALUES (current_date)", "plainly"),
        ('INSERT INTO t VALUES ("current_timestamp"(), [current_date]())', "plainly"),
        ("CREATE TABLE t(a DEFAULT (date('n' || 'ow')))", "default"),
        ("ALTER TABLE t ADD COLUMN a DEFAULT (date(trim('now ')))", "default"),
        ("WITH date(a) AS (SELECT 1) INSERT INTO t SELECT date(a) FROM date", "another name"),
        ("CREATE TRIGGER x AFTER DELETE ON t BEGIN INSERT INTO u VALUES (last_insert_rowid()); END", "AFTER INSERT"),
        ("CREATE TRIGGER x BEFORE INSERT ON t BEGIN INSERT INTO u VALUES (last_insert_rowid()); END", "AFTER INSERT"),
        ("CREATE TRIGGER x AFTER INSERT ON t BEGIN INSERT INTO u VALUES (changes()); END", "there is none"),
        ("CREATE TRIGGER x AFTER INSERT ON t WHEN changes() BEGIN DELETE FROM u; END", "there is none"),
        ("CREATE TABLE t(a DEFAULT (random()))", "definition"),
        ("CREATE TABLE t(a DEFAULT (hex(randomblob(16))))", "definition"),
        ("CREATE TABLE t AS SELECT random()", "definition"),
        ("CREATE VIEW v AS SELECT * FROM t WHERE a > CURRENT_DATE", "definition"),
    ],
)  # fmt: skip
def test_F86_what_cannot_be_settled_is_refused(sql: str, reason: str) -> None:
    verdict = vet(sql)
    assert isinstance(verdict, Refused), verdict
    assert reason in verdict.reason


@pytest.mark.parametrize(
    "query",
    [
        "WITH date('now') AS (SELECT 1) SELECT julianday(ALL 'now')",
        'SELECT "current_timestamp"() AS current_timestamp',
        "SELECT CAST(1 AS int randomblob(5)), randomblob(2 + 3)",
    ],
)
def test_F241_a_name_does_not_make_up_for_a_call_that_is_not_settled(query: str) -> None:
    verdict = vet(f"INSERT INTO t {query}")
    assert isinstance(verdict, Refused), verdict
    assert "plainly" in verdict.reason


def test_F247_no_write_stores_what_only_one_member_has() -> None:
    verdict = vet("CREATE TABLE names AS SELECT name FROM pragma_table_list")
    assert isinstance(verdict, Refused)
    assert "would differ" in verdict.reason


def test_F242_a_select_gives_a_trigger_no_count() -> None:
    trigger = (
        "CREATE TRIGGER x AFTER DELETE ON t BEGIN SELECT 1; {} UPDATE u SET a = changes(); END"
    )
    assert isinstance(vet(trigger.format("")), Refused)
    assert isinstance(vet(trigger.format("DELETE FROM v;")), Write)


def test_F86_a_write_tells_what_it_hangs_on() -> None:
    def opened(sql: str) -> tuple[bool, bool]:
        verdict = vet(sql)
        assert isinstance(verdict, Write), verdict
        return verdict.open.follows, verdict.open.dated

    assert opened("INSERT INTO t VALUES (last_insert_rowid())") == (True, False)
    assert opened("INSERT INTO t VALUES (datetime(?))") == (False, True)
    assert opened("INSERT INTO t VALUES (datetime('now', ?))") == (False, True)
    assert opened("INSERT INTO t VALUES (datetime('2020-01-01', '+1 day'), unixepoch(5))") == (
        False,
        False,
    )
    assert opened("CREATE TRIGGER x AFTER DELETE ON t BEGIN DELETE FROM u; INSERT INTO u SELECT 1 WHERE changes() = 0; END") == (False, False)  # fmt: skip
    assert opened("CREATE TRIGGER x AFTER INSERT ON t BEGIN INSERT INTO u VALUES (last_insert_rowid()); END") == (False, False)  # fmt: skip


def test_F86_arguments_cannot_say_what_the_statement_may_not() -> None:
    def sent(sql: str, *args: Any, first: bool = True) -> str:
        verdict = vet(sql)
        assert isinstance(verdict, Write), verdict
        return settled_now(verdict.sql, verdict.open, args, first=first)

    dated, follows = (
        "INSERT INTO t VALUES (datetime(?, ?))",
        "INSERT INTO t VALUES (last_insert_rowid())",
    )
    assert sent(dated, "2020-01-01", "+1 day") == "INSERT INTO t VALUES (datetime(min(?, ':'), ?))"
    assert sent("INSERT INTO t VALUES (?)", "now") == "INSERT INTO t VALUES (?)"
    assert sent(follows, first=False) == f"INSERT INTO t VALUES ({KEPT})"
    assert (
        sent("UPDATE t SET a = last_insert_rowid()", first=False)
        == "UPDATE t SET a = last_insert_rowid()"
    )
    for refused in (
        lambda: sent(dated, "NOW", None),
        lambda: sent(dated, 1, "LocalTime"),
        lambda: sent(follows),
    ):
        with pytest.raises(Forbidden):
            refused()


@pytest.mark.real
async def test_F86_acknowledged_values_survive_a_replay_once_settled(tmp_path: Path) -> None:
    """And did not before: the same write unsettled is the proof that this test would see it."""
    write = "INSERT INTO t VALUES (datetime('now', 'subsec'), CURRENT_TIMESTAMP, (SELECT random()), hex(randomblob(8)))"
    with rqliteds(tmp_path, "one") as running:
        node = running["one"]
        await node.ready()

        async def ask(kind: str, sql: str) -> Any:
            async with httpx.AsyncClient(base_url=node.url, timeout=20) as client:
                result = (await client.post(f"/db/{kind}", json=[sql])).json()["results"][0]
                assert "error" not in result
                return result.get("values")

        await ask("execute", "CREATE TABLE t (a, b, c, d)")
        await ask("execute", settled(write))
        await ask("execute", write)
        kept, lost = await ask("query", "SELECT * FROM t ORDER BY rowid")
        node.kill()
        node.start()
        await node.ready()
        assert await ask("query", "SELECT a, b, c, d FROM t WHERE rowid = 1") == [kept]
        assert await ask("query", "SELECT a, b, c, d FROM t WHERE rowid = 2") != [lost]


@pytest.mark.real
async def test_F86_a_repeat_with_its_key_is_the_same_request_though_its_time_is_another(
    tmp_path: Path,
) -> None:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with (
            gateway({("one", "users"): running["one"].url}) as world,
            world.client() as client,
        ):
            await post(client, "exec", sql="CREATE TABLE t (v, w)")
            write = {
                "database": "users",
                "sql": "INSERT INTO t VALUES (random(), CURRENT_TIMESTAMP)",
            }
            for repeated in (False, True):
                answer = await client.post(
                    "/v1/database/exec", json=write, headers={"Idempotency-Key": "k"}
                )
                assert answer.json().get("repeated", False) is repeated, answer.text
            whole = {
                "database": "users",
                "queries": [write["sql"], "UPDATE t SET w = last_insert_rowid()"],
            }
            for repeated in (False, True):
                answer = await client.post(
                    "/v1/database/transaction", json=whole, headers={"Idempotency-Key": "l"}
                )
                assert answer.json().get("repeated", False) is repeated, answer.text
            rows = await post(
                client,
                "query",
                sql="SELECT count(*) AS n, count(DISTINCT v) AS m, max(w) AS w FROM t",
            )
            assert rows.json()["items"] == [{"n": 2, "m": 2, "w": 2}]
            for sql, args in (
                ("INSERT INTO t VALUES (datetime(?), 1)", ["now"]),
                ("UPDATE t SET w = last_insert_rowid()", []),
            ):
                assert kind_of(await post(client, "exec", sql=sql, args=args)) == "sql-refused"


@pytest.mark.parametrize("write", ["INSERT INTO t (a) SELECT 'n' || 'ow'", "DELETE FROM t"])
def test_F204_returning_takes_no_text_for_the_present_and_keeps_its_names(write: str) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE t AS SELECT 'now' AS a")
        rows = database.execute(settled(f"{write} RETURNING date(a), *, time(a) AS b, time(a);"))
        assert [column[0] for column in rows.description] == ["date(a)", "a", "b", "time(a)"]
        assert rows.fetchall() == [(None, "now", None, None)]


def test_F266_no_trigger_changes_statistics_unseen() -> None:
    trigger = "CREATE TRIGGER x AFTER INSERT ON t BEGIN DELETE FROM sqlite_stat1; END"
    assert vet(trigger) == Refused("a trigger cannot use the tables of ANALYZE")
