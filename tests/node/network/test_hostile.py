"""Whatever a hostile peer does on real sockets, with or without the cluster secret, the other peers
are served meanwhile."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from runtime.node.network import bounds
from tests.node.network.transport_world import SECRET, Station, beat, hostile, station, stations

pytestmark = pytest.mark.slow


@asynccontextmanager
async def a_pair(directory: Path) -> AsyncGenerator[tuple[Station, Station]]:
    async with stations(directory, 2) as (a, b):
        a.known = b.known = tuple(sorted((a.peer, b.peer)))

        async def echo(_sender: str, payload: bytes) -> bytes:
            return payload

        a.network.serve("echo", echo)
        await b.says(beat("formed"), a)
        yield a, b


async def served(a: Station, b: Station, word: str) -> None:
    """``a`` serves ``b`` in every way: direct, broadcast, request."""
    b.network.send(a.peer, beat(f"direct {word}"))
    await a.until(lambda: a.senders_of(f"direct {word}") == [b.peer])
    await b.says(beat(f"broadcast {word}"), a)
    assert await b.network.request(a.peer, "echo", word.encode(), 30) == word.encode()


async def connect_new_peer(directory: Path, a: Station, *, known: bool) -> None:
    """Someone new connects to ``a`` meanwhile, and its messages arrive."""
    c = station(directory, "new", a)
    if known:
        a.known = tuple(sorted((*a.known, c.peer)))
    async with trio.open_nursery() as nursery:
        await c.start(nursery)
        await c.meets(a)
        c.network.send(a.peer, beat("new"))
        await a.until(lambda: a.senders_of("new") == [c.peer])
        await c.stop()


@pytest.mark.long
async def test_peer_without_the_secret_fails_the_handshake(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("outsider", a, b, bytes(32)) as says:
        assert (await says()).startswith("refused")
        assert a.network.counters["connections_refused"] >= 1
        await served(a, b, "x")
        assert a.network.connected() == {b.peer}


async def test_peer_with_a_secp256k1_key_fails_the_handshake(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("secp256k1", a, b) as says:
        assert (await says()).startswith("refused")
        await a.counts("connections_refused")
        await served(a, b, "x")
        assert a.network.connected() == {b.peer}


async def test_nodes_with_different_cluster_secrets_do_not_connect(tmp_path: Path) -> None:
    assert bytes(32) != SECRET
    async with a_pair(tmp_path) as (a, b), trio.open_nursery() as nursery:
        outsider = station(tmp_path, "outsider", a, secret=bytes(32))
        await outsider.start(nursery)
        await a.counts("connections_refused")
        assert outsider.network.connected() == frozenset()
        await served(a, b, "x")
        await outsider.stop()


@pytest.mark.parametrize("attack", ["silent", "noise"])
async def test_unauthenticated_connections_do_not_lock_out_other_peers(
    tmp_path: Path, attack: str
) -> None:
    async with a_pair(tmp_path) as (a, b), hostile(attack, a, b) as says:
        assert await says() == "ready"
        await connect_new_peer(tmp_path, a, known=False)
        await served(a, b, "x")


async def test_garbage_on_every_protocol_ends_its_streams_and_nothing_else(
    tmp_path: Path,
) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("garbage", a, b) as says:
        assert await says() == "ready"
        await served(a, b, "x")
        assert a.network.counters["direct_too_long"] >= 1
        assert a.network.counters["undecodable"] >= 1
        assert a.network.counters["gossip_unsigned"] + a.network.counters["gossip_failed"] >= 1
        assert a.network.counters["restarts"] == 0


async def test_excess_streams_of_one_peer_are_rejected(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("streams", a, b) as says:
        assert await says() == "ready"
        await connect_new_peer(tmp_path, a, known=False)
        await served(a, b, "x")
        assert a.network.counters["streams_refused"] >= 1


@pytest.mark.long
async def test_excess_connections_of_one_peer_are_closed(
    tmp_path: Path,
) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("connections", a, b) as says:
        assert (await says()).startswith("ready")
        await connect_new_peer(tmp_path, a, known=False)
        await served(a, b, "x")
        assert len(a.network._session._host._slots) <= bounds.CONNECTIONS_PER_PEER * 3


@pytest.mark.long
async def test_many_unknown_peers_cannot_take_the_slots_of_known_ones(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("crowd", a, b) as says:
        assert await says() == "ready"
        assert len(a.network.connected()) <= 50 // bounds.UNKNOWN_SHARE + 1
        await connect_new_peer(tmp_path, a, known=True)
        await served(a, b, "x")


@pytest.mark.long
async def test_flood_of_signed_broadcasts_is_rate_limited_and_not_forwarded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A busy machine cannot check signatures as fast as the real limits allow them.
    for name, value in (("AUTHOR_RATE", 5.0), ("AUTHOR_BURST", 50.0), ("FLOOD", 25)):
        monkeypatch.setattr(bounds, name, value)
    async with a_pair(tmp_path) as (a, b), hostile("flood", a, b) as says:
        flooder = (await says()).split()[1]
        await served(a, b, "during")
        await a.counts("floods")
        await a.loses(flooder)
        handed_on = sum(1 for event in b.inputs if getattr(event, "sender", "") == flooder)
        assert handed_on <= bounds.AUTHOR_BURST + bounds.AUTHOR_RATE * 60
        await served(a, b, "after")


@pytest.mark.long
async def test_flood_of_direct_messages_is_throttled(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("torrent", a, b) as says:
        assert await says() == "ready"
        await a.counts("direct_slowed")
        await served(a, b, "x")


async def test_forged_and_tampered_broadcasts_are_dropped(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("forger", a, b) as says:
        assert await says() == "ready"
        with trio.fail_after(60):
            while a.network.counters["gossip_unsigned"] < 2:  # noqa: ASYNC110 (there is no event for it)
                await trio.sleep(0.05)
        assert not a.senders_of("forged")
        assert not a.senders_of("tampered")
        await served(a, b, "x")


@pytest.mark.long
async def test_peer_that_does_not_read_loses_only_its_own_messages(tmp_path: Path) -> None:
    async with a_pair(tmp_path) as (a, b), hostile("deaf", a, b) as says:
        deaf = (await says()).split()[1]
        await a.until(lambda: deaf in a.met())
        for _ in range(bounds.OUTBOX + 50):
            a.network.send(deaf, beat("x" * 10_000))
        assert a.network.counters["unsent"] >= 50
        await served(a, b, "during")
        await a.counts("direct_hung")
        await served(a, b, "after")


async def test_crash_inside_libp2p_restarts_the_network_and_not_the_node(
    tmp_path: Path,
) -> None:
    async def fault() -> None:
        raise ZeroDivisionError

    async with a_pair(tmp_path) as (a, b):
        a.network._session._host.network.manager.run_task(fault)
        await a.counts("restarts")
        a.inputs.clear()
        await a.until(lambda: b.peer in a.met())
        await served(a, b, "again")
