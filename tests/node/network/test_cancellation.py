"""Cancelling a write or a stream does not harm its connection, and a peer that stops reading is
still detected."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.peer.id import ID

from runtime.node.network import bounds, rpc
from runtime.node.network.host import _close
from runtime.node.network.muxer import Muxer
from tests.node.network.transport_world import beat, stations


@pytest.mark.slow
async def test_cancelled_streams_do_not_block_later_messages(tmp_path: Path) -> None:
    chance = random.Random(131)
    async with stations(tmp_path, 2) as (a, b):
        host = a.network._session._host
        for number in range(100):
            # Long enough to open a stream, mostly too short to agree on its protocol.
            with trio.move_on_after(chance.uniform(0, 0.003)):
                stream = await host.open_stream(b.peer, rpc.PROTOCOL)
                await stream.reset()
            a.network.send(b.peer, beat(f"after {number}"))
            await b.until(lambda number=number: b.senders_of(f"after {number}"))
        # The streams that were given up are gone on both sides, so no later one is refused.
        assert b.network.counters["streams_refused"] == 0


class Hung:
    """An encrypted connection whose peer takes no data. It ends as a socket does."""

    is_initiator = True

    def __init__(self) -> None:
        self.begun = 0
        self.closed = trio.Event()

    async def write(self, _data: bytes) -> None:
        self.begun += 1
        await self.closed.wait()

    async def close(self) -> None:
        self.closed.set()


@pytest.fixture
def hung() -> tuple[Hung, Any]:
    connection = Hung()
    return connection, Muxer(cast("Any", connection), ID(b"peer"))


async def _ends(call: Callable[[], Any], after: float) -> None:
    begun = trio.current_time()
    with suppress(ConnectionClosedError):
        await call()
    assert trio.current_time() - begun == pytest.approx(after)


async def test_connection_to_a_peer_that_does_not_read_is_closed_after_the_write_timeout(
    hung: tuple[Hung, Any], autojump_clock: trio.abc.Clock
) -> None:
    connection, muxed = hung
    async with trio.open_nursery() as nursery:
        for _ in range(3):  # the others wait for the first, and end with it
            nursery.start_soon(_ends, lambda: muxed._write_frame(b"x"), bounds.WRITE_TIMEOUT)
    assert connection.closed.is_set()
    await _ends(lambda: muxed._write_frame(b"x"), 0)
    assert connection.begun == 1


async def test_timeout_around_a_hung_write_raises_and_closes_the_connection(
    hung: tuple[Hung, Any], autojump_clock: trio.abc.Clock
) -> None:
    connection, muxed = hung
    with pytest.raises(trio.TooSlowError), trio.fail_after(bounds.WRITE_TIMEOUT):
        await muxed._write_frame(b"x")  # as a standing stream writes, so that it is counted
    assert connection.closed.is_set()


async def test_connection_is_closed_even_if_its_graceful_close_hangs(
    hung: tuple[Hung, Any], autojump_clock: trio.abc.Clock
) -> None:
    connection, muxed = hung
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_ends, lambda: muxed._write_frame(b"x"), bounds.GRACEFUL_CLOSE)
        await trio.testing.wait_all_tasks_blocked()
        with trio.move_on_after(bounds.GRACEFUL_CLOSE):  # the node ends
            await _close(muxed)
        assert connection.closed.is_set()
