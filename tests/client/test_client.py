"""Both Python clients run against a real gateway and a real rqlited, on both event loops, and while
workers exit under them (R20)."""

from __future__ import annotations

import asyncio
import math
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from protocol.workers import WorkerJoined
from tests.client.users import users
from tests.gateway.gateway_world import World
from tests.ports import free_port
from torpor import (
    AsyncClient,
    Client,
    Forbidden,
    MayHaveCommitted,
    Refused,
    Rows,
    Settings,
    SQLError,
    SQLRefused,
    Timeout,
    Unauthorized,
    Unreachable,
    Written,
    dbapi,
)

pytestmark = pytest.mark.real

PEOPLE = "CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, weight REAL, photo BLOB)"
COUNT = "WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT ?) SELECT x FROM c"
MANY = 100
"""More than the sessions that a database may have."""


def speak(world: World) -> Client:
    return Client(app="one", peers=[world.address], key=world.keys["one"])


async def test_R20_synchronous_client_manages_and_queries_a_database(tmp_path: Path) -> None:
    async with users(tmp_path) as world:
        await trio.to_thread.run_sync(_a_life, world)


def _a_life(world: World) -> None:
    with speak(world) as client:
        assert client.list() == ("users",)
        users = client.database("users")
        assert users.create_table(PEOPLE) == 0
        assert users.schema()["people"].columns == ("id", "name", "weight", "photo")
        written = users.execute("INSERT INTO people (name, weight) VALUES (?, ?)", ["Ada", 60.0])
        assert written == Written(rows_affected=1, last_insert_id=1)
        assert users.query("SELECT id, name FROM people").dicts() == [{"id": 1, "name": "Ada"}]
        results = users.transaction(
            [
                ("INSERT INTO people (name) VALUES (:name)", {"name": "Grace"}),
                "UPDATE people SET weight = 1.5",
            ]
        )
        assert [result.rows_affected for result in results if isinstance(result, Written)] == [1, 2]
        with pytest.raises(SQLError) as caught:
            users.transaction(["DELETE FROM people", "DELETE FROM nowhere"])
        assert caught.value.status == 400
        assert caught.value.code == "SQLITE_ERROR"
        assert caught.value.request_id
        assert not caught.value.may_have_committed
        assert users.query("SELECT count(*) FROM people").scalar() == 2
        returned = users.execute("DELETE FROM people WHERE id = 2 RETURNING name").returned
        assert returned is not None
        assert returned.rows == (("Grace",),)
        script = users.execute("UPDATE people SET weight = 2; SELECT weight FROM people")
        assert script.returned is not None
        assert script.returned.rows == ((2.0,),)
        assert users.settings() == Settings(foreign_keys=True)
        with users.stream(COUNT, [25], page=10) as rows:
            assert (rows.columns, list(rows)) == (("x",), [(n + 1,) for n in range(25)])
        for _ in range(MANY):  # each frees its session
            with users.stream(COUNT, [25], page=10) as rows:
                assert next(rows) == (1,)
        with pytest.raises(ValueError, match="only reads"):
            users.stream("DELETE FROM people RETURNING id")
        assert users.drop_table("people") == 0
        assert "people" not in users.schema()


async def test_R20_asynchronous_client_works_on_trio(empty: World) -> None:
    await _an_async_life(empty)


async def test_R20_asynchronous_client_works_on_asyncio(empty: World) -> None:
    await trio.to_thread.run_sync(asyncio.run, _an_async_life(empty))


async def _an_async_life(world: World) -> None:
    async with AsyncClient(app="one", peers=[world.address], key=world.keys["one"]) as client:
        assert await client.list() == ("users",)
        users = client.database("users")
        for _ in range(2):
            await users.create_table(PEOPLE, idempotency_key="create")
        await users.execute("INSERT INTO people (name) VALUES (?)", ["Ada"])
        await users.transaction([("INSERT INTO people (name) VALUES (?)", ["Grace"])])
        rows = await users.query("SELECT name FROM people ORDER BY id", consistency="strong")
        assert rows.rows == (("Ada",), ("Grace",))
        assert (await users.schema())["people"].columns[0] == "id"
        with pytest.raises(SQLRefused):
            await users.query("ATTACH 'x' AS y")
        async with users.stream(COUNT, [25], page=10) as stream:
            assert [x async for (x,) in stream] == list(range(1, 26))
        with pytest.raises(SQLError):
            async with users.stream("SELECT * FROM nowhere"):
                pass
        assert (await users.settings()).foreign_keys
        await users.drop_table("people")


