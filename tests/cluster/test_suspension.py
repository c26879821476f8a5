"""A suspended database on real nodes, with real clients. The races are in
``tests/simulation/test_suspension.py``."""

from __future__ import annotations

import itertools
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from functools import partial
from pathlib import Path

import httpx
import pytest

from tests.cli.command import torpor
from tests.gateway.gateway_world import NO_TLS
from tests.launcher import WAIT_TIMEOUT, Node, blocking
from tests.waits import until, until_leader
from torpor import Admin, Blocked, Client, Conflict, Forbidden, MayHaveCommitted, Unavailable, dbapi
from torpor.shared import SharedClient

pytestmark = pytest.mark.real

INSERT = "INSERT INTO t VALUES (?)"


def client_of(*nodes: Node) -> Client:
    return Client(nodes[0].app, [node.gateway for node in nodes], nodes[0].key)


def restrict(node: Node, **restrictions: bool) -> None:
    with Admin([node.gateway], node.key) as admin:
        admin.set_database("users", **restrictions)


def connect(node: Node, *, ignore_blocks: bool = False) -> closing[dbapi.Connection]:
    url = f"torpor://:{node.key}@{node.gateway.removeprefix('http://')}/{node.app}/users"
    factory = partial(SharedClient, ignore_blocks=ignore_blocks)
    return closing(dbapi.connect(url, client_factory=factory))


def command(node: Node, verb: str, *options: str) -> tuple[int | None, str]:
    return blocking(torpor, node, verb, f"{node.app}/users", *options)


def send(node: Node, method: str, path: str, body: object = None, key: str = "") -> httpx.Response:
    headers = {"Authorization": f"Bearer {key or node.key}"}
    url = f"{node.gateway}/{path}"
    return httpx.request(method, url, json=body, headers=headers, verify=NO_TLS, timeout=35)


def write_until_blocked(nodes: list[Node], writer: int, acknowledged: list[int]) -> None:
    """Write numbers, alone or in transactions. A write with a key is repeated after a doubt."""
    doubts = [MayHaveCommitted] if writer % 2 else []
    deadline = time.monotonic() + 2 * WAIT_TIMEOUT
    with client_of(*nodes[writer % 3 :], *nodes[: writer % 3]) as client, suppress(Blocked):
        database = client.database("users")
        for number in itertools.count(writer, 8):
            while True:
                assert time.monotonic() < deadline, "the writer was never blocked"
                with suppress(Conflict, Unavailable, *doubts):
                    if writer % 2:
                        database.execute(INSERT, [number], idempotency_key=str(number))
                    else:
                        with database.begin() as transaction:
                            transaction.execute(INSERT, [number])
                    break
            acknowledged.append(number)


@pytest.mark.parametrize("fails_over", [False, pytest.param(True, marks=pytest.mark.long)])
def test_renamed_database_has_exactly_the_writes_that_eight_writers_got_acknowledged(
    three: list[Node], fails_over: bool
) -> None:
    acknowledged: list[int] = []
    with client_of(*three) as client, ThreadPoolExecutor(8) as pool:
        client.database("users").execute("CREATE TABLE t (n)", idempotency_key=True)
        leader = blocking(until_leader, three)
        other = next(node for node in three if node is not leader)
        writers = [pool.submit(write_until_blocked, three, n, acknowledged) for n in range(8)]
        until(lambda: len({number % 8 for number in [*acknowledged]}) == 8)
        if fails_over:
            blocking(leader.killed)
        restrict(other, block_writes=True)
        with client_of(other) as renaming:
            renaming.database("users").fork("renamed")
        for writer in writers:
            writer.result()
        for name in ("users", "renamed"):
            rows = client.database(name).query("SELECT n FROM t ORDER BY n")
            assert [row[0] for row in rows] == sorted(acknowledged)
        client.database("renamed").execute(INSERT, [-1], idempotency_key=True)


