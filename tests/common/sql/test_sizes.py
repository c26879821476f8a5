"""Large values and large results, on three real nodes."""

from __future__ import annotations

import hashlib
import secrets

import pytest

from tests.common.sql.database import Database, Session, query, rows_of
from tests.common.sql.scripts import ALL, COUNT, T
from tests.launcher import Node
from torpor import Client, TooLarge

pytestmark = pytest.mark.real


@pytest.mark.long
def test_a_value_of_16_mib_is_stored_and_read(db: Database) -> None:
    blob = secrets.token_bytes(16 << 20)
    db.run(T)
    for value in (blob, "é" * (8 << 20)):
        # With a key, as the clients send it: the gateway then retries if it loses the leader.
        key = {"Idempotency-Key": secrets.token_hex(8)}
        db.must("database/sql", key, **query(("INSERT INTO t(v) VALUES (?)", [value])))
    ((found,),) = db.run("SELECT v FROM t WHERE id = 1")
    assert hashlib.sha256(found).digest() == hashlib.sha256(blob).digest()
    assert db.run("SELECT length(v), octet_length(v) FROM t WHERE id = 2") == [(8 << 20, 16 << 20)]


def test_every_gateway_names_the_limit_that_a_statement_exceeds(three: list[Node]) -> None:
    """Two of the three gateways forward each statement, and a session reports errors in its own
    way."""
    exceeding = {
        "rows": f"{COUNT.format(10_001)} INSERT INTO limited SELECT i FROM n RETURNING v",
        "depth": f"INSERT INTO limited VALUES ({'1 + ' * 1_001}1)",
        "parameters": f"INSERT INTO limited VALUES {'(?), ' * 32_766}(?)",
    }
    for node in three:
        with Client(node.app, [node.gateway], node.key) as client:
            database = client.database("limits")
            database.execute("CREATE TABLE IF NOT EXISTS limited (v)")
            for limit, sql in exceeding.items():
                with pytest.raises(TooLarge) as alone:
                    database.execute(sql)
                assert (alone.value.limit, alone.value.status) == (limit, 422)
                with pytest.raises(TooLarge) as in_session, database.begin() as transaction:
                    transaction.execute(sql)
                assert in_session.value.limit == limit


@pytest.mark.long
def test_a_cursor_gives_a_million_rows_of_one_state(db: Database) -> None:
    db.run(T, f"{COUNT.format(1_000_000)} INSERT INTO t SELECT i, i FROM n")
    assert db.post("database/sql", sql=ALL).json()["type"].endswith("too-large")
    session = Session(db)
    page = session.step("SELECT v FROM t", fetch=10_000)["results"][0]
    db.run("DELETE FROM t WHERE id > 999000")
    total = sum(v for (v,) in rows_of(page))
    while page.get("more"):
        page = session.step(fetch=10_000)["results"][0]
        total += sum(v for (v,) in rows_of(page))
    assert (total, session.answer["session"]) == (500_000_500_000, None)
