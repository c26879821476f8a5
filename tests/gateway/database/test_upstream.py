"""The client to rqlited: slots, deadlines, and notification when the server is done. A tiny server responds on command."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from runtime.common.channel.frames import RaftPort
from runtime.common.sql.messages import STAGE_BYTES
from runtime.gateway.database.upstream.client import Upstream
from runtime.gateway.database.upstream.connection import Broken, HttpConnection, NotSent, RaftTarget
from runtime.gateway.database.upstream.pool import Pool

ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nsaid"


class Server:
    """Keeps every request until :meth:`answer`."""

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.connections = 0
        self.response = ANSWER
        self._go_on = asyncio.Event()

    def answer(self) -> None:
        self._go_on.set()

    def deadline_after_arrival(self) -> float:
        """Return a deadline that passes soon after the first request has arrived. The event loop's
        clock stands still until then."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        loop.time = lambda: time.monotonic() if self.asked.is_set() else now
        return now + 0.05

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            while await reader.readuntil(b"body"):
                self.asked.set()
                await self._go_on.wait()
                writer.write(self.response)
        except asyncio.IncompleteReadError, ConnectionError:
            pass  # the client has ended it
        finally:
            writer.close()


def against(
    story: Callable[[Server, Upstream, str], Awaitable[None]], connections: int = 1
) -> None:
    async def run() -> None:
        server = Server()
        async with (
            asyncio.timeout(5),
            await asyncio.start_server(server, "127.0.0.1", 0, limit=2 * STAGE_BYTES) as listening,
        ):
            host, port = listening.sockets[0].getsockname()
            url = f"http://{host}:{port}"
            upstream = Upstream(connections)
            await story(server, upstream, url)
            server.answer()
            upstream.retire(url)

    asyncio.run(run())


def test_R37_read_that_times_out_closes_its_connection_and_frees_its_slot() -> None:
    async def story(server: Server, upstream: Upstream, url: str) -> None:
        soon = server.deadline_after_arrival()
        with pytest.raises(TimeoutError):
            await upstream.send(url, "/", b"body", 99, until=soon)
        server.answer()
        assert (await upstream.send(url, "/", b"body", 99)).body == b"said"
        assert server.connections == 2

    against(story)


@pytest.mark.parametrize("given_up", ["late", "cancelled"])
def test_P30_abandoned_write_continues_and_reports_when_it_is_done(
    given_up: str,
) -> None:
    async def story(server: Server, upstream: Upstream, url: str) -> None:
        loop = asyncio.get_running_loop()
        done = asyncio.Event()
        until = server.deadline_after_arrival() if given_up == "late" else None
        write = loop.create_task(upstream.send(url, "/", b"body", 99, until=until, done=done.set))
        await server.asked.wait()
        if given_up == "cancelled":
            write.cancel()
        with pytest.raises((TimeoutError, asyncio.CancelledError)):
            await write
        assert not done.is_set(), "rqlited has it still"
        server.answer()
        await done.wait()
        assert (await upstream.send(url, "/", b"body", 99)).body == b"said"
        assert server.connections == 1, "its connection is of use again"

    against(story)


def test_R37_request_that_times_out_waiting_for_a_slot_has_sent_nothing() -> None:
    async def story(server: Server, upstream: Upstream, url: str) -> None:
        loop = asyncio.get_running_loop()
        first = loop.create_task(upstream.send(url, "/", b"body", 99))
        await server.asked.wait()
        done = asyncio.Event()
        with pytest.raises(NotSent):
            await upstream.send(url, "/", b"body", 99, until=loop.time() + 0.05, done=done.set)
        assert done.is_set()
        server.answer()
        assert (await first).status == 200

    against(story)


def raft_target(url: str, *, remote: bool) -> RaftTarget:
    address = url.removeprefix("http://")
    if remote:
        return RaftTarget(RaftPort(1), address)
    return RaftTarget(RaftPort(int(address.rpartition(":")[2])))


