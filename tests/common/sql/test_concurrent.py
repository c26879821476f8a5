"""Transactions are serializable. Clients run random ones at the same time through all gateways, while
leaders are killed and frozen. Then those that have committed run again one by one on plain SQLite.
Every result that a client was given has to come again, and all members have to have the same rows."""

from __future__ import annotations

import os
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from random import Random
from typing import Any

import apsw
import httpx
import psutil
import pytest
from attrs import define

from tests.common.sql.database import (
    Database,
    Problem,
    Session,
    Step,
    assert_replicas_equal,
    plain,
    query,
    rows_of,
)
from tests.launcher import Node, blocking
from tests.syscalls import NotAttached, frozen
from tests.waits import until_leader

pytestmark = [pytest.mark.real, pytest.mark.slow]

SEED = int(os.environ.get("TORPOR_SEED", "1"))
FAULTS = int(os.environ.get("TORPOR_FAULTS", "3"))
CLIENTS = 6
COMMITS_BETWEEN_FAULTS = 40
SCHEMA = """
CREATE TABLE commits (n INTEGER PRIMARY KEY AUTOINCREMENT, id TEXT UNIQUE);
CREATE TABLE seat (n INTEGER PRIMARY KEY);
CREATE TABLE booking (seat INTEGER PRIMARY KEY REFERENCES seat ON DELETE CASCADE, who);
CREATE TABLE lease (name TEXT PRIMARY KEY, owner) WITHOUT ROWID;
CREATE TABLE label (id INTEGER PRIMARY KEY, name UNIQUE ON CONFLICT IGNORE, uses DEFAULT 0 CHECK (uses < 9));
CREATE TRIGGER booked AFTER INSERT ON booking BEGIN UPDATE label SET uses = uses + 1 WHERE id = new.seat; END;
CREATE VIEW ranking AS SELECT name, uses FROM label ORDER BY uses DESC, name LIMIT 3;
"""


def statement(random: Random) -> Step:
    n, who = random.randint(1, 8), random.choice("abcdef")
    return random.choice(
        [
            ("INSERT INTO seat VALUES (?)", [n]),
            ("DELETE FROM seat WHERE n = ? RETURNING n", [n]),
            (
                "INSERT OR IGNORE INTO booking SELECT n, ? FROM seat WHERE n NOT IN (SELECT seat FROM booking) ORDER BY n LIMIT 1 RETURNING seat",
                [who],
            ),
            ("INSERT OR REPLACE INTO booking VALUES (?, ?)", [n, who]),
            (
                "INSERT INTO lease VALUES ('x', ?1), ('y', ?1) ON CONFLICT (name) DO UPDATE SET owner = excluded.owner WHERE owner IS NULL RETURNING name",
                [who],
            ),
            ("UPDATE lease SET owner = NULL WHERE owner <= ?", [who]),
            ("INSERT INTO label (name) VALUES (?), (?) RETURNING id", [who, n]),
            ("UPDATE OR IGNORE label SET name = ?, uses = 0 WHERE id >= ? RETURNING id", [who, n]),
            ("DELETE FROM label WHERE name = (SELECT name FROM ranking)", []),
            ("SELECT * FROM ranking", []),
            ("SELECT * FROM booking WHERE seat = ?", [n]),
            ("SELECT * FROM lease", []),
        ]
    )


@define
class Transaction:
    """A transaction whose last write records its id, so the table ``commits`` has the order of all
    transactions that committed."""

    id: str
    steps: list[Step]
    given: list[Any]
    committed: bool | None = None
    """Whether the transaction has committed, or None if its client got an unknown outcome."""


def given(result: dict[str, Any]) -> Any:
    return rows_of(result), result.get("rows_affected")


