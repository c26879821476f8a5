"""What is retried when rqlited has no leader or loses it, and what must not be.

A proxy in front of a real rqlited gives the errors that ``specs/design/rqlite.md`` has measured.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.common.channel.frames import NewLeader
from runtime.common.pages.protobuf import delimited
from runtime.common.sql.batch import end_of, takeover
from tests.gateway.gateway_world import World, keyed, kind_of, post, rows
from tests.gateway.proxy import CLOSED, Fault, Response, behind_proxy

pytestmark = [pytest.mark.real, pytest.mark.long]


def failure(text: str) -> Response:
    return 200, json.dumps({"results": [], "error": text}).encode()


def batch_failure(text: str) -> Response:
    return 200, delimited(1, text.encode())


_REMOTE = "node failed to process Query on remote node at 127.0.0.1:7001: "
REFUSED = failure(f"{_REMOTE}pool get: dial tcp 127.0.0.1:7001: connect: connection refused")
BROKEN = failure(f"{_REMOTE}write protobuf bytes: write tcp a->b: write: broken pipe")
RESET = failure(f"{_REMOTE}read protobuf length: read tcp a->b: read: connection reset by peer")
LOST = failure("leadership lost while committing log")
NO_LEADER = (503, b"leader not found\n")
GARBLED = (200, b"\x12\x05")

TABLE = "CREATE TABLE t (v)"
INSERT = "INSERT INTO t VALUES (1)"
COUNT = "SELECT count(*) FROM t"


async def test_a_read_is_retried_until_there_is_a_leader(tmp_path: Path) -> None:
    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):
        for response in (REFUSED, BROKEN, RESET, LOST, NO_LEADER, CLOSED):
            proxy.inject(response, forwarded=False, target="/db/query")
        await world.engine.end_lease()
        assert await rows(client, COUNT) == [[0]]
        assert not proxy.faults


async def test_write_is_retried_if_no_leader_has_received_it(tmp_path: Path) -> None:
    async with behind_proxy(tmp_path, TABLE) as (_, client, proxy):
        for text in ("not leader", "store not open", "store not ready"):
            proxy.inject(batch_failure(text), forwarded=False)
        assert (await post(client, "exec", sql=INSERT)).json()["rows_affected"] == 1
        assert len(proxy.batches()) == 4
        assert await rows(client, COUNT) == [[1]]


@pytest.mark.parametrize("response", [NO_LEADER, RESET, CLOSED], ids=["none", "reset", "closed"])
async def test_batch_that_a_follower_rejects_is_not_in_doubt_if_no_leader_is_found(
    tmp_path: Path, response: Response
) -> None:
    async with behind_proxy(tmp_path, TABLE) as (_, client, proxy):
        proxy.inject(batch_failure("not leader"), forwarded=False)
        proxy.inject(response, forwarded=False, target="/db/query?level=weak")
        assert (await post(client, "exec", sql=INSERT)).json()["last_insert_id"] == 1
        assert not proxy.faults
        resolving = end_of(0)[0][0].encode()
        assert not any(resolving in body for _, body in proxy.requests)


async def test_writer_finds_out_whether_a_batch_with_a_lost_response_was_applied(
    tmp_path: Path,
) -> None:
    count = 0
    async with behind_proxy(tmp_path, TABLE) as (_, client, proxy):
        for response in (batch_failure("leadership lost while committing log"), GARBLED, CLOSED):
            for happened in (True, False):
                proxy.requests.clear()
                proxy.inject(response, forwarded=happened)
                answer = await post(client, "exec", sql=INSERT)
                count += 1
                assert answer.json() == {"rows_affected": 1, "last_insert_id": count}
                assert len({*proxy.batches()}) == len(proxy.batches()) == (1 if happened else 2)
                assert await rows(client, COUNT) == [[count]]


@pytest.mark.parametrize("happened", [True, False])
async def test_write_whose_outcome_cannot_be_determined_is_retried_only_with_an_idempotency_key(
    tmp_path: Path, happened: bool
) -> None:
    """The response is lost, and two other writers take over before this writer can check the
    outcome."""

    async def take_over_during(fault: Fault) -> None:
        await fault.held.wait()
        async with world.client("", base_url=proxy.rqlited.url) as rqlited:
            for writer in (1, 2):
                await rqlited.post("/db/request?transaction&noparse", json=takeover(writer))
        fault.release.set()

    async with (
        behind_proxy(tmp_path, TABLE) as (world, client, proxy),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(take_over_during, proxy.inject(CLOSED, happened, "response"))
        unknown = await post(client, "exec", sql=INSERT)
        assert (kind_of(unknown), unknown.status_code) == ("may-have-committed", 503)
        assert unknown.json()["may_have_committed"] is True
        assert len(proxy.batches()) == 1
        nursery.start_soon(take_over_during, proxy.inject(CLOSED, happened, "response"))
        answer = (await keyed(client, "once", "exec", sql=INSERT)).json()
        assert (answer["rows_affected"], "repeated" in answer) == (1, happened)
        assert await rows(client, COUNT) == [[1 + happened]]


async def test_a_retry_that_cannot_read_its_key_may_have_committed(tmp_path: Path) -> None:
    async with (
        behind_proxy(tmp_path, TABLE, wait_timeout_s=2.0) as (_, client, proxy),
        trio.open_nursery() as nursery,
    ):
        batch = proxy.inject(CLOSED, hold="response")

        async def lose_the_leader() -> None:
            await batch.held.wait()
            proxy.always = NO_LEADER
            batch.release.set()

        nursery.start_soon(lose_the_leader)
        answer = await keyed(client, "once", "exec", sql=INSERT)
        assert (answer.status_code, answer.json().get("may_have_committed")) == (503, True)


async def test_R37_a_database_that_stays_without_a_leader_is_unavailable(tmp_path: Path) -> None:
    async with behind_proxy(tmp_path, TABLE, wait_timeout_s=1.5) as (_, client, proxy):
        proxy.always = NO_LEADER
        for endpoint, sql in (("exec", INSERT), ("query", COUNT)):
            proxy.requests.clear()
            answer = await post(client, endpoint, sql=sql)
            assert (answer.status_code, kind_of(answer)) == (503, "unavailable")
            assert "leader not found" in answer.json()["detail"]
            assert "may_have_committed" not in answer.json()
            assert len(proxy.requests) > 1


async def elect_during(world: World, fault: Fault) -> None:
    """The database gets another leader while a request is in flight to the one before."""
    await fault.held.wait()
    world.host.send(None, NewLeader("one-users"))


async def test_P30_a_read_does_not_wait_for_a_leader_that_was_replaced(tmp_path: Path) -> None:
    async with (
        behind_proxy(tmp_path, TABLE) as (world, client, proxy),
        trio.open_nursery() as nursery,
    ):
        check = proxy.inject(hold="request", target="/db/query")
        nursery.start_soon(elect_during, world, check)
        await world.engine.end_lease()
        with trio.fail_after(10):  # far below the timeout of a query
            assert await rows(client, COUNT) == [[0]]
        revision = world.engine.gate("one", "users", is_open=False)
        assert (await world.engine.acknowledged(revision)).in_flight == 1, "rqlited still has it"
        check.release.set()
        await world.engine.drained(revision)


async def test_a_batch_that_reaches_a_replaced_leader_late_has_no_effect(
    tmp_path: Path,
) -> None:
    async with (
        behind_proxy(tmp_path, TABLE) as (world, client, proxy),
        trio.open_nursery() as nursery,
    ):
        late = proxy.inject(hold="request")
        nursery.start_soon(elect_during, world, late)
        with trio.fail_after(10):
            assert (await post(client, "exec", sql=INSERT)).json()["last_insert_id"] == 1
        await post(client, "exec", sql="UPDATE t SET v = 2")
        late.release.set()
        await late.done.wait()
        assert await rows(client, "SELECT v FROM t") == [[2]]


async def test_new_leader_does_a_strong_read_before_it_serves_reads(
    tmp_path: Path,
) -> None:
    """The strong read proves that the leader has every row. The same leader repeats it after a
    restart. A read with consistency ``none`` does not need it."""
    async with behind_proxy(tmp_path, TABLE) as (world, client, proxy):

        async def levels(request: Any) -> set[str]:
            proxy.requests.clear()
            answer: httpx.Response = await request
            assert answer.status_code == 200, answer.text
            return {httpx.URL(target).params.get("level", "") for target, _ in proxy.requests}

        for change in ("election", "restart"):
            for export in (False, True):
                if change == "election":
                    world.host.send(None, NewLeader("one-users"))
                    await client.get("/v1/database/list")  # answered after that frame
                else:
                    await world.engine.acknowledged(world.engine.gate("one", "users", is_open=True))
                assert await levels(post(client, "query", sql=COUNT, consistency="none")) == set()
                read = (
                    client.get("/v1/database/export?database=users")
                    if export
                    else post(client, "query", sql=COUNT)
                )
                assert "strong" in await levels(read), (change, export)