VALUES = [
    None,
    0,
    -(1 << 63),
    (1 << 63) - 1,
    (1 << 53) + 1,
    1.0,
    -0.5,
    1e300,
    math.inf,
    -math.inf,
    b"\x00\xff",
    "",
    "é€😀\n",
    "2026-01-31T00:00:00Z",
]
BLOBS = [b"", b"text", b"\x00\xff" * 100]
TIMES = [
    "2026-01-31 12:00:00",
    "2026-01-31 12:00:00.5",
    "0001-01-01 00:00:00",
    "2026-01-31T00:00:00Z",
]


async def test_stored_values_are_read_back_unchanged(empty: World) -> None:
    await trio.to_thread.run_sync(_values_and_back, empty)


def _values_and_back(world: World) -> None:
    with speak(world) as client:
        users = client.database("users")
        users.create_table("CREATE TABLE t (v, r REAL, b BLOB, w DATETIME, d DATE, y BOOLEAN)")
        kinds = {type(None): "null", int: "integer", float: "real", str: "text", bytes: "blob"}
        for value in VALUES:
            users.execute("DELETE FROM t")
            users.execute("INSERT INTO t (v, r) VALUES (?, ?)", [value, value])
            (found,) = users.query("SELECT v, typeof(v), r FROM t")
            assert found[:2] == (value, kinds[type(value)])
            assert type(found[0]) is type(value)
            if isinstance(value, float):
                assert found[2] == value
                assert type(found[2]) is float
        for blob in BLOBS:
            users.execute("UPDATE t SET b = ?", [blob])
            assert users.query("SELECT b, typeof(b), length(b) FROM t").rows == (
                (blob, "blob", len(blob)),
            )
        for time in TIMES:
            users.execute(
                "UPDATE t SET w = :w, d = :d, y = :y", {"w": time, "d": time[:10], "y": -1}
            )
            assert users.query("SELECT w, d, y, typeof(y) FROM t").rows == (
                (time, time[:10], -1, "integer"),
            )
        users.execute(
            "UPDATE t SET v = ?, r = ?, b = ?", [math.nan, True, memoryview(bytearray(b"cd"))]
        )
        assert users.query("SELECT v, r, b FROM t").rows == ((None, 1.0, b"cd"),)
        assert users.query("SELECT 1 AS a, 2 AS a").columns == ("a", "a")


@pytest.mark.parametrize("value", [1 << 63, object(), {1: 2}, ["x"]])
def test_value_that_sqlite_cannot_store_is_rejected_before_sending(value: object) -> None:
    client = Client("one", ["http://127.0.0.1:1"], "torpor_key")
    with pytest.raises((TypeError, ValueError)):
        client.database("users").execute("INSERT INTO t VALUES (?)", [value])


async def test_R36_a_wrong_key_is_reported_at_once(empty: World) -> None:
    with pytest.raises(Unauthorized):
        async with AsyncClient("one", [empty.address], empty.keys["one"][:-1] + "!"):
            pass


async def test_a_key_of_another_application_is_refused_at_once(tmp_path: Path) -> None:
    async with users(tmp_path) as world:
        for app in ("two", "one ", "One", "", "öne", "one\r\nx-api-key: y"):
            with pytest.raises(Forbidden, match="this key is of the application one, and"):
                async with AsyncClient(app, [world.address], world.keys["one"]):
                    pass

        def blocking() -> None:
            host = world.address.removeprefix("http://")
            with (
                pytest.raises(Forbidden),
                Client("two", [world.address], world.keys["one"]),
            ):
                pass
            connection = dbapi.connect(f"torpor://:{world.keys['one']}@{host}/two/users")
            with pytest.raises(dbapi.Error, match="this key is of the application one"):
                connection.cursor().execute("SELECT 1")
            connection.close()

        await trio.to_thread.run_sync(blocking)


async def test_write_repeated_with_its_idempotency_key_is_applied_once(tmp_path: Path) -> None:
    async with (
        users(tmp_path) as world,
        AsyncClient("one", [world.address], world.keys["one"]) as client,
    ):
        users_ = client.database("users")
        await users_.execute("CREATE TABLE t (v)")
        for again in (False, True):
            written = await users_.execute("INSERT INTO t VALUES (1)", idempotency_key="once")
            assert written == Written(1, 1, repeated=again)
        assert (await users_.query("SELECT count(*) FROM t")).scalar() == 1
        with pytest.raises(Refused) as caught:
            await users_.execute("INSERT INTO t VALUES (2)", idempotency_key="once")
        assert caught.value.type == "idempotency-key-reused"