def interactive(db: Database, transaction: Transaction, begin: str) -> None:
    session = Session(db)
    transaction.committed = False
    session.run(begin)
    for step in transaction.steps:
        answer = session.step(step)
        if not answer["in_transaction"]:
            return
        transaction.given.append(
            answer["error"]["code"] if "error" in answer else given(answer["results"][0])
        )
    for again in range(20):
        transaction.committed = None
        try:
            transaction.committed = "error" not in session.step("COMMIT", again=bool(again))
            return
        except Problem as problem:
            if problem.type == "transaction-gone" and not problem.may_have_committed:
                transaction.committed = False
                return


def batch(db: Database, transaction: Transaction, key: bool) -> None:
    headers = {"Idempotency-Key": transaction.id} if key else None
    try:
        answer = db.must(
            "database/transaction", headers, format="rows", queries=[*map(query, transaction.steps)]
        )
    except Problem as problem:
        transaction.committed = None if problem.may_have_committed else False
    else:
        transaction.given, transaction.committed = [*map(given, answer["results"])], True


def client(
    three: list[Node], name: str, seed: int, done: list[Transaction], stop: threading.Event
) -> None:
    random = Random(seed)
    with closing(Database(three, name)) as db:
        while not stop.is_set():
            id_ = secrets.token_hex(8)
            steps = [statement(random) for _ in range(random.randint(1, 4))]
            transaction = Transaction(
                id_, [*steps, ("INSERT INTO commits (id) VALUES (?)", [id_])], []
            )
            with suppress(Problem, httpx.TransportError):
                if (kind := random.randrange(4)) < 2:
                    interactive(db, transaction, ("BEGIN", "BEGIN IMMEDIATE")[kind])
                else:
                    batch(db, transaction, key=kind == 2)
            done.append(transaction)


def by_sqlite(connection: Any, step: Step) -> Any:
    sql, args = step
    try:
        rows = connection.execute(sql, args).fetchall()
    except apsw.Error as error:
        return apsw.mapping_extended_result_codes[error.extendedresult]
    return rows, None if sql.startswith("SELECT") else connection.changes()


def test_committed_transactions_replay_in_order_while_leaders_fail(
    three: list[Node], db: Database
) -> None:
    db.run(SCHEMA)
    done: list[Transaction] = []
    stop = threading.Event()

    def until_progress() -> None:
        goal = sum(transaction.committed is True for transaction in done) + COMMITS_BETWEEN_FAULTS
        until = time.monotonic() + 90
        while sum(transaction.committed is True for transaction in done) < goal:
            assert time.monotonic() < until, "too few transactions commit"
            time.sleep(0.05)

    with ThreadPoolExecutor(CLIENTS) as threads:
        clients = [
            threads.submit(client, three, db.name, 100 * SEED + n, done, stop)
            for n in range(CLIENTS)
        ]
        try:
            for fault in range(FAULTS):
                until_progress()
                leader = blocking(until_leader, three, db.name)
                victims = (
                    leader.rqliteds(f"{leader.app}_{db.name}")
                    if fault % 3 < 2
                    else leader.workers()
                )
                for victim in victims:
                    with suppress(psutil.NoSuchProcess, NotAttached):
                        if fault % 3 == 1:
                            with frozen([victim.pid]):
                                time.sleep(2)
                        else:
                            victim.kill()
            until_progress()
        finally:
            stop.set()
    for future in clients:
        future.result()

    db.run(
        "DELETE FROM commits WHERE 0"
    )  # a batch that is still in flight comes before this, or never
    by_id, order = {transaction.id: transaction for transaction in done}, []
    while page := db.run(("SELECT id FROM commits ORDER BY n LIMIT 5000 OFFSET ?", [len(order)])):
        order += [id_ for (id_,) in page]
    assert {transaction.id for transaction in done if transaction.committed} <= {*order}, (
        "an acknowledged commit is lost"
    )
    assert not {transaction.id for transaction in done if transaction.committed is False} & {*order}
    with closing(plain()) as connection:
        connection.execute(SCHEMA)
        for transaction in map(by_id.__getitem__, order):
            with connection:
                results = [by_sqlite(connection, step) for step in transaction.steps]
            assert results == transaction.given or not (
                transaction.committed or transaction.given
            ), transaction
        assert_replicas_equal(db, connection)