def test_P30_a_late_batch_is_not_done_before_the_local_rqlited_has_responded() -> None:
    async def story(server: Server, upstream: Upstream, url: str) -> None:
        server.response = (4).to_bytes(8, "little") + b"said"
        target, done = raft_target(url, remote=False), asyncio.Event()
        soon = asyncio.get_running_loop().time() + 0.5
        with pytest.raises(TimeoutError):
            await upstream.send(url, target, b"body", 99, until=soon, done=done.set)
        await asyncio.sleep(0.05)
        assert not done.is_set()
        assert upstream.unanswered(0) == {url}, "the stall detector sees it"
        server.answer()
        await done.wait()
        assert (await upstream.send(url, target, b"body", 99)).body == b"said"
        assert server.connections == 1

    against(story)


def test_stages_of_a_large_transaction_share_one_connection() -> None:
    async def story(server: Server, upstream: Upstream, url: str) -> None:
        server.response = (4).to_bytes(8, "little") + b"said"
        server.answer()
        stage = bytes(STAGE_BYTES) + b"body"
        for _ in range(2):
            await upstream.send(url, raft_target(url, remote=False), stage, 99)
        assert server.connections == 1

    against(story)


@pytest.mark.parametrize("end", ["deadline", "election"])
def test_batch_to_an_unreachable_leader_ends_when_its_caller_stops_waiting(end: str) -> None:
    """Otherwise its permit would keep the local replica awake for ever."""

    async def story(server: Server, upstream: Upstream, url: str) -> None:
        loop, done = asyncio.get_running_loop(), asyncio.Event()
        target = raft_target(url, remote=True)
        until = loop.time() + 0.5 if end == "deadline" else None
        write = loop.create_task(upstream.send(url, target, b"body", 99, until, done.set))
        await server.asked.wait()
        if end == "election":
            upstream.leader_changed(url)
        with pytest.raises(TimeoutError if end == "deadline" else Broken):
            await write
        await done.wait()

    against(story)


class Silent(asyncio.Transport):
    """A transport that discards whatever is written to it."""

    def write(self, data: Any) -> None: ...

    def is_closing(self) -> bool:
        return False


def test_served_by_is_parsed_from_the_headers_and_not_from_the_body() -> None:
    async def served_by() -> bytes:
        connection = HttpConnection()
        connection.connection_made(Silent())
        answer = connection.send(b"GET / HTTP/1.1\r\n\r\n", 99)
        body = b"\r\nX-Rqlite-Served-By: the body\r\n"
        for piece in (
            b"HTTP/1.1 200 OK\r\nX-Rqlite-Ser",
            b"ved-By: the leader\r\nContent-Length: %d\r\n\r\n" % len(body),
            body,
        ):
            connection.data_received(piece)
        return (await answer).served_by

    assert asyncio.run(served_by()) == b"the leader"


def test_a_connection_that_breaks_reports_that_it_is_done_once() -> None:
    async def story(_server: Server, upstream: Upstream, _url: str) -> None:
        calls: list[str] = []

        async def breaks(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.transport.abort()

        async with await asyncio.start_server(breaks, "127.0.0.1", 0) as listening:
            port = listening.sockets[0].getsockname()[1]
            with pytest.raises((Broken, NotSent)):
                await upstream.send(
                    f"http://127.0.0.1:{port}",
                    "/",
                    b"no",
                    99,
                    done=lambda: calls.append("done"),
                )
        assert calls == ["done"]

    against(story)


def test_slots_are_granted_in_order_and_cancellation_loses_none() -> None:
    async def story() -> None:
        pool = Pool("http://x:1", "x", 1, b"", 1)
        await pool.acquire()
        waiting = [asyncio.create_task(pool.acquire()) for _ in range(4)]
        await asyncio.sleep(0)
        waiting[0].cancel()  # before it has a slot
        await asyncio.sleep(0)
        pool.leave()
        waiting[1].cancel()  # it has got a slot, and has not resumed yet
        await asyncio.wait(waiting[:3])
        assert [task.cancelled() for task in waiting[:3]] == [True, True, False]
        assert not waiting[3].done()
        late = asyncio.create_task(pool.acquire())
        pool.leave()
        await waiting[3]
        assert not late.done()
        pool.leave()
        await late
        pool.leave()
        await asyncio.wait_for(pool.acquire(), 1)

    async def in_time() -> None:
        async with asyncio.timeout(5):
            await story()

    asyncio.run(in_time())
