"""Gateways forward queries to each other, here with real workers, TLS and rqlited. A query takes at
most one hop, only between gateways that trust each other, and no write is applied twice."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
import trio
from attrs import evolve

from protocol.workers import DatabaseRequest, TrustGateways, Used, WorkerLeft
from runtime.common.channel.frames import Gate, Lease
from runtime.common.requests.calls import Call
from runtime.common.sql.work import Work
from runtime.common.trust import tls
from runtime.gateway.edge.member_port import MemberConnection, MemberPort
from runtime.node.network import identity
from runtime.node.network.certificates import Certificate
from tests.gateway.gateway_world import (
    SLOW,
    Problem,
    Rqlited,
    World,
    gateway,
    in_flight,
    kind_of,
    post,
    rqliteds,
)
from tests.gateway.pair_world import (
    GREETING,
    USERS,
    call_frame,
    certificate,
    exchange,
    nobody,
    pair,
)
from tests.gateway.proxy import proxied
from tests.launcher import single_node
from tests.ports import free_port

pytestmark = [pytest.mark.real, pytest.mark.long]


@pytest.fixture
def certificates(tmp_path: Path) -> list[Certificate]:
    """Return the certificates of three gateways: a non-member's, a member's and a third one."""
    return [certificate(tmp_path, name) for name in ("outside", "member", "third")]


@pytest.fixture
async def rqlited(tmp_path: Path) -> AsyncIterator[Rqlited]:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        yield running["one"]


async def test_reads_and_writes_are_forwarded_one_hop_and_counted_at_the_member(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        await post(client, "exec", sql="CREATE TABLE t (v)")
        written = await post(client, "exec", sql="INSERT INTO t VALUES (?)", args=[7])
        assert written.json() == {"rows_affected": 1, "last_insert_id": 1}
        read = await post(client, "query", sql="SELECT v FROM t WHERE v = :v", args={"v": 7})
        assert read.json() == {"items": [{"v": 7}], "count": 1}
        assert two.node_requests() == (1, 1), "neither node is in every query's path"
        assert two.member.engine.of(DatabaseRequest)[0].forwarded
        assert not two.outside.engine.of(DatabaseRequest)[0].forwarded
        assert two.member.engine.of(Used), "its gate has counted them"
        assert not two.outside.engine.of(Used)


async def test_R61_sql_error_of_a_member_is_passed_on_and_keeps_the_cached_route(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        failed = await post(client, "query", sql="SELECT v FROM nowhere")
        assert (kind_of(failed), failed.status_code) == ("sql-error", 400)
        assert "nowhere" in failed.json()["detail"]
        assert two.node_requests() == (1, 1)
        await post(client, "query", sql="SELECT v FROM nowhere")
        assert two.node_requests() == (1, 1), "the statement's fault is not the route's"


async def test_no_query_is_sent_to_a_gateway_whose_certificate_its_node_has_not_signed(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        two.outside.engine.hops[USERS] = [
            (evolve(two.member.hop, fingerprint=certificates[2].fingerprint),)
        ]
        refused = await post(client, "exec", sql="CREATE TABLE t (v)")
        assert kind_of(refused) == "unavailable"
        assert "its certificate is not the one that its node has signed" in refused.json()["detail"]
        assert "may_have_committed" not in refused.json()
        assert two.node_requests() == (2, 0), "asked once more, and never sent"


async def test_member_rejects_queries_from_an_untrusted_gateway(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    """The certificate of that gateway belongs to the cluster, but no heartbeat that the member has
    received names it."""
    async with (
        pair(certificates, rqlited.url, trusted=False) as two,
        two.outside.client() as client,
    ):
        two.member.host.send(None, TrustGateways(None, (certificates[2].fingerprint,)))
        refused = await post(client, "exec", sql="CREATE TABLE t (v)")
        assert kind_of(refused) == "unavailable"
        assert "does not take our queries" in refused.json()["detail"]
        assert "may_have_committed" not in refused.json()
        assert two.node_requests()[1] == 0
        two.member.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        await until_served(client)


async def test_gateway_that_is_no_longer_trusted_loses_its_connections(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        assert (await post(client, "query", sql="SELECT 1 AS x")).status_code == 200
        two.member.host.send(None, TrustGateways(None, ()))
        await two.member.engine.until(lambda: two.member.engine.of(Used))
        with trio.fail_after(20):
            while (refused := await post(client, "query", sql="SELECT 1 AS x")).status_code == 200:
                pass  # until the frame has been read
        assert kind_of(refused) == "unavailable"


async def until_served(client: httpx.AsyncClient) -> None:
    with trio.fail_after(20):
        while (await post(client, "query", sql="SELECT 1 AS x")).status_code != 200:
            pass  # a gateway that was rejected is tried last, not never


async def test_gateway_of_another_cluster_fails_the_handshake(
    rqlited: Rqlited, certificates: list[Certificate], tmp_path: Path
) -> None:
    foreign = [certificate(tmp_path, "foreign", bytes(32)), *certificates[1:]]
    async with pair(foreign, rqlited.url) as two, two.outside.client() as client:
        refused = await post(client, "exec", sql="CREATE TABLE t (v)")
        assert kind_of(refused) == "unavailable"
        assert "certificate verify failed" in refused.json()["detail"]
        assert two.node_requests()[1] == 0


async def test_neither_plain_TCP_nor_TLS_without_a_certificate_is_answered(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two:
        host, _, port = two.member.internal.rpartition(":")
        request = call_frame()
        assert GREETING not in await trio.to_thread.run_sync(
            exchange, host, int(port), request, None
        )
        outsider = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        outsider.check_hostname = False
        outsider.verify_mode = ssl.CERT_NONE
        assert await trio.to_thread.run_sync(exchange, host, int(port), request, outsider) == b""
        assert two.node_requests()[1] == 0


async def test_bytes_that_arrive_with_an_untrusted_handshake_are_not_parsed() -> None:
    """Such bytes may be delivered before the connection has finished closing."""
    served: list[Work] = []

    async def answer(_call: Call, work: Work) -> None:
        served.append(work)

    class Uncounted:
        def __init__(self) -> None:
            self.tasks: set[asyncio.Task[None]] = set()

        def began(self, connection: Any) -> None:
            pass

        def ended(self, connection: Any) -> None:
            pass

    class Transport(asyncio.Transport):
        def write(self, data: Any) -> None:
            pass

        def close(self) -> None:
            pass

        abort = close

        def is_closing(self) -> bool:
            return False

    async def both() -> None:
        port = MemberPort(answer)
        for trusted in ([], [b""]):  # a transport without TLS shows no certificate
            port.trust(trusted)
            connection = MemberConnection(port, Uncounted())
            connection.connection_made(Transport())
            connection.data_received(call_frame())
            await asyncio.sleep(0)
            assert len(served) == len(trusted)

    await trio.to_thread.run_sync(asyncio.run, both())


async def test_real_node_rejects_a_gateway_that_no_heartbeat_has_named(
    tmp_path: Path,
) -> None:
    """A certificate that is derived from the cluster secret is not enough."""
    port = free_port()
    async with single_node(tmp_path, gateway={"internal_listen": f"127.0.0.1:{port}"}) as node:
        await node.execute("orders", "CREATE TABLE t (n)")
        secret = identity.load(node.data).secret
        unsigned = certificate(tmp_path, "unsigned", secret)
        hello = call_frame()
        context = tls.client(str(unsigned.file), unsigned.authority)
        for client_context in (context, None):
            assert (
                await trio.to_thread.run_sync(exchange, "127.0.0.1", port, hello, client_context)
                == b""
            )
        assert await node.rows("orders", "SELECT count(*) AS n FROM t") == [{"n": 0}]


async def test_clients_cannot_pretend_to_be_a_gateway(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    """The port for clients trusts only keys, and does not serve the paths that gateways use."""
    async with pair(certificates, rqlited.url) as two, two.member.client("two") as client:
        headers = {"x-torpor-application": "one"}
        question = {"database": "users", "sql": "SELECT 1"}
        for path in ("/v1/member/query", "/v1/member/hello"):
            assert kind_of(await client.post(path, json=question)) == "not-found"
            answer = await client.post(path, json=question, headers=headers)
            assert kind_of(answer) == "forbidden"
        other = await client.post("/v1/database/query", json=question, headers=headers)
        assert kind_of(other) == "forbidden"
        own = await client.post("/v1/database/query", json=question)
        assert kind_of(own) == "no-such-database", "the key's application has none of that name"


async def test_query_is_forwarded_only_one_hop_and_a_stale_route_is_refreshed_once(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    """The first gateway is routed to a node without a replica. That node must not forward the query
    again, although it knows a member."""
    async with (
        pair(certificates, rqlited.url) as two,
        gateway(certificate=certificates[2]) as third,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        third.engine.hops[USERS] = [(two.member.hop,)]
        stale, right = (third.hop,), (two.member.hop,)
        async with two.outside.client() as client:
            two.outside.engine.hops[USERS] = [stale, right]
            written = await post(client, "exec", sql="CREATE TABLE t (v)")
            assert written.status_code == 200
            assert two.node_requests() == (2, 1)
            assert len(third.engine.ways()) == 1
            assert third.engine.ways()[0].forwarded
        async with two.outside.client("two") as client:
            two.outside.engine.hops["two", "users"] = [stale]
            third.engine.hops["two", "users"] = [right]
            refused = await post(client, "query", sql="SELECT 1")
            assert kind_of(refused) == "not-a-member"
            assert len(third.engine.ways()) == 3, "twice, and then the client is told"
            two.outside.engine.hops["two", "users"] = [right]
            assert kind_of(await post(client, "query", sql="SELECT 1")) == "no-such-database", (
                "what the right one says"
            )
            assert len(third.engine.ways()) == 3, "a route that was wrong is not tried again"


async def test_unreachable_member_is_skipped_before_anything_is_sent(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        two.outside.engine.hops[USERS] = [(nobody(certificates), two.member.hop)]
        assert (await post(client, "exec", sql="CREATE TABLE t (v)")).status_code == 200
        assert (await post(client, "exec", sql="INSERT INTO t VALUES (1)")).json()[
            "rows_affected"
        ] == 1
        assert (await post(client, "query", sql="SELECT count(*) AS n FROM t")).json()["items"] == [
            {"n": 1}
        ]
        assert two.node_requests() == (1, 1)


async def test_query_goes_to_the_next_member_if_one_has_lost_its_replica(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with (
        pair(certificates, rqlited.url) as two,
        gateway(certificate=certificates[2]) as third,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        third.engine.refuse = Problem("not-a-member", "its disk was lost")
        async with two.outside.client() as client:
            two.outside.engine.hops[USERS] = [(third.hop, two.member.hop)]
            assert (await post(client, "exec", sql="CREATE TABLE t (v)")).status_code == 200
            assert two.node_requests() == (1, 1), "the node outside is not asked again"
            assert len(third.engine.ways()) == 1


async def test_member_that_cannot_serve_is_tried_last_afterwards(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    """The node of that member cannot start its replica. The query that has reached it fails and is
    not sent again, but the next query goes to another member."""
    async with (
        pair(certificates, rqlited.url) as two,
        gateway(certificate=certificates[2]) as third,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        third.engine.refuse = Problem("instance-failed", "disk")
        two.outside.engine.hops[USERS] = [(third.hop, two.member.hop)]
        async with two.outside.client() as client:
            refused = await post(client, "query", sql="SELECT 1 AS x")
            assert (kind_of(refused), refused.json()["detail"]) == ("instance-failed", "disk")
            for _ in range(3):
                assert (await post(client, "query", sql="SELECT 1 AS x")).status_code == 200
            assert len(third.engine.ways()) == 1


async def test_R61_error_names_each_member_and_its_cause_when_none_can_be_reached(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        gone = nobody(certificates)
        two.outside.engine.hops[USERS] = [(gone,)]
        refused = await post(client, "exec", sql="CREATE TABLE t (v)")
        assert (kind_of(refused), refused.status_code) == ("unavailable", 503)
        assert f"gone at {gone.gateway}: no connection" in refused.json()["detail"]
        assert "may_have_committed" not in refused.json()
        two.outside.engine.hops[USERS] = [(two.member.hop,)]
        assert (await post(client, "exec", sql="CREATE TABLE t (v)")).status_code == 200, (
            "the route was not kept"
        )


async def test_a_write_whose_member_dies_may_have_committed_and_is_sent_nowhere_else(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with (
        proxied(rqlited) as proxy,
        pair(certificates, proxy.url) as two,
        gateway({USERS: rqlited.url}, certificate=certificates[2]) as third,
        two.outside.client() as client,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        two.outside.engine.hops[USERS] = [(two.member.hop, third.hop)]
        await post(client, "exec", sql="CREATE TABLE big (n)")
        batch = proxy.inject(hold="response")
        answers: list[httpx.Response] = []

        async def write() -> None:
            answers.append(await post(client, "exec", sql="INSERT INTO big VALUES (1), (2)"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await batch.held.wait()
            await kill_workers(two.member, third, two.outside)
        assert kind_of(answers[0]) == "may-have-committed"
        assert answers[0].json()["may_have_committed"] is True
        assert not third.engine.ways()
        assert two.node_requests()[0] == 1
        assert (await post(client, "query", sql="SELECT * FROM big")).json()["count"] == 2
        assert len(third.engine.ways()) == 1, "the member that has failed is tried last"


async def test_write_with_an_idempotency_key_whose_member_dies_is_resent_and_applied_once(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with (
        proxied(rqlited) as proxy,
        pair(certificates, proxy.url) as two,
        gateway({USERS: rqlited.url}, certificate=certificates[2]) as third,
        two.outside.client() as client,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        two.outside.engine.hops[USERS] = [(two.member.hop, third.hop)]
        await post(client, "exec", sql="CREATE TABLE big (n)")
        batch = proxy.inject(hold="response")
        answers: list[httpx.Response] = []
        insert = {"database": "users", "sql": "INSERT INTO big VALUES (1), (2)"}

        async def write() -> None:
            headers = {"Idempotency-Key": "once"}
            answers.append(await client.post("/v1/database/exec", json=insert, headers=headers))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await batch.held.wait()
            await kill_workers(two.member, third, two.outside)
        answer = answers[0].json()
        assert answer["repeated"] is True, "the first one had been taken in"
        found = await post(client, "query", sql="SELECT count(*) AS n FROM big")
        assert found.json()["items"] == [{"n": answer["rows_affected"]}]
        assert len(third.engine.ways()) == 1


async def test_a_read_whose_member_dies_is_answered_by_the_next_one(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with (
        pair(certificates, rqlited.url) as two,
        gateway({USERS: rqlited.url}, certificate=certificates[2]) as third,
        two.outside.client() as client,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        two.outside.engine.hops[USERS] = [(two.member.hop, third.hop)]
        answers: list[httpx.Response] = []

        async def read() -> None:
            answers.append(await post(client, "query", sql=SLOW.format(rows=3_000_000)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await in_flight(two.member)
            await kill_workers(two.member, third, two.outside)
        assert answers[0].json()["items"] == [{"n": 3_000_000}]
        assert two.node_requests() == (2, 1), (
            "the route was dropped with the connection, and the dead member is tried last"
        )
        assert len(third.engine.ways()) == 1


async def test_a_read_whose_only_member_dies_gets_the_error_of_its_node(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        answers: list[httpx.Response] = []

        async def read() -> None:
            answers.append(await post(client, "query", sql=SLOW.format(rows=30_000_000)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await in_flight(two.member)
            two.outside.engine.refuse = Problem(
                "members-unheard", "no member has been heard within 8 s"
            )
            await kill_workers(two.member, two.outside)
        assert kind_of(answers[0]) == "members-unheard"
        assert two.node_requests() == (2, 1)


async def test_a_read_whose_member_stalls_is_answered_by_the_next_one(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with (
        pair(certificates, rqlited.url) as two,
        gateway({USERS: rqlited.url}, certificate=certificates[2]) as third,
        two.outside.client() as client,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        two.outside.engine.hops[USERS] = [(two.member.hop, third.hop)]
        assert (await post(client, "query", sql="SELECT 1 AS x")).status_code == 200
        stopped = workers_of(two.member, third, two.outside)
        for worker in stopped:
            worker.suspend()
        try:
            # It takes the query on the kept connection, and never answers.
            assert (await post(client, "query", sql="SELECT 1 AS x")).status_code == 200
            assert not two.member.engine.of(WorkerLeft), "it was not its end that showed it"
            assert len(third.engine.ways()) == 1
        finally:
            for worker in stopped:
                worker.resume()


async def kill_workers(world: World, *others: World) -> None:
    """SIGKILL to the workers of one gateway; those of the others live."""
    for worker in workers_of(world, *others):
        worker.kill()
    await world.engine.until(lambda: world.engine.of(WorkerLeft))


def workers_of(world: World, *others: World) -> list[psutil.Process]:
    """The workers of one gateway, without those of the others."""
    theirs = {listening(other.internal) for other in others}
    return [
        worker
        for worker in world.workers()
        if not theirs
        & {
            connection.laddr.port
            for connection in worker.net_connections("tcp")
            if connection.status == "LISTEN"
        }
    ]


def listening(address: str) -> int:
    return int(address.rpartition(":")[2])


async def test_R37_forwarded_query_carries_its_remaining_timeout(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    """The member's own ``query_timeout`` is 30 s, but it stops the read at the earlier deadline of
    the forwarding gateway."""
    async with (
        pair(certificates, rqlited.url, query_timeout_s=1.0) as two,
        two.outside.client() as client,
    ):
        late = await post(client, "query", sql=SLOW.format(rows=1_000_000_000))
        assert (kind_of(late), late.status_code) == ("query-timeout", 504)
        await two.member.engine.until(lambda: two.member.engine.of(Used)[-1].in_flight == 0)


async def test_queries_that_wait_at_a_member_send_its_node_one_request(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two:
        two.member.engine.silent = True
        answers: list[httpx.Response] = []
        limits = httpx.Limits(max_connections=200)
        async with two.outside.client(limits=limits) as client, trio.open_nursery() as nursery:

            async def one() -> None:
                answers.append(await post(client, "query", sql="SELECT 1 AS x"))

            for _ in range(150):
                nursery.start_soon(one)
            ask = await two.member.engine.until(lambda: two.member.engine.of(DatabaseRequest))
            two.member.engine.silent = False
            two.member.engine.reply(ask[0])
        assert [a.status_code for a in answers] == [200] * 150
        assert two.node_requests() == (1, 1)


async def test_forwarded_queries_count_towards_the_in_flight_limit(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url, in_flight=1) as two, two.outside.client() as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: post(client, "query", sql=SLOW.format(rows=3_000_000)))
            await in_flight(two.member)
            assert kind_of(await post(client, "query", sql="SELECT 1")) == "busy"
        assert (await post(client, "query", sql="SELECT 1 AS x")).status_code == 200


async def test_query_waits_for_a_handover_although_a_route_to_another_member_is_cached(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with pair(certificates, rqlited.url) as two, two.outside.client() as client:
        await post(client, "exec", sql="CREATE TABLE t (v)")
        engine = two.outside.engine
        engine.urls[USERS] = rqlited.url
        engine.silent = True
        engine.revision = engine.gate(*USERS, is_open=True) + 1
        closed = Gate("one-users", *USERS, engine.revision, False, "", handover=True)
        two.outside.host.send(None, closed)
        await engine.acknowledged(closed.revision)

        async def write() -> None:
            assert (await post(client, "exec", sql="INSERT INTO t VALUES (1)")).is_success

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await engine.until(lambda: len(engine.ways()) == 2)
            engine.gate(*USERS, is_open=True)
        await engine.until(lambda: engine.of(Used))


async def test_query_that_waits_at_a_degraded_member_goes_to_another_one(
    rqlited: Rqlited, certificates: list[Certificate]
) -> None:
    async with (
        pair(certificates, rqlited.url) as two,
        gateway({USERS: rqlited.url}, certificate=certificates[2]) as third,
        two.outside.client() as client,
        trio.open_nursery() as nursery,
    ):
        third.host.send(None, TrustGateways(None, (certificates[0].fingerprint,)))
        two.member.engine.silent = True  # Its engine waits for the disk, while its gateway runs.

        async def read() -> None:
            assert (await post(client, "query", sql="SELECT 1 AS x")).is_success

        nursery.start_soon(read)
        await two.member.engine.until(lambda: two.member.engine.of(DatabaseRequest))
        two.outside.engine.hops[USERS] = [(third.hop,)]
        two.outside.host.send(None, Lease(degraded=frozenset({two.member.hop.peer})))
