"""Nothing remains of a stream, however it has ended, and the two peers go on communicating."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from libp2p.network.stream.exceptions import StreamReset

from runtime.node.network import bounds, gossip, rpc
from tests.node.network.transport_world import Station, beat, stations

pytestmark = pytest.mark.slow

TIMEOUT = 20.0
AT_REST = {
    "slots": 1,
    "inbound permits": 2,
    "outbound permits": [2],
    "streams": [4],
    "muxed streams": [4],
    "buffers": [4],
    "events": [4],
}
"""A node has one connection to its peer, with a direct and a gossip stream in each direction."""


def host_of(station: Station) -> Any:
    return station.network._session._host


def gossip_of(station: Station) -> Any:
    return host_of(station).libp2p.multiselect.handlers[gossip.PROTOCOL].__self__


def resources(station: Station) -> dict[str, Any]:
    """Count what a station holds. A list has one entry for each connection."""
    host = host_of(station)
    muxers = [connection.muxed_conn for connection in host._all()]
    return {
        "slots": len(host._slots) + len(host._pending),
        "inbound permits": host._streams.total(),
        "outbound permits": [
            muxer.stream_backlog_limit - muxer.stream_backlog_semaphore.value for muxer in muxers
        ],
        "streams": [len(connection.streams) for connection in host._all()],
        "muxed streams": [len(muxer.streams) for muxer in muxers],
        "buffers": [len(muxer.stream_buffers) for muxer in muxers],
        "events": [len(muxer.stream_events) for muxer in muxers],
    }


def tasks() -> Counter[str]:
    """Count the tasks of both stations, by their function."""
    counts = Counter[str]()
    remaining: list[Any] = [trio.lowlevel.current_root_task()]
    while remaining:
        task = remaining.pop()
        counts[task.coro.__qualname__] += 1
        for nursery in task.child_nurseries:
            remaining += nursery.child_tasks
    return counts


async def until_equal(observe: Callable[[], Any], expected: Any) -> None:
    with trio.move_on_after(TIMEOUT):
        while observe() != expected:  # noqa: ASYNC110 (there is no event for it)
            await trio.sleep(0.01)
    assert observe() == expected


async def deliver(sender: Station, receiver: Station, word: str, *, gossiped: bool) -> None:
    """Repeat a message until it arrives, as the engine does, because the transport may lose it."""
    with trio.move_on_after(TIMEOUT):
        while not receiver.senders_of(word):
            if gossiped:  # `Network.broadcast` would use the direct stream as well.
                sender.network._broadcasts.put(beat(word), trio.current_time())
            else:
                sender.network.send(receiver.peer, beat(word))
            await trio.sleep(0.02)
    assert receiver.senders_of(word), f"{word}: {dict(receiver.network.counters)}"


async def echo(_sender: str, payload: bytes) -> bytes:
    return payload


async def check_traffic_and_resources(a: Station, b: Station, when: str) -> None:
    for sender, receiver in ((a, b), (b, a)):
        await deliver(sender, receiver, f"direct {when}", gossiped=False)
        await deliver(sender, receiver, f"gossip {when}", gossiped=True)
        assert await sender.network.request(receiver.peer, "echo", b"x", TIMEOUT) == b"x"
    await until_equal(lambda: [resources(a), resources(b)], [AT_REST, AT_REST])


@asynccontextmanager
async def checked_pair(directory: Path) -> AsyncGenerator[tuple[Station, Station]]:
    """Yield two stations, of which the second dials. After the block, all kinds of traffic have to
    work in both directions, and neither station may hold more than before."""
    async with stations(directory, 2) as (a, b):
        a.network.serve("echo", echo)
        b.network.serve("echo", echo)
        await check_traffic_and_resources(a, b, "before")
        before = tasks()
        yield a, b
        await check_traffic_and_resources(a, b, "after")
        await until_equal(lambda: tasks() - before, Counter())
        assert [station.network.counters["streams_refused"] for station in (a, b)] == [0, 0]


@pytest.mark.parametrize("count", [1, 200])
@pytest.mark.long
async def test_one_sided_reconnections_leave_nothing_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    """Only one side gives the connection up, as after a short partition."""
    sockets: list[Any] = []
    monkeypatch.setattr(
        "runtime.node.network.host._enable_keepalive", lambda tcp: sockets.append(tcp.stream.socket)
    )
    monkeypatch.setattr(bounds, "DIAL_INTERVAL", 0.02)
    monkeypatch.setattr(bounds, "REOPEN", 0.02)

    def descriptors() -> list[int]:
        return [sock.fileno() for sock in sockets if sock.fileno() >= 0]

    async with checked_pair(tmp_path) as (a, b):
        for number in range(count):
            # While a socket has a second descriptor, closing it sends nothing.
            duplicates = [os.dup(descriptor) for descriptor in descriptors()]
            abandoned = host_of(a).connections(b.peer)[-1]
            await host_of(b).connections(a.peer)[-1].muxed_conn.cut()
            await deliver(b, a, f"reconnection {number}", gossiped=False)
            assert not abandoned.is_closed
            for duplicate in duplicates:
                os.close(duplicate)
        await until_equal(lambda: len(descriptors()), 2)


@pytest.mark.parametrize("ending", ["close", "reset"])
async def test_stream_is_freed_on_both_sides_although_its_ending_is_cancelled(
    tmp_path: Path, ending: str
) -> None:
    async with checked_pair(tmp_path) as (a, b):
        # The handler of this protocol has no timeout, and does not close its stream.
        stream = await host_of(b).open_stream(a.peer, gossip.PROTOCOL)
        async with stream.muxed_conn._write_lock, trio.open_nursery() as nursery:
            nursery.start_soon(getattr(stream, ending))
            nursery.cancel_scope.cancel()


async def test_stream_is_freed_when_a_write_finds_it_reset(tmp_path: Path) -> None:
    async with checked_pair(tmp_path) as (a, b):
        stream = await host_of(b).open_stream(a.peer, rpc.PROTOCOL)
        await stream.write(b"\xff" * 4)  # The peer resets a stream whose frame is this long.
        await until_equal(lambda: stream.muxed_stream.closed, True)
        with pytest.raises(StreamReset):
            await stream.write(b"x")


async def test_stream_is_freed_when_opening_it_times_out(tmp_path: Path) -> None:
    async def open_stream() -> None:
        with pytest.raises(trio.TooSlowError):
            await host_of(b).open_stream(a.peer, rpc.PROTOCOL)

    async with checked_pair(tmp_path) as (a, b):
        (connection,) = host_of(b).connections(a.peer)
        async with connection.muxed_conn._write_lock, trio.open_nursery() as nursery:
            nursery.start_soon(open_stream)
        await until_equal(lambda: connection.is_closed, True)


async def test_gossip_stream_is_opened_again_after_a_failed_negotiation(tmp_path: Path) -> None:
    async with checked_pair(tmp_path) as (a, b):
        rejected = trio.Event()

        async def reject_once(stream: Any) -> None:
            host_of(a).network.set_stream_handler(host_of(a)._serve)
            await stream.reset()
            rejected.set()

        host_of(a).network.set_stream_handler(reject_once)
        # libp2p does this after an oversized frame, for example.
        gossip_of(b)._handle_dead_peer(gossip_of(a).my_id)
        await until_equal(rejected.is_set, True)


async def test_gossipsub_keeps_no_broadcasts_to_compare_with_duplicates(tmp_path: Path) -> None:
    async with checked_pair(tmp_path) as (a, _):
        await until_equal(lambda: len(gossip_of(a).router.equivocation_detection), 0)