def test_each_client_gets_the_error_blocked_until_the_block_is_lifted(
    three: list[Node], tmp_path: Path
) -> None:
    first, second, third = three
    with client_of(second) as client, connect(second) as writer, connect(third) as reader:
        database = client.database("users")
        first_write = ["CREATE TABLE t (n)", "INSERT INTO t VALUES (1)"]
        database.transaction(first_write, idempotency_key="first")
        read_token = database.create_token(scope="read").text
        position = database.history().entries[0].position
        token = database.create_token(scope="write").text
        assert reader.execute("SELECT n FROM t").fetchall() == [(1,)]
        writer.execute(INSERT, [2])

        def libsql(sql: str) -> str:
            requests = [{"type": "execute", "stmt": {"sql": sql}}, {"type": "close"}]
            response = send(third, "POST", "db/users/v2/pipeline", {"requests": requests})
            return response.json()["results"][0].get("error", {}).get("code", "")

        def export(path: Path) -> None:
            path.write_bytes(send(third, "GET", "v1/database/export?database=users").content)

        code, output = command(first, "set", "--block-writes", "on")
        assert (code, "rejects all writes" in output) == (0, True)
        with pytest.raises(dbapi.OperationalError, match=r"^blocked: "):
            writer.commit()
        writer.rollback()
        assert reader.execute("SELECT n + 1 FROM t").fetchall() == [(2,)]
        assert [libsql("SELECT n FROM t"), libsql("DELETE FROM t")] == ["", "BLOCKED"]
        assert libsql("BEGIN IMMEDIATE") == ""
        for statement in ("SELECT n FROM t", "DELETE FROM t"):
            writer.execute("BEGIN IMMEDIATE")
            assert writer.execute("SELECT n FROM t").fetchall() == [(1,)]
            is_write = statement.startswith("DELETE")
            with (
                pytest.raises(dbapi.OperationalError, match="blocked")
                if is_write
                else nullcontext()
            ):
                writer.execute(statement)
            writer.rollback() if is_write else writer.commit()
        export(tmp_path / "users.db")
        for write in (
            lambda: database.execute(INSERT, [3]),
            lambda: database.revert(position),
            lambda: database.restore(before=position),
            lambda: database.import_file(tmp_path / "users.db", replace=True),
        ):
            with pytest.raises(Blocked):
                write()

        restrict(three[0], block_reads=True, block_writes=False)
        with pytest.raises(dbapi.OperationalError, match=r"^blocked: "):
            reader.execute("SELECT n + 2 FROM t")
        reader.rollback()
        assert libsql("SELECT n FROM t") == "BLOCKED"
        for path, key in (
            ("changes", ""),
            ("history", ""),
            ("schema", ""),
            ("export", token),
        ):
            response = send(third, "GET", f"v1/database/{path}?database=users", key=key)
            assert response.json()["type"].endswith(":blocked"), path
        with pytest.raises(Blocked):
            database.query("SELECT n FROM t", at=position)
        with (
            Client(third.app, [third.gateway], read_token) as other,
            pytest.raises((Blocked, Forbidden)),
        ):
            other.database("users").transaction(first_write, idempotency_key="first")
        assert [result.error for result in client.query_all("SELECT n FROM t")] == [
            "it is suspended"
        ]
        assert "reads blocked" in command(first, "set")[1]
        export(tmp_path / "suspended.db")
        with closing(sqlite3.connect(tmp_path / "suspended.db")) as exported:
            assert exported.execute("SELECT n FROM t").fetchall() == [(1,)]

        configuration = f"v1/organizations/{first.app}/databases/users/configuration"
        changes = {"block_reads": False, "delete_protection": True}
        assert send(first, "PATCH", configuration, changes).json().items() >= changes.items()
        described = send(third, "GET", configuration.removesuffix("/configuration")).json()
        assert described["database"].items() >= changes.items()
        writer.execute(INSERT, [4])
        writer.commit()
        code, output = command(third, "drop", "--erase", "--yes")
        assert (code, "has delete protection" in output) == (1, True)
        assert reader.execute("SELECT n FROM t").fetchall() == [(1,), (4,)]
        restrict(three[0], delete_protection=False)


def test_transaction_that_a_block_has_ended_does_not_go_on_after_the_block(
    three: list[Node],
) -> None:
    with client_of(three[0]) as client, connect(three[1]) as writer:
        database = client.database("users")
        database.execute("CREATE TABLE t (n)", idempotency_key=True)
        writer.execute(INSERT, [1])
        restrict(three[0], block_writes=True)
        restrict(three[0], block_writes=False)
        with pytest.raises(dbapi.OperationalError):
            writer.execute("INSERT INTO t VALUES (random())")
        with pytest.raises(dbapi.OperationalError):
            writer.commit()
        assert database.query("SELECT count(*) FROM t").scalar() == 0


@pytest.mark.parametrize("block", ["block_writes", "block_reads"])
def test_only_an_admin_key_that_ignores_blocks_migrates_a_suspended_database(
    three: list[Node], block: str
) -> None:
    first = three[0]
    with client_of(first) as client, Admin([first.gateway], first.key) as admin:
        database = client.database("users")
        database.execute("CREATE TABLE t (n)", idempotency_key=True)
        credentials = [admin.create_key().key, database.create_token(scope="write").text]
        restrict(first, **{block: True})
        assert command(first, "sleep")[0] == 0
        for number, node in enumerate(three):
            with connect(node, ignore_blocks=True) as connection:
                connection.execute("BEGIN IMMEDIATE")
                connection.execute(f"ALTER TABLE t ADD COLUMN c{number}")
                time.sleep(0.6 if node is first else 0)  # A block ends idle sessions by then.
                connection.execute("INSERT INTO t (n) VALUES (?)", [number])
                connection.commit()
                assert len(connection.execute("SELECT * FROM t").fetchall()) == number + 1
            with Client(node.app, [node.gateway], node.key, ignore_blocks=True) as exempt:
                exempt.database("users").execute("UPDATE t SET c0 = 1")
        with pytest.raises(Blocked):
            database.execute("DELETE FROM t")
        for credential in credentials:
            with (
                Client(first.app, [first.gateway], credential, ignore_blocks=True) as other,
                pytest.raises(Blocked),
            ):
                other.database("users").execute("DELETE FROM t")
