"""Tests of the parts of the transport that need no network: admission of connections, rate limits,
the address book, and queues."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from runtime.common.requests.rates import Rates
from runtime.node.network import bounds
from runtime.node.network.addresses import (
    CannotListen,
    PeerAddress,
    advertised,
    advertised_host,
    check_listen,
    dialable,
    parse,
)
from runtime.node.network.admission import Pending, Rejected, Slots
from runtime.node.network.book import AddressBook
from runtime.node.network.duplicates import SeenBroadcasts, new_series
from runtime.node.network.framing import HEAD, Frames, FrameTooLong, framed
from runtime.node.network.inbox import Bans
from runtime.node.network.outbox import Outbox
from tests.node.network.transport_world import beat

ME = "12D3KooW" + "m" * 44
PEER = "12D3KooW" + "p" * 44
OTHER = "12D3KooW" + "q" * 44


def test_each_peer_has_its_own_token_bucket_with_burst_and_rate() -> None:
    rates = Rates[str](10.0, 5.0, bounds.PEERS)
    assert [rates.take("a", 0.0) for _ in range(6)] == [True] * 5 + [False]
    assert rates.take("b", 0.0)
    assert rates.take("a", 0.1)
    assert not rates.take("a", 0.1)
    assert [rates.owed("c", 0.0) for _ in range(7)] == [
        0,
        0,
        0,
        0,
        0,
        pytest.approx(0.1),
        pytest.approx(0.2),
    ]
    for number in range(bounds.PEERS):
        rates.take(f"peer {number}", 1.0)
    assert len(rates._buckets) == bounds.PEERS


def test_ban_is_kept_however_many_other_peers_are_rejected() -> None:
    bans = Bans()
    for _ in range(bounds.FLOOD + 1):
        bans.refused("flooder", 0)
    for n in range(2 * bounds.PEERS):
        bans.refused(f"other {n}", 1)
    assert bans.banned("flooder", 2)


def test_a_flood_is_banned_for_longer_each_time_and_a_slow_excess_is_not() -> None:
    bans = Bans()
    assert not any(
        bans.refused("slow", number * bounds.BAN / bounds.FLOOD * 1.1)
        for number in range(3 * bounds.FLOOD)
    )
    now = 0.0
    for term in (bounds.BAN, 2 * bounds.BAN):
        assert [bans.refused("a", now) for _ in range(bounds.FLOOD + 1)] == [
            False
        ] * bounds.FLOOD + [True]
        assert bans.banned("a", now + term - 0.1)
        assert not bans.banned("b", now)
        now += term
        assert not bans.banned("a", now)


def test_oldest_pending_connection_of_the_busiest_address_is_evicted() -> None:
    pending, gone = Pending(), list[str]()

    def hold(address: str, name: str) -> object:
        held = pending.track(address, lambda: gone.append(name))
        held.__enter__()
        return held

    kept = [hold("friend", "friend")]
    kept += [hold("crowd", f"crowd {number}") for number in range(bounds.PENDING + 1)]
    assert gone == ["crowd 0", "crowd 1"]
    assert len(pending) == bounds.PENDING
    with pending.track("new", lambda: gone.append("new")):
        assert gone[2:] == ["crowd 2"]
    assert len(pending) == bounds.PENDING - 1
    kept.clear()


class Admitting:
    def __init__(self, most: int, *known: str) -> None:
        self.slots = Slots(most, lambda: known)
        self.closed: list[str] = []

    def enter(self, handle: str, peer: str) -> None:
        self.slots.enter(handle, peer, lambda: self.closed.append(handle))


def test_peer_over_its_connection_limit_loses_its_oldest_connection() -> None:
    node = Admitting(50, "a")
    for number in range(250):
        node.enter(f"a{number}", "a")
    assert len(node.slots) == bounds.CONNECTIONS_PER_PEER
    assert node.closed == [f"a{number}" for number in range(250 - bounds.CONNECTIONS_PER_PEER)]


def test_connection_slots_are_reserved_for_known_peers_and_each_keeps_one() -> None:
    node = Admitting(8, *"abcdefghi")
    node.enter("s1", "outsider 1")
    node.enter("s2", "outsider 2")
    with pytest.raises(Rejected, match="unknown"):
        node.enter("s3", "outsider 3")
    for peer in "abcdef":
        node.enter(peer, peer)
    node.enter("g", "g")
    node.enter("h", "h")
    assert node.closed == ["s1", "s2"]
    with pytest.raises(Rejected, match="max_connections"):
        node.enter("i", "i")
    node.slots.leave("a")
    node.enter("h2", "h")
    node.enter("i", "i")
    assert node.closed[2:] == ["h"]
    with pytest.raises(Rejected):
        node.enter("s4", "outsider 4")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "/ip4/192.0.2.7/udp/4001",
        "/ip4/192.0.2.7/tcp/70000",
        "/ip4/192.0.2/tcp/1",
        "/ip6/192.0.2.7/tcp/1",
        "/ip4/192.0.2.7/tcp/1/ws",
        "/unix/tmp",
        "/dns/" + "x" * 300 + "/tcp/1",
        "/ip4/192.0.2.7/tcp/1\n",
    ],
)
def test_address_that_is_not_tcp_is_ignored(text: str) -> None:
    assert parse(text) is None
    assert dialable([text], PEER) == ()


def test_address_book_accepts_only_a_bounded_number_of_a_peers_own_addresses(
    tmp_path: Path,
) -> None:
    book = AddressBook(
        tmp_path / "peers.json",
        ME,
        [f"/ip4/192.0.2.1/tcp/4001/p2p/{OTHER}", f"/ip4/192.0.2.9/tcp/1/p2p/{ME}"],
    )
    assert book.peers() == (OTHER,)
    assert not book.learn(
        PEER, [f"/ip4/192.0.2.7/tcp/4001/p2p/{OTHER}", "/ip4/0.0.0.0/tcp/1", "/ip4/192.0.2.7/tcp/0"]
    )
    assert not book.learn(ME, ["/ip4/192.0.2.7/tcp/1"])
    assert book.learn(PEER, [f"/ip4/192.0.2.7/tcp/{port}/p2p/{PEER}" for port in range(1, 100)])
    assert len(book.addresses(PEER)) == bounds.ADDRESSES_PER_PEER
    assert book.learn(OTHER, ["/ip4/192.0.2.8/tcp/5"])
    assert book.addresses(OTHER) == ("/ip4/192.0.2.8/tcp/5", "/ip4/192.0.2.1/tcp/4001")
    for number in range(2 * bounds.PEERS):
        book.learn(f"peer {number}", ["/ip4/192.0.2.7/tcp/1"])
    assert len(book.peers()) == bounds.PEERS


def test_R12_address_book_survives_a_restart_and_a_damaged_one_is_ignored(
    tmp_path: Path,
) -> None:
    path = tmp_path / "peers.json"
    book = AddressBook(path, ME)
    book.learn(PEER, ["/dns4/db1.example.org/tcp/4001"])
    book.save()
    assert AddressBook(path, ME).addresses(PEER) == ("/dns4/db1.example.org/tcp/4001",)
    for damaged in (
        b"{",
        b"[]",
        b"\xff",
        json.dumps({PEER: 3, OTHER: [5, "/ip4/1/tcp/1"]}).encode(),
    ):
        path.write_bytes(damaged)
        assert AddressBook(path, ME).peers() == ()


def test_R10_free_ports_are_chosen_taken_ones_are_reported_and_wildcards_are_not_advertised() -> (
    None
):
    import socket

    (chosen,) = check_listen(["/ip4/127.0.0.1/tcp/0"])
    assert chosen.port
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        with pytest.raises(CannotListen, match=r"node\.listen_addresses"):
            check_listen([f"/ip4/127.0.0.1/tcp/{taken.getsockname()[1]}"])
    with pytest.raises(CannotListen, match=r"node\.listen_addresses"):
        check_listen(["/ip4/192.0.2.7/tcp/4001"])
    listen = (PeerAddress("ip4", "0.0.0.0", 4001), PeerAddress("ip4", "127.0.0.1", 4002))
    assert advertised(listen, "db1.example.org", PEER) == (
        f"/dns/db1.example.org/tcp/4001/p2p/{PEER}",
        f"/dns/db1.example.org/tcp/4002/p2p/{PEER}",
    )
    assert advertised_host(listen, "192.0.2.7") == "192.0.2.7"
    assert advertised_host(listen[1:], "") == "127.0.0.1"
    chosen_host = advertised_host(listen, "")
    assert chosen_host != "0.0.0.0"
    assert advertised(listen, "", PEER)[0] == f"/ip4/{chosen_host}/tcp/4001/p2p/{PEER}"


async def test_outbox_drops_and_counts_its_oldest_and_expired_messages() -> None:
    outbox = Outbox(3, 60.0)
    now = trio.current_time()
    outbox.put(beat("stale"), now - 61)
    for number in range(3):
        outbox.put(beat(f"{number}"), now)
    assert outbox.dropped == 1
    assert await outbox.get() == beat("0")
    outbox.put(beat("old"), now - 61)
    assert await outbox.get() == beat("1")
    assert await outbox.get() == beat("2")
    assert outbox.ready(now) is None
    assert (outbox.dropped, len(outbox)) == (2, 0)


class Trickle:
    """A stream that gives one byte at a time."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    async def read(self, n: int | None = None) -> bytes:
        byte, self.data = self.data[:1], self.data[1:]
        return byte

    async def write(self, data: bytes) -> None:
        raise AssertionError