async def test_the_next_gateway_is_tried_when_one_is_down(empty: World) -> None:
    down = f"http://127.0.0.1:{free_port()}"
    async with AsyncClient("one", [down, empty.address], empty.keys["one"]) as client:
        assert (await client.database("users").query("SELECT 1")).scalar() == 1
    with pytest.raises(Unreachable) as caught:
        await AsyncClient("one", [down], empty.keys["one"], retry_timeout=0).list()
    assert down in caught.value.detail


async def test_write_whose_connection_breaks_is_retried_only_with_an_idempotency_key() -> None:
    taken: list[bytes] = []

    async def take_and_leave(stream: trio.SocketStream) -> None:
        async with stream:
            taken.append(await stream.receive_some(65536))

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, take_and_leave, 0)
        port = listeners[0].socket.getsockname()[1]
        client = AsyncClient("one", [f"http://127.0.0.1:{port}"], "torpor_key", retry_timeout=0.5)
        with pytest.raises(MayHaveCommitted):
            await client.database("users").execute("DELETE FROM t")
        assert len(taken) == 1
        with pytest.raises(MayHaveCommitted) as caught:
            await client.database("users").execute("DELETE FROM t", idempotency_key=True)
        assert caught.value.idempotency_key
        assert len(taken) > 2
        keys = [head.partition(b"idempotency-key: ")[2][:32] for head in taken[1:]]
        assert set(keys) == {caught.value.idempotency_key.encode()}
        await client.disconnect()
        nursery.cancel_scope.cancel()


async def test_R37_response_that_never_completes_times_out() -> None:
    async def begin_and_wait(stream: trio.SocketStream) -> None:
        await stream.receive_some(65536)
        await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n{")
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, begin_and_wait, 0)
        peer = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
        client = AsyncClient("one", [peer], "torpor_key", timeout=0.2)
        with pytest.raises(Timeout):
            await client.database("users").query("SELECT 1")
        with pytest.raises(MayHaveCommitted):
            await client.database("users").execute("DELETE FROM t")
        await client.disconnect()
        blocking = Client("one", [peer], "torpor_key", timeout=0.2)
        with pytest.raises(Timeout):
            await trio.to_thread.run_sync(blocking.database("users").query, "SELECT 1")
        blocking.disconnect()
        nursery.cancel_scope.cancel()


REQUESTS = 500
LANES = 8


@pytest.mark.long
async def test_restarting_workers_one_after_another_loses_no_request(
    tmp_path: Path,
) -> None:
    async with users(tmp_path, workers=2) as world:
        client = AsyncClient("one", [world.address], world.keys["one"])
        table = client.database("users")
        await table.execute("CREATE TABLE t (v INTEGER PRIMARY KEY)")
        written: list[int] = []
        reached = {quarter: trio.Event() for quarter in (1, 2, 3, 4)}

        async def lane(first: int) -> None:
            for number in range(first, REQUESTS, LANES):
                await table.execute("INSERT INTO t VALUES (?)", [number], idempotency_key=True)
                written.append(number)
                if len(written) % (REQUESTS // 4) == 0:
                    reached[4 * len(written) // REQUESTS].set()
                rows = await table.query("SELECT v FROM t WHERE v = ?", [number])
                assert rows.scalar() == number

        async def end_workers() -> None:
            for ended, worker in enumerate(world.workers(), start=1):
                await reached[ended].wait()
                worker.terminate()
                # The host reaps it and starts another.
                await world.engine.until(
                    lambda joined=2 + ended: len(world.engine.of(WorkerJoined)) == joined
                )

        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_workers)
            for first in range(LANES):
                nursery.start_soon(lane, first)
        assert sorted(written) == list(range(REQUESTS))
        rows = await table.query("SELECT v FROM t ORDER BY v")
        assert isinstance(rows, Rows)
        assert rows.rows == tuple((number,) for number in range(REQUESTS))
        await client.disconnect()


def test_client_imports_no_server_packages() -> None:
    program = "import torpor, sys; print(*sorted({name.partition('.')[0] for name in sys.modules}))"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert not {"trio", "libp2p", "uvloop", "starlette", "structlog", "protocol"} & set(
        done.stdout.split()
    )
