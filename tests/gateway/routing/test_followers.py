"""A follower's gateway stands in for that of the leader. It sends its batches to the leader's Raft
port, and these tests break the link between the two."""

from __future__ import annotations

import math
import signal
from collections import Counter
from itertools import count
from pathlib import Path

import httpx
import pytest
import trio

from runtime.common.sql.batch import takeover
from tests.gateway.gateway_world import gateway, post
from tests.gateway.proxy import proxied
from tests.node.network.links_world import Lost, three

pytestmark = [pytest.mark.real, pytest.mark.long]

INSERT = "INSERT INTO t VALUES (?)"
LONG = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 6000000) SELECT count(*) FROM c"


async def insert(
    client: httpx.AsyncClient, member: str, value: str, *, key: str = ""
) -> httpx.Response:
    body = {"database": member, "sql": INSERT, "args": [value]}
    return await client.post(
        "/v1/database/exec", json=body, headers={"Idempotency-Key": key} if key else {}
    )


async def values(client: httpx.AsyncClient, member: str) -> Counter[str]:
    answer = await post(
        client, "query", database=member, sql="SELECT v FROM t", consistency="strong"
    )
    return Counter(row["v"] for row in answer.json()["items"])


@pytest.mark.parametrize("lost", [pytest.param("request", marks=pytest.mark.long), "answer"])
async def test_write_through_a_follower_happens_once_when_its_link_to_the_leader_breaks(
    tmp_path: Path, lost: Lost
) -> None:
    async with three(tmp_path) as group, gateway(group.urls) as world, world.client() as client:
        leader, follower = await group.ends()
        await post(client, "exec", database=follower, sql="CREATE TABLE t (v)")
        for value, key in (("plain", ""), ("keyed", "once")):
            leader.lost, leader.batches = lost, 0
            assert (await insert(client, follower, value, key=key)).json()["rows_affected"] == 1
            assert leader.batches == (1 if lost == "answer" else 2), "none is sent twice"
            assert (await values(client, follower))[value] == 1


async def test_a_stand_in_that_is_fenced_searches_for_the_leader_before_it_takes_over_again(
    tmp_path: Path,
) -> None:
    """The client may have found the leader meanwhile, and sent the same write there."""
    async with three(tmp_path) as group:
        leader, follower = await group.ends()
        member = group.links[int(follower[1:])].member
        async with (
            proxied(member) as proxy,
            gateway({("one", follower): proxy.url}) as world,
            world.client() as client,
            world.client("", base_url=leader.member.url) as rival,
        ):
            await post(client, "exec", database=follower, sql="CREATE TABLE t (v)")
            batch = proxy.inject(hold="request")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(insert, client, follower, "value")
                await batch.held.wait()
                await rival.post("/db/request?transaction&noparse", json=takeover(1))
                proxy.requests.clear()
                batch.release.set()
            search, first, *_ = (target for target, _ in proxy.requests if "/db/" in target)
            assert "level=weak" in search, "it shows where the held batch has to go"
            assert "freshness" in first, "only a leader answers that request"
            assert await values(client, follower) == {"value": 1}


@pytest.mark.parametrize("how", ["killed", pytest.param("stopped", marks=pytest.mark.long)])
async def test_reported_write_outcomes_are_true_while_the_leader_fails(
    tmp_path: Path, how: str
) -> None:
    over = trio.Event()
    tell, hear = trio.open_memory_channel[tuple[str, str]](math.inf)

    async def writes(client: httpx.AsyncClient, follower: str, who: int) -> None:
        for n in count():
            if over.is_set():
                return
            value = f"{who} {n}"
            answer = await insert(client, follower, value, key=f"{who}-{n}" if who % 2 else "")
            doubt = not answer.is_success and answer.json().get("may_have_committed")
            await tell.send(
                (value, "done" if answer.is_success else "in doubt" if doubt else "not done")
            )

    async with three(tmp_path) as group, gateway(group.urls) as world, world.client() as client:
        leader, follower = await group.ends()
        await post(client, "exec", database=follower, sql="CREATE TABLE t (v)")
        async with trio.open_nursery() as nursery:
            for who in range(12):
                nursery.start_soon(writes, client, follower, who)
            outcomes = [await hear.receive() for _ in range(50)]
            if how == "killed":
                leader.member.kill()
            else:
                leader.member.signal(signal.SIGSTOP)
                await group.leader(without=leader)
                leader.member.signal(signal.SIGCONT)
            outcomes += [await hear.receive() for _ in range(50)]
            over.set()
        tell.close()
        outcomes += [report async for report in hear]
        there = await values(client, follower)
    assert max(there.values()) == 1, "none is doubled"
    for value, what in outcomes:
        if what != "in doubt":
            assert there[value] == (1 if what == "done" else 0), (value, what)


@pytest.mark.parametrize("through", [pytest.param("leader", marks=pytest.mark.long), "follower"])
async def test_long_strong_read_does_not_block_writes(tmp_path: Path, through: str) -> None:
    """If the read went through the Raft log of rqlite, it would delay the later writes on every
    member."""
    async with three(tmp_path) as group, gateway(group.urls) as world, world.client() as client:
        leader, follower = await group.ends()
        member = f"m{group.links.index(leader)}" if through == "leader" else follower
        await post(client, "exec", database=follower, sql="CREATE TABLE t (v)")
        ended: list[str] = []

        async def read() -> None:
            answer = await post(client, "query", database=member, sql=LONG, consistency="strong")
            ended.append(f"read {answer.json().get('items')}")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.sleep(0.3)
            await insert(client, follower, "meanwhile")
            ended.append("written")
        assert ended[0] == "written"
        assert ended[1].startswith("read [{'count(*)': "), ended
