"""While the Raft group behind a door has no leader, or loses it, clients wait; what is tried again,
and what must not be, by what rqlited was measured to say (``specs/rqlite.md``). In rqlited's place
is a server that says just that."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import define, field

from runtime.gateway.api import rqlite_interface
from runtime.gateway.frames import DoorAck, NewLeader
from runtime.gateway.problems import Refusal
from runtime.gateway.sql.idempotency import TABLE
from runtime.gateway.upstream.client import FORSAKEN_S
from tests.gateway.gateway_world import World, gateway, kind_of, post

pytestmark = pytest.mark.slow

_REMOTE = "node failed to process Execute on remote node at 127.0.0.1:7001: "
REFUSED = (
    200,
    (
        f'{{"results":[],"error":"{_REMOTE}pool get: dial tcp 127.0.0.1:7001: connect: '
        f'connection refused"}}'
    ),
)
BROKEN = (
    200,
    f'{{"results":[],"error":"{_REMOTE}write protobuf bytes: write tcp a->b: write: broken pipe"}}',
)
RESET = (
    200,
    (
        f'{{"results":[],"error":"{_REMOTE}read protobuf length: read tcp a->b: read: '
        f'connection reset by peer"}}'
    ),
)
LOST = (200, '{"results":[],"error":"leadership lost while committing log"}')
NO_LEADER = (503, "leader not found\n")
DIES = (0, "")
"""It ends before it has answered."""
SILENT = (-1, "")
"""It answers when the test lets it, with :data:`ROWS`."""
NEVER = (-2, "")
"""It does not answer."""
ROWS = (200, '{"results":[{"columns":["x"],"types":["integer"],"values":[[1]]}]}')
DONE_ONCE = (
    200,
    json.dumps(
        {
            "results": [
                {},
                {},
                {},
                {"rows_affected": 1},
                {},
                {},
                {"rows_affected": 1, "last_insert_id": 7},
                {"rows_affected": 1},
            ]
        }
    ),
)
"""A write with a key. The key's row is the fourth of eight statements, the client's the seventh."""
DONE = (200, '{"results":[{},{"rows_affected":1},{"last_insert_id":1,"rows_affected":1}]}')

Said = tuple[int, str]


@define(eq=False)
class Rqlited:
    """``says``: its answers, the last one again and again. ``heard``: the targets of the
    requests. ``members``: who gives each answer, likewise."""

    says: list[Said]
    members: list[str] = field(factory=lambda: [""])
    levels: list[str] = field(factory=list)
    """The consistency level of each request."""
    url: str = ""
    heard: list[str] = field(factory=list)
    silence: trio.Event = field(factory=trio.Event)
    """Set when it ends."""

    async def serve(self, stream: trio.SocketStream) -> None:
        data = b""
        while True:
            while b"\r\n\r\n" not in data:
                more = await stream.receive_some()
                if not more:
                    return
                data += more
            head, _, data = data.partition(b"\r\n\r\n")
            if head.startswith(b"GET /readyz"):  # it lives, however long its answers take
                await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                continue
            (length,) = [
                int(line[15:])
                for line in head.split(b"\r\n")
                if line.startswith(b"Content-Length:")
            ]
            while len(data) < length:
                data += await stream.receive_some()
            data = data[length:]
            target, _, options = head.split()[1].decode().partition("?")
            self.heard.append(target)
            self.levels.append(options.partition("&")[0].removeprefix("level="))
            status, body = self.says.pop(0) if len(self.says) > 1 else self.says[0]
            member = self.members.pop(0) if len(self.members) > 1 else self.members[0]
            if not status:
                return
            if (status, body) == NEVER:
                await trio.sleep_forever()
            if (status, body) == SILENT:
                await self.silence.wait()
                status, body = ROWS
            await stream.send_all(
                f"HTTP/1.1 {status} x\r\nX-Rqlite-Served-By: {member}\r\n"
                f"Content-Length: {len(body)}\r\n\r\n{body}".encode()
            )


@asynccontextmanager
async def saying(*says: Said, members: tuple[str, ...] = ("",)) -> AsyncIterator[Rqlited]:
    it = Rqlited(list(says), list(members))
    async with trio.open_nursery() as nursery:
        (listener, *_) = await nursery.start(trio.serve_tcp, it.serve, 0)
        it.url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        yield it
        nursery.cancel_scope.cancel()


async def test_F50_a_read_is_tried_again_until_the_group_has_a_leader() -> None:
    says = (REFUSED, BROKEN, RESET, LOST, NO_LEADER, ROWS)
    async with (
        saying(*says) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]
        assert rqlited.heard == ["/db/query"] * (len(says) + 1), "the new leader proves itself"


async def test_F50_F85_a_read_that_ends_its_rqlited_is_tried_once_more_and_never_again() -> None:
    """Else one statement could end all replicas, one after the other."""
    async with (
        saying(DIES, ROWS) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]
    async with (
        saying(DIES) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        assert kind_of(await post(client, "query", sql="SELECT 1 AS x")) == "unavailable"
        assert rqlited.heard == ["/db/query"] * 2


async def test_F50_F86_a_write_is_tried_again_when_no_leader_has_had_it() -> None:
    says = (REFUSED, BROKEN, NO_LEADER, DONE)
    async with (
        saying(*says) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        assert (await post(client, "exec", sql="INSERT INTO t VALUES (1)")).json()[
            "rows_affected"
        ] == 1
        assert rqlited.heard == ["/db/execute"] * len(says)


@pytest.mark.parametrize("said", [RESET, LOST])
async def test_F86_a_write_that_a_leader_may_have_had_is_not_sent_again(said: Said) -> None:
    async with (
        saying(said) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        answer = await post(client, "exec", sql="INSERT INTO t VALUES (1)")
        assert (kind_of(answer), answer.json()["may_have_committed"]) == (
            "may-have-committed",
            True,
        )
        assert rqlited.heard == ["/db/execute"]


@pytest.mark.parametrize("said", [RESET, LOST])
async def test_F86_with_an_idempotency_key_it_is(said: Said) -> None:
    insert = {"database": "users", "sql": "INSERT INTO t VALUES (1)"}
    once = {"Idempotency-Key": "once"}
    async with (
        saying(said, DONE_ONCE) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        answer = await client.post("/v1/database/exec", json=insert, headers=once)
        assert answer.json() == {"rows_affected": 1, "last_insert_id": 7}
        assert rqlited.heard == ["/db/execute"] * 2
    failed = (200, json.dumps({"results": [{}, {}, {}, {}, {}, {}, {"error": "no such table: t"}]}))
    async with (
        saying(said, failed) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        refused = await client.post("/v1/database/exec", json=insert, headers=once)
        assert kind_of(refused) == "sql-error"
        assert refused.json()["may_have_committed"] is True, "the first try may be carried out yet"


TAKEN_KEY = (
    200,
    json.dumps({"results": [{}, {}, {}, {"error": f"UNIQUE constraint failed: {TABLE}.key"}]}),
)
OTHERS = (
    200,
    (
        '{"results":[{"columns":["digest","counts"],"types":["text","text"],"values":[["of '
        'another","1 1;"]]}]}'
    ),
)


@pytest.mark.parametrize(
    ("then", "kind", "may"),
    [(NO_LEADER, "unavailable", True), (OTHERS, "idempotency-key-reused", None)],
)
async def test_F107_a_repeat_whose_first_answer_is_not_found_has_happened(
    then: Said, kind: str, may: bool | None
) -> None:
    insert = {"database": "users", "sql": "INSERT INTO t VALUES (1)"}
    async with (
        saying(TAKEN_KEY, then) as rqlited,
        gateway({("one", "users"): rqlited.url}, wait_timeout_s=0.5) as world,
        world.client() as client,
    ):
        answer = await client.post(
            "/v1/database/exec", json=insert, headers={"Idempotency-Key": "once"}
        )
        assert (kind_of(answer), answer.json().get("may_have_committed")) == (kind, may)


async def test_F107_a_gateway_that_fails_over_the_answer_to_a_write_does_not_know_that_it_has_not_happened() -> (
    None
):
    spoilt = (200, '{"results":[{"columns":["x"],"types":["integer"],"values":5}]}')
    after_ours = (200, spoilt[1].replace("[", "[{},{},", 1))
    insert = "INSERT INTO t VALUES (1) RETURNING x"
    async with (
        saying(after_ours, spoilt) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        answer = await post(client, "exec", sql=insert)
        assert (kind_of(answer), answer.json().get("may_have_committed")) == (
            "internal-error",
            True,
        )
        assert "may_have_committed" not in (await post(client, "query", sql="SELECT 1")).json()


async def test_F107_a_client_of_rqlite_is_not_led_to_send_a_write_again() -> None:
    """It does so by itself after a 5xx."""
    said: list[Any] = []

    async def send(message: Any) -> None:
        said.append(message)

    await rqlite_interface.refuse(
        Refusal("internal-error", "ours", may_have_committed=True), "id", send
    )
    assert said[0]["status"] == 200
    assert json.loads(said[1]["body"]) == {"results": [{"error": "ours"}]}


@pytest.mark.parametrize(
    ("endpoint", "sql"), [("query", "SELECT 1"), ("exec", "INSERT INTO t VALUES (1)")]
)
async def test_R37_a_group_that_stays_without_a_leader_is_told_as_that(
    endpoint: str, sql: str
) -> None:
    async with (
        saying(NO_LEADER) as rqlited,
        gateway({("one", "users"): rqlited.url}, wait_timeout_s=0.5) as world,
        world.client() as client,
    ):
        answer = await post(client, endpoint, sql=sql)
        assert (answer.status_code, kind_of(answer)) == (503, "unavailable")
        assert "leader not found" in answer.json()["detail"]
        assert len(rqlited.heard) > 2


async def led_anew(world: World, rqlited: Rqlited) -> None:
    """The database gets another leader while a request is on its way to the one before."""
    while not rqlited.heard:  # noqa: ASYNC110 (nobody tells)
        await trio.sleep(0.01)
    world.host.tell(None, NewLeader("one-users"))


async def test_F50_P30_a_read_whose_leader_fell_silent_is_answered_by_the_new_one() -> None:
    async with (
        saying(SILENT, ROWS) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(led_anew, world, rqlited)
        with trio.fail_after(15):  # far below the timeout of a query
            assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]
        assert rqlited.heard == ["/db/query"] * 2
        generation = world.keeper.door("one", "users", is_open=False)
        (ack,) = await world.keeper.until(
            lambda: [one for one in world.keeper.of(DoorAck) if one.generation == generation]
        )
        assert ack.in_flight == 1, "rqlited still has the first request"
        rqlited.silence.set()
        await world.keeper.drained(generation)


async def test_F50_a_long_read_goes_on_when_its_leader_is_replaced() -> None:
    async with (
        saying(SILENT, NEVER) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
        trio.open_nursery() as nursery,
    ):

        async def end_the_first() -> None:
            await led_anew(world, rqlited)
            while len(rqlited.heard) < 2:  # noqa: ASYNC110 (nobody tells)
                await trio.sleep(0.01)
            rqlited.silence.set()

        nursery.start_soon(end_the_first)
        assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]
        assert len(rqlited.heard) == 2


async def test_F50_a_slow_read_is_sent_once_while_its_leader_stays() -> None:
    async with (
        saying(ROWS, SILENT, DIES) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
        trio.open_nursery() as nursery,
    ):
        await world.keeper.drained(world.keeper.door("one", "users", is_open=True))
        world.host.tell(None, NewLeader("one-users"))  # before the request

        async def end_it() -> None:
            await trio.sleep(2 * FORSAKEN_S)
            rqlited.silence.set()

        nursery.start_soon(end_it)
        assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]
        assert rqlited.levels == ["strong", "weak"]


async def test_F50_F86_a_write_whose_leader_fell_silent_is_in_doubt_at_once() -> None:
    async with (
        saying(SILENT, DIES) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(led_anew, world, rqlited)
        with trio.fail_after(15):
            answer = await post(client, "exec", sql="INSERT INTO t VALUES (1)")
        assert (kind_of(answer), answer.json()["may_have_committed"]) == (
            "may-have-committed",
            True,
        )
        assert len(rqlited.heard) == 1


async def test_F50_F86_with_an_idempotency_key_it_is_sent_to_the_new_leader() -> None:
    insert = {"database": "users", "sql": "INSERT INTO t VALUES (1)"}
    async with (
        saying(NEVER, DONE_ONCE) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(led_anew, world, rqlited)
        with trio.fail_after(15):
            answer = await client.post(
                "/v1/database/exec", json=insert, headers={"Idempotency-Key": "once"}
            )
        assert answer.json() == {"rows_affected": 1, "last_insert_id": 7}
        assert rqlited.heard == ["/db/execute"] * 2


NO_TABLE = (200, '{"results":[{"error":"no such table: t"}]}')
"""A member says so that leads already, and has not applied its log yet."""


async def test_F147_the_next_leader_proves_that_it_has_every_row_before_it_is_read() -> None:
    async with (
        saying(ROWS, NO_TABLE, ROWS, members=("one", "two")) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        for _ in range(3):
            answer = await post(client, "query", sql="SELECT x FROM t")
            assert answer.json()["items"] == [{"x": 1}]
        assert rqlited.levels == ["weak", "weak", "strong", "weak", "weak"]


async def test_F147_so_does_the_same_leader_after_it_has_started_again() -> None:
    async with (
        saying(ROWS) as rqlited,
        gateway({("one", "users"): rqlited.url}) as world,
        world.client() as client,
    ):
        await post(client, "query", sql="SELECT 1 AS x")
        world.host.tell(None, NewLeader("one-users"))
        await world.keeper.drained(world.keeper.door("one", "users", is_open=True))
        await post(client, "query", sql="SELECT 1 AS x", consistency="none")
        await post(client, "query", sql="SELECT 1 AS x")
        assert rqlited.levels == ["weak", "none", "strong", "weak"]
