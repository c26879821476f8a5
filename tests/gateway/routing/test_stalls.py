"""When the rqlited behind a gate stalls without closing its connections, other members answer the
queries."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from attrs import frozen

from protocol.workers import DatabaseRequest, TrustGateways, Used
from runtime.gateway.routing.stalls import STALL_S
from tests.gateway.gateway_world import (
    ENDLESS,
    Problem,
    Rqlited,
    World,
    gateway,
    kind_of,
    post,
    rqliteds,
)
from tests.gateway.pair_world import USERS, certificate

pytestmark = pytest.mark.slow

WITHIN = 15
"""Seconds, far below the timeout of a query."""


@frozen
class Members:
    """``own``: the gateway beside the rqlited ``stalled``. ``other``: that of the member that can take
    its place. They share no data, so a test sees who has answered."""

    own: World
    other: World
    stalled: Rqlited

    def node_requests(self) -> int:
        """How often the worker has requested other members."""
        return sum(ask.elsewhere for ask in self.own.engine.of(DatabaseRequest))


@contextmanager
def stopped(rqlited: Rqlited) -> Iterator[None]:
    rqlited.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        rqlited.signal(signal.SIGCONT)


@asynccontextmanager
async def members(directory: Path, **config: Any) -> AsyncIterator[Members]:
    """Each has a table, with its own name in it."""
    async with AsyncExitStack() as stack:
        running = stack.enter_context(rqliteds(directory, "own", "other"))
        worlds: list[World] = []
        for name, rqlited in running.items():
            await rqlited.ready()
            identity = certificate(directory, name)
            one = gateway({USERS: rqlited.url}, certificate=identity, **config)
            worlds.append(await stack.enter_async_context(one))
            async with worlds[-1].client() as client:
                await post(client, "exec", sql="CREATE TABLE t (v)")
                await post(client, "exec", sql="INSERT INTO t VALUES (?)", args=[name])
        own, other = worlds
        assert own.certificate is not None
        other.host.send(None, TrustGateways(None, (own.certificate.fingerprint,)))
        own.engine.others[USERS] = (other.hop,)
        yield Members(own, other, running["own"])


async def values(client: httpx.AsyncClient, **members: Any) -> list[str]:
    answer = await post(client, "query", sql="SELECT v FROM t ORDER BY rowid", **members)
    assert answer.status_code == 200, answer.text
    return [row["v"] for row in answer.json()["items"]]


async def insert(client: httpx.AsyncClient, value: str, *, key: str = "") -> httpx.Response:
    body = {"database": "users", "sql": "INSERT INTO t VALUES (?)", "args": [value]}
    headers = {"Idempotency-Key": key} if key else {}
    return await client.post("/v1/database/exec", json=body, headers=headers)


@pytest.mark.parametrize("consistency", ["weak", "strong"])
async def test_read_goes_to_another_member_when_rqlited_stalls(
    tmp_path: Path, consistency: str
) -> None:
    async with members(tmp_path) as two, two.own.client() as client:
        with stopped(two.stalled), trio.fail_after(WITHIN):
            await two.own.engine.end_lease()
            assert await values(client, consistency="none") == ["own"], "it needs no rqlited"
            assert await values(client, consistency=consistency) == ["other"]
            node_requests = two.node_requests()
            assert await values(client, consistency=consistency) == ["other"]
            assert two.node_requests() - node_requests <= 1, "it is known now"
        await two.own.engine.until(lambda: two.own.engine.of(Used)[-1].in_flight == 0)
        two.other.engine.refuse = Problem("not-a-member")  # or both would lead
        two.other.engine.gate(*USERS, is_open=False)
        with trio.fail_after(WITHIN):
            while not (await post(client, "query", sql="SELECT 1")).is_success:  # noqa: ASYNC110
                await trio.sleep(0.05)
        assert await values(client, consistency=consistency) == ["own"]


async def test_R68_search_for_the_leader_passes_a_member_that_is_too_busy_to_start(
    tmp_path: Path,
) -> None:
    """The node of that member has just restarted, and its queue of starts is full."""
    async with (
        members(tmp_path) as two,
        gateway(certificate=certificate(tmp_path, "restarted")) as restarted,
        two.own.client() as client,
    ):
        assert two.own.certificate is not None
        restarted.host.send(None, TrustGateways(None, (two.own.certificate.fingerprint,)))
        restarted.engine.refuse = Problem("busy", "6 databases wait for their start here already")
        two.own.engine.others[USERS] = (restarted.hop, two.other.hop)
        two.stalled.signal(signal.SIGKILL)
        assert await values(client, consistency="strong") == ["other"]
        assert restarted.engine.ways()


async def test_write_to_a_stalled_rqlited_is_not_resent_but_later_writes_go_to_another_member(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as two, two.own.client() as client:
        with stopped(two.stalled), trio.fail_after(WITHIN):
            answer = await insert(client, "plain")
            assert kind_of(answer) == "may-have-committed"
            assert answer.json()["may_have_committed"] is True
            assert (await insert(client, "later")).status_code == 200
            async with two.other.client() as there:
                assert await values(there) == ["other", "later"]


async def test_write_with_an_idempotency_key_goes_to_another_member_when_rqlited_stalls(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as two, two.own.client() as client:
        with stopped(two.stalled), trio.fail_after(WITHIN):
            answer = await insert(client, "keyed", key="once")
            assert answer.json() == {"rows_affected": 1, "last_insert_id": 2}
            async with two.other.client() as there:
                assert await values(there) == ["other", "keyed"]


async def test_queued_writes_go_to_another_member_when_rqlited_stalls(
    tmp_path: Path,
) -> None:
    """They were never sent, so they need no idempotency key to be run elsewhere."""
    async with members(tmp_path) as two, two.own.client() as client:
        outcomes: list[int] = []

        async def write(value: str) -> None:
            outcomes.append((await insert(client, value)).status_code)

        with stopped(two.stalled), trio.fail_after(WITHIN):
            async with trio.open_nursery() as nursery:
                for n in range(20):
                    nursery.start_soon(write, str(n))
                    await trio.sleep(0 if n else STALL_S / 2)  # the first has a batch of its own
        assert sorted(outcomes) == [200] * 19 + [503]
        async with two.other.client() as there:
            assert len(await values(there)) == 1 + 19


async def test_a_long_statement_is_not_a_stall(tmp_path: Path) -> None:
    async with members(tmp_path, query_timeout_s=3 * STALL_S) as two, two.own.client() as client:

        async def read() -> None:
            answer = await post(client, "query", sql=ENDLESS)
            assert kind_of(answer) == "query-timeout"

        node_requests = two.node_requests()
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(read)
        assert two.node_requests() == node_requests


@pytest.mark.long
async def test_write_keeps_waiting_for_a_stalled_rqlited_if_there_is_no_other_member(
    tmp_path: Path,
) -> None:
    async with members(tmp_path) as two, two.own.client() as client:
        del two.own.engine.others[USERS]
        node_requests = two.node_requests()
        async with trio.open_nursery() as nursery:
            with stopped(two.stalled):

                async def write() -> None:
                    assert (await insert(client, "patient")).status_code == 200

                nursery.start_soon(write)
                await two.own.engine.until(lambda: two.node_requests() > node_requests + 1)
        assert await values(client) == ["own", "patient"]


@pytest.mark.long
async def test_forwarded_query_moves_to_the_next_member_when_rqlited_stalls(tmp_path: Path) -> None:
    async with members(tmp_path) as two:
        outside = certificate(tmp_path, "outside")
        for member in (two.own, two.other):
            member.host.send(None, TrustGateways(None, (outside.fingerprint,)))
        async with gateway(certificate=outside) as third, third.client() as client:
            third.engine.hops[USERS] = [(two.own.hop, two.other.hop)]
            assert await values(client) == ["own"]
            with stopped(two.stalled), trio.fail_after(WITHIN):
                await two.own.engine.end_lease()
                assert await values(client) == ["other"]
                assert (await insert(client, "keyed", key="once")).status_code == 200