async def test_frames_are_reassembled_from_fragments_and_oversized_ones_are_rejected() -> None:
    frames = Frames(Trickle(framed(b"x" * 500) + framed(b"") + HEAD.pack(501) + b"y"), 500)
    assert await frames.next() == b"x" * 500
    assert await frames.next() == b""
    with pytest.raises(FrameTooLong, match="501"):
        await frames.next()
    with pytest.raises(EOFError):
        await Frames(Trickle(framed(b"cut")[:-1]), 500).next()


@pytest.mark.slow
@given(st.lists(st.integers(1, 3 * bounds.REORDERED) | st.integers(1, 20)))
def test_broadcast_is_accepted_once_and_only_within_the_reordering_window(
    counts: list[int],
) -> None:
    repeats, series, had = SeenBroadcasts(), new_series(), {0}
    for count in counts:
        late = max(had) - count >= bounds.REORDERED
        assert repeats.has(b"a", series + count) == (count in had or late)
        assert not repeats.has(b"b", series + count)
        repeats.add(b"a", series + count)
        had.add(count)


def test_each_restart_of_a_broadcaster_begins_a_new_series_and_the_oldest_are_forgotten() -> None:
    repeats = SeenBroadcasts()
    firsts = [(series << 32) + 1 for series in range(bounds.SERIES + 1, 0, -1)]
    for number in firsts:
        assert not repeats.has(b"a", number)
        repeats.add(b"a", number)
    assert [number for number in firsts if not repeats.has(b"a", number)] == firsts[:1]
    for author in range(bounds.PEERS):
        assert repeats.has(b"a", firsts[-1])
        repeats.add(author.to_bytes(4), 1)
    assert not repeats.has(b"a", firsts[-1])
