"""A gateway whose node has no replica forwards a read to a member, which answers it without
waking the database (P34)."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from protocol.workers import DatabaseRequest, Hop, ReadSealed, TrustGateways
from runtime.common.channel.frames import SealedReplica
from tests.gateway.gateway_world import World, gateway, kind_of, post
from tests.gateway.pair_world import USERS, Pair, certificate, nobody, pair
from tests.gateway.sealed_world import ASLEEP, sealed_copy

pytestmark = pytest.mark.slow

NOWHERE = "http://127.0.0.1:1"


@pytest.fixture
async def two(tmp_path: Path) -> AsyncIterator[Pair]:
    """Both nodes would say that they cannot wake it, if they were asked to."""
    certificates = [certificate(tmp_path, name) for name in ("outside", "member", "third")]
    async with pair(certificates, NOWHERE, cold_reads=True) as both:
        both.outside.engine.hops.clear()
        both.outside.engine.refuse = both.member.engine.refuse = ASLEEP
        both.member.engine.sealed[USERS] = sealed_copy(tmp_path)
        named(both.outside, both.member.hop)
        yield both


def named(world: World, *hops: Hop) -> None:
    world.engine.sealed[USERS] = SealedReplica(*USERS, hops=hops)


async def count(client: httpx.AsyncClient, **members: Any) -> httpx.Response:
    return await post(client, "query", sql="SELECT count(*) AS n FROM t", **members)


async def test_P34_forwarded_read_wakes_nothing(two: Pair) -> None:
    async with two.outside.client() as client:
        for _ in range(3):
            answer = (await count(client)).json()
            assert answer == {"items": [{"n": 100}], "count": 1, "asleep": True}
    assert two.node_requests() == (0, 0)
    assert len(two.outside.engine.of(ReadSealed)) == 1, "the node is not in every query's path"
    assert len(two.member.engine.of(ReadSealed)) == 3


async def test_P34_member_requests_the_wake_itself_if_it_has_no_sealed_replica(
    two: Pair,
) -> None:
    del two.member.engine.sealed[USERS]
    async with two.outside.client() as client:
        assert kind_of(await count(client)) == ASLEEP.type
        assert two.node_requests() == (0, 1)
        assert two.member.engine.of(DatabaseRequest)[0].forwarded


async def test_P34_query_that_requests_a_wake_asks_its_own_node_for_a_route(two: Pair) -> None:
    async with two.outside.client() as client:
        assert kind_of(await count(client, wake=True)) == ASLEEP.type
    assert two.node_requests() == (1, 0)
    assert two.outside.engine.of(ReadSealed) == []


async def test_P34_forwarded_read_skips_a_member_that_is_down(two: Pair, tmp_path: Path) -> None:
    named(two.outside, nobody([certificate(tmp_path, "gone")] * 3), two.member.hop)
    async with two.outside.client() as client:
        assert "asleep" in (await count(client)).json()
    assert two.node_requests() == (0, 0)


async def test_worker_requests_a_route_and_no_second_sealed_read_when_no_member_can_be_reached(
    two: Pair, tmp_path: Path
) -> None:
    named(two.outside, nobody([certificate(tmp_path, "gone")] * 3))
    async with two.outside.client() as client:
        assert kind_of(await count(client)) == ASLEEP.type
        assert two.node_requests() == (1, 0)
        assert len(two.outside.engine.of(ReadSealed)) == 1
        named(two.outside, two.member.hop)
        assert "asleep" in (await count(client)).json(), "the way that led nowhere is forgotten"


async def test_forwarded_read_is_not_forwarded_again(two: Pair, tmp_path: Path) -> None:
    """Each of the two nodes believes that the other one is a member."""
    third = certificate(tmp_path, "fourth")
    async with gateway(certificate=third, cold_reads=True) as other:
        other.engine.sealed[USERS] = sealed_copy(tmp_path, "other.sqlite")
        other.host.send(None, TrustGateways(None, (two.member.hop.fingerprint,)))
        named(two.member, other.hop)
        two.member.engine.refuse = None
        two.member.engine.hops[USERS] = [(other.hop,)]
        async with two.outside.client() as client:
            assert kind_of(await count(client)) == ASLEEP.type
            assert two.node_requests() == (1, 1), (
                "the member lets nothing in, so the node outside is asked for a way"
            )
            assert other.engine.of(ReadSealed) == []
        async with two.member.client() as client:
            assert "asleep" in (await count(client)).json(), "its own clients' it does send on"
        two.member.engine.sealed[USERS] = sealed_copy(tmp_path, "again.sqlite")
        async with two.outside.client() as client:
            assert "asleep" in (await count(client)).json(), (
                "a way that it remembers is none for what came from a gateway"
            )
