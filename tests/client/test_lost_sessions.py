"""A transaction that has only read keeps its snapshot when it loses its session, or fails."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from attrs import evolve, frozen

from tests.client.faults import Network, in_child
from tests.launcher import Node
from torpor import dbapi

pytestmark = pytest.mark.real

ACCOUNTS = "CREATE TABLE account AS SELECT 1 AS id, 100 AS balance UNION SELECT 2, 100"
TRANSFER = "UPDATE account SET balance = balance + iif(id = 1, -30, 30)"
MANY_ROWS = "WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 100001) SELECT x FROM c"


class Previous(Network):
    """A client whose gateway sends no token for a snapshot, like one of 0.9.0."""

    def request(self, call: Any, timeout: float | None = None) -> Any:
        return evolve(super().request(call, timeout), snapshot=None)


@frozen
class Bank:
    """A connection in a transaction that has read the first account, and another in autocommit."""

    reader: dbapi.Connection
    network: Network
    other: dbapi.Connection

    def balance(self, account: int) -> int:
        read = "SELECT balance FROM account WHERE id = ?"
        return self.reader.execute(read, [account]).fetchone()[0]

    def assert_aborted(self) -> None:
        for attempt in (lambda: self.balance(2), self.reader.commit):
            with pytest.raises(dbapi.OperationalError, match="run it again"):
                attempt()
        self.reader.rollback()


@pytest.fixture
def bank(three: list[Node], request: pytest.FixtureRequest) -> Iterator[Bank]:
    node = three[0]
    dsn = f"torpor://:{node.key}@{node.gateway.removeprefix('http://')}/{node.app}/users?cache=off"
    network = getattr(request, "param", Network)(node.app, [node.gateway], node.key)
    reader = dbapi.connect(dsn, autocommit=False, client_factory=lambda *_, **__: network)
    with closing(reader), closing(dbapi.connect(dsn, autocommit=True)) as other:
        other.execute(ACCOUNTS)
        bank = Bank(reader, network, other)
        assert bank.balance(1) == 100
        yield bank


def test_reader_goes_on_at_its_snapshot_and_cannot_write(bank: Bank) -> None:
    bank.reader.execute("SAVEPOINT s")
    bank.other.execute(TRANSFER)
    bank.network.expire()
    assert bank.balance(2) == 100
    bank.reader.execute("RELEASE s")
    bank.other.execute(TRANSFER)
    assert bank.balance(1) + bank.balance(2) == 200
    with pytest.raises(dbapi.OperationalError, match="run it again"):
        bank.reader.execute(TRANSFER)
    bank.assert_aborted()
    assert bank.balance(2) == 160


def test_reader_of_too_many_rows_to_repeat_can_write_if_nobody_else_has(bank: Bank) -> None:
    bank.reader.execute(MANY_ROWS).fetchall()
    bank.network.expire()
    bank.reader.execute(TRANSFER)
    bank.reader.commit()
    assert bank.balance(2) == 130


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forked_children_each_go_on_at_the_snapshot(bank: Bank) -> None:
    bank.reader.execute(MANY_ROWS).fetchall()
    for _ in range(2):
        assert in_child(lambda: bank.balance(2)) == [100]


@pytest.mark.parametrize("bank", [Previous], indirect=True)
def test_reader_without_a_token_for_its_snapshot_fails(bank: Bank) -> None:
    bank.other.execute(TRANSFER)
    bank.network.expire()
    bank.assert_aborted()
