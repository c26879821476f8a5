"""Nodes exchange messages over real libp2p. Each message names its sender, however the nodes have
found each other."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from protocol.wire.messages import Dropped
from runtime.node.network import bounds
from runtime.node.network.addresses import CannotListen
from runtime.node.network.network import PeerRejected, PeerUnreachable
from tests.node.network.transport_world import WITHIN, Station, beat, station, stations


async def test_R7_messages_arrive_in_order_in_both_directions_and_name_their_sender(
    tmp_path: Path,
) -> None:
    async with stations(tmp_path, 2) as (a, b):
        for number in range(500):  # a burst that libp2p's own queues of 32 would lose
            a.network.send(b.peer, beat(f"to b {number}"))
            b.network.send(a.peer, beat(f"to a {number}"))
        await b.until(lambda: b.senders_of("to b 499"))
        await a.until(lambda: a.senders_of("to a 499"))
        said = [event.message.cluster for event in b.inputs if hasattr(event, "message")]
        assert [word for word in said if word.startswith("to b")] == [
            f"to b {number}" for number in range(500)
        ]
        assert {event.sender for event in a.inputs if hasattr(event, "sender")} == {b.peer}


@pytest.mark.slow
async def test_R7_a_broadcast_burst_reaches_everyone_before_what_was_sent_after_it(
    tmp_path: Path,
) -> None:
    async with stations(tmp_path, 3) as (a, b, c):
        # b and c know only a. libp2p holds a message back for a peer whose subscription it does not
        # know yet, so the first one may reach c before a's mesh has it. The second one cannot.
        await b.says(beat("subscribed"), a, c)
        await b.says(beat("in the mesh"), a, c)
        for number in range(200):
            b.network.broadcast(beat(f"burst {number}"))
        for node in (a, c):
            await node.until(
                lambda node=node: all(node.senders_of(f"burst {number}") for number in range(200))
            )
            assert {
                sender for number in range(200) for sender in node.senders_of(f"burst {number}")
            } == {b.peer}
        assert not b.senders_of("burst 0")
        b.network.broadcast(beat("asked by all"))
        b.network.send(a.peer, beat("answered by one"))
        await a.until(lambda: a.senders_of("answered by one"))
        assert a.senders_of("asked by all")


async def test_only_heartbeats_are_gossiped_when_all_peers_are_connected(
    tmp_path: Path,
) -> None:
    """Gossip would bring each message a second time, on a busy node perhaps a minute later."""
    async with stations(tmp_path, 2) as (a, b):
        a.known = (a.peer, b.peer)
        for _ in range(100):
            a.network.broadcast(Dropped("i"))
        a.network.broadcast(beat("the last one"))
        await b.until(lambda: b.senders_of("the last one"))
        await a.counts("broadcast")
        assert a.network.counters["broadcast"] == 1
        a.known = (*a.known, "one that is away")
        a.network.broadcast(Dropped("i"))
        with trio.fail_after(WITHIN):
            while a.network.counters["broadcast"] < 2:  # noqa: ASYNC110 (there is no event for it)
                await trio.sleep(0.05)


@pytest.mark.parametrize(
    "memory",
    [
        "libp2p.pubsub.pubsub.Pubsub._mark_msg_seen",
        "runtime.node.network.duplicates.SeenBroadcasts.add",
    ],
)
@pytest.mark.slow
@pytest.mark.long
async def test_broadcast_does_not_circulate_when_one_duplicate_filter_forgets_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, memory: str
) -> None:
    """As if each duplicate were under way for more than two minutes, or its author had begun many series
    since. Four nodes are the fewest that make a ring without the author."""
    monkeypatch.setattr(memory, lambda *_: None)
    async with stations(tmp_path, 4) as everybody:
        a, *others = everybody
        for node in others:
            await node.says(beat("here", node.addresses), *(set(everybody) - {node}))
        for node in others:
            await node.meets(*(set(everybody) - {node}))
        words = [f"once {number}" for number in range(30)]
        for word in words:  # the meshes form meanwhile
            a.network.broadcast(beat(word))
            await trio.sleep(0.1)
        await a.says(beat("the end"), *others)
        times = [len(node.senders_of(word)) for node in others for word in words]
        assert max(times) == 2, "directly, and by gossip"


async def test_R12_node_that_knows_one_peer_discovers_and_dials_all_others(tmp_path: Path) -> None:
    a = station(tmp_path, "a")
    b = station(tmp_path, "b", a)
    c = station(tmp_path, "c", b)  # never told of a
    async with trio.open_nursery() as nursery:
        for node in (a, b, c):
            await node.start(nursery)
        await c.meets(b)
        await a.says(beat("here", a.addresses), c)  # handed on by b, believed for a's signature
        await c.meets(a)
        await b.stop()
        a.network.send(c.peer, beat("without b"))
        await c.until(lambda: c.senders_of("without b"))
        # What was learned outlives the process: c comes back without any bootstrap peer.
        await c.stop()
        again = Station(c.who, c.listen, c.directory)
        await again.start(nursery)
        await again.meets(a)
        nursery.cancel_scope.cancel()


async def test_R12_a_bootstrap_peer_that_comes_late_is_found(tmp_path: Path) -> None:
    a = station(tmp_path, "a")
    b = station(tmp_path, "b", a)
    async with trio.open_nursery() as nursery:
        await b.start(nursery)
        b.network.send(a.peer, beat("waits"))
        await trio.sleep(
            2.5
        )  # two dials fail meanwhile; libp2p itself would not dial again for a minute
        await a.start(nursery)
        await b.meets(a)
        await a.meets(b)
        nursery.cancel_scope.cancel()


async def test_peer_that_restarts_receives_messages_again(tmp_path: Path) -> None:
    async with stations(tmp_path, 2) as (a, b), trio.open_nursery() as nursery:
        await b.stop()
        await a.loses(b.peer)
        again = Station(b.who, b.listen, b.directory, b.bootstrap)
        await again.start(nursery)
        await again.meets(a)
        a.network.send(again.peer, beat("again"))
        await again.until(lambda: again.senders_of("again"))
        await again.says(
            beat("broadcast again"), a
        )  # with a counter that only grows, these are no duplicates
        await again.stop()


async def test_port_of_another_node_is_rejected_although_libp2p_would_share_it(
    tmp_path: Path,
) -> None:
    async with stations(tmp_path, 1) as (a,):
        other = station(tmp_path, "other")
        other.listen = a.listen
        with pytest.RaisesGroup(CannotListen, flatten_subgroups=True):
            async with trio.open_nursery() as nursery:
                await other.start(nursery)
                nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_peer_request_returns_a_response_or_raises_rejected_or_unreachable(
    tmp_path: Path,
) -> None:
    async with stations(tmp_path, 2) as (a, b):

        async def turn(sender: str, payload: bytes) -> bytes:
            assert sender == b.peer
            return payload[::-1]

        async def refuse(_sender: str, _payload: bytes) -> bytes:
            raise PeerRejected("not today")

        async def fail(_sender: str, _payload: bytes) -> bytes:
            raise ZeroDivisionError

        async def hang(_sender: str, _payload: bytes) -> bytes:
            await trio.sleep_forever()
            raise AssertionError

        for kind, handler in (("turn", turn), ("refuse", refuse), ("fail", fail), ("hang", hang)):
            a.network.serve(kind, handler)
        assert await b.network.request(a.peer, "turn", b"abc", 20) == b"cba"
        whole = b"x" * (bounds.REQUEST_BYTES - 1) + b"y"
        assert await b.network.request(a.peer, "turn", whole, 20) == whole[::-1]
        with pytest.raises(PeerRejected, match="not today"):
            await b.network.request(a.peer, "refuse", b"", 20)
        with pytest.raises(PeerRejected, match="not served"):
            await b.network.request(a.peer, "what?", b"", 20)
        with pytest.raises(PeerRejected, match="failed there"):
            await b.network.request(a.peer, "fail", b"", 20)
        with pytest.raises(PeerUnreachable, match="within"):
            await b.network.request(a.peer, "hang", b"", 0.2)
        with pytest.raises(PeerUnreachable):
            await b.network.request("12D3KooWnobody", "turn", b"", 0.2)


async def test_message_is_dropped_and_counted_when_the_engine_queue_is_full(tmp_path: Path) -> None:
    async with stations(tmp_path, 2) as (a, b):
        b.full = True
        a.network.send(b.peer, beat("lost"))
        await b.counts("engine_busy")
        b.full = False
        a.network.send(b.peer, beat("taken"))
        await b.until(lambda: b.senders_of("taken"))
        assert not b.senders_of("lost")


async def test_R7_peer_is_dialled_by_a_name_from_the_system_resolver(tmp_path: Path) -> None:
    """``localhost`` is only in ``/etc/hosts``. The other bootstrap address has a malformed name."""
    async with stations(tmp_path, 1) as (a,), trio.open_nursery() as nursery:
        b = station(tmp_path, "b")
        port = a.listen[0].port
        b.bootstrap = tuple(
            f"/dns/{name}/tcp/{port}/p2p/{a.peer}" for name in ("a..b", "localhost")
        )
        await b.start(nursery)
        await b.meets(a)
        await b.stop()
