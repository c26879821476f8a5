"""Links between workers and gateways: both real ends, on a socket pair."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Coroutine
from typing import Any

import pytest
import uvloop
from msgspec.structs import replace

from protocol.workers import Hop
from runtime.common.requests.calls import Call, Caller
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql.messages import Outcome, Request, Result, Statement, Step
from runtime.common.sql.work import Export, Work
from runtime.gateway.database.upstream.connection import Broken, NotSent
from runtime.gateway.routing import link as link_module
from runtime.gateway.routing.forwarding import Forwarding
from runtime.gateway.routing.link import PIECE, Abandoned, Answer, IncomingLink, Link


def play(story: Coroutine[Any, Any, None]) -> None:
    uvloop.run(asyncio.wait_for(story, 30))


def call(app: str = "shop", seconds: float = 60) -> Call:
    return Call(Caller(app), "0" * 16, "", b"", seconds, time.monotonic() + seconds)


def request(sql: str) -> Request:
    return Request([Statement(sql, "select")], database="users")


async def echo(_call: Call, work: Work) -> Outcome:
    """Answers with the text, or with so many bytes if that is a number. ``wait`` has no answer."""
    assert isinstance(work, Request)
    sql = work.statements[0].sql
    if sql == "wait":
        await asyncio.Event().wait()
    return Outcome([Result(b"", bytes(int(sql)) if sql.isdigit() else sql.encode())])


def sending_end(ours: socket.socket) -> Link:
    async def connect(link: Link) -> None:
        await asyncio.get_running_loop().create_unix_connection(lambda: link, sock=ours)

    return Link("the peer", connect, 30, pings=True)


async def connected(answer: Answer = echo) -> tuple[Link, IncomingLink]:
    ours, theirs = socket.socketpair()
    incoming = IncomingLink(answer, set())
    await asyncio.get_running_loop().connect_accepted_socket(lambda: incoming, theirs)
    return sending_end(ours), incoming


async def closed(link: Link, incoming: IncomingLink) -> None:
    incoming.transport.abort()
    while link.usable:  # noqa: ASYNC110 (it has no event)
        await asyncio.sleep(0.001)


def test_each_call_gets_its_own_result_while_an_earlier_one_waits() -> None:
    async def story() -> None:
        link, incoming = await connected()
        waiting = link.submit(call(), request("wait"))
        texts = [f"text {n}" * (1 + n % 3 * PIECE // 4) for n in range(50)]
        outcomes = await asyncio.gather(*(link.submit(call(), request(text)) for text in texts))
        assert [outcome.results[0].rows.decode() for outcome in outcomes] == texts
        await closed(link, incoming)
        assert isinstance(waiting.exception(), Broken)

    play(story())


@pytest.mark.parametrize("extendable", [True, False])
def test_R37_progress_at_the_receiver_moves_only_an_extendable_deadline(extendable: bool) -> None:
    async def progress(received: Call, work: Work) -> Outcome:
        received.report_progress(time.monotonic())
        return await echo(received, work)

    async def story() -> None:
        link, incoming = await connected(progress)
        sent = replace(call(seconds=60), timeout_s=120, extendable=extendable)
        await link.submit(sent, request("text"))
        await closed(link, incoming)
        assert (sent.deadline > sent.base_deadline) == extendable

    play(story())


@pytest.mark.parametrize("large", ["x" * (16 << 20), str(16 << 20)], ids=["call", "result"])
def test_small_calls_overtake_a_large_message(large: str) -> None:
    async def story() -> None:
        link, incoming = await connected()
        slow = link.submit(call(), request(large))
        for _ in range(5):
            await link.submit(call("other"), request("small"))
        assert not slow.done()
        assert len((await slow).results[0].rows) == 16 << 20
        await closed(link, incoming)

    play(story())


def test_unsent_results_are_bounded_for_each_application(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(link_module, "UNSENT_BYTES", 4 << 20)

    async def story() -> None:
        link, incoming = await connected()
        apps = ["shop", "shop", "shop", "other"]
        answers = [link.submit(call(app), request(str(3 << 20))) for app in apps]
        results = await asyncio.gather(*answers, return_exceptions=True)
        assert [type(result) for result in results] == [Outcome, Outcome, ApiError, Outcome]
        await closed(link, incoming)

    play(story())


def test_no_call_is_sent_before_the_greeting() -> None:
    """A write can therefore go to another gateway if this one rejects the link or is about to
    exit."""

    async def story() -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            answer = sending_end(ours).submit(call(), request("write"))
            await asyncio.sleep(0.05)
            with pytest.raises(BlockingIOError):
                theirs.recv(1, socket.MSG_DONTWAIT)
        with pytest.raises(NotSent):
            await answer

    play(story())


def test_departing_receiver_answers_the_calls_already_in_flight() -> None:
    async def story() -> None:
        link, incoming = await connected()
        await link.submit(call(), request("first"))
        incoming.leave()
        assert link.usable, "it does not know yet"
        assert (await link.submit(call(), request("last"))).results[0].rows == b"last"
        assert not link.usable
        await incoming.closed

    play(story())


def test_link_fails_on_an_unanswered_ping_but_not_on_a_long_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, seconds in (("SWEEP_S", 0.002), ("PING_S", 0.004), ("STALL_S", 0.02)):
        monkeypatch.setattr(link_module, name, seconds)

    async def story() -> None:
        link, incoming = await connected()
        waiting = link.submit(call(), request("wait"))
        await asyncio.sleep(0.2)
        assert not waiting.done(), "a long statement is no stall"
        incoming.transport.pause_reading()
        with pytest.raises(Broken, match="a ping timed out"):
            await waiting
        await closed(link, incoming)

    play(story())


def test_late_or_abandoned_call_does_not_break_the_link_for_others() -> None:
    async def story() -> None:
        link, incoming = await connected()
        kept = link.submit(call(), request("wait"), "another incarnation")
        abandoned = link.submit(call(), request("wait"), "incarnation")
        with pytest.raises(TimeoutError):
            await link.submit(call(seconds=-5), request("wait"))
        link.abandon("incarnation")
        assert isinstance(abandoned.exception(), Abandoned)
        await link.submit(call(), request("next"))
        assert kept.cancel()
        await closed(link, incoming)

    play(story())


def test_session_that_an_abandoned_call_has_begun_is_closed() -> None:
    """A BEGIN can reach the new leader just before its gateway learns of the election."""

    async def story() -> None:
        later_steps = asyncio.Queue[Step]()

        async def begin_session(_call: Call, work: Work) -> Outcome:
            assert isinstance(work, Request)
            assert work.step is not None
            if work.resumes:
                later_steps.put_nowait(work.step)
                return Outcome()
            link.abandon("incarnation")
            return Outcome(session="token")

        link, incoming = await connected(begin_session)
        begin = replace(request("BEGIN IMMEDIATE"), step=Step(number=1))
        with pytest.raises(Abandoned):
            await link.submit(call(), begin, "incarnation")
        assert await later_steps.get() == Step("token", 2, close=True)
        await closed(link, incoming)

    play(story())


@pytest.mark.parametrize("writes", [True, False])
def test_abandoned_call_may_have_committed_if_it_writes(writes: bool) -> None:
    async def story() -> None:
        forwarding = Forwarding(None, time.monotonic)

        async def lose_leadership(call: Call, work: Work) -> Outcome:
            forwarding.abandon("incarnation")
            return await echo(call, work)

        link, incoming = await connected(lose_leadership)
        hop = Hop("leader", "leader:8443", b"")
        forwarding._links[hop] = link
        sent = replace(call(), writes=writes)
        with pytest.raises(Retry) as retry:
            await forwarding.send([hop], sent, request("wait"), "incarnation")
        await closed(link, incoming)
        assert sent.failure(retry.value.problem).may_have_committed == writes

    play(story())


def test_a_file_is_sent_no_faster_than_it_is_read_and_stops_with_its_reader() -> None:
    sent: list[int] = []

    async def story() -> None:
        stopped = asyncio.Event()

        async def endless(export: Call, _work: Work) -> None:
            try:
                while True:
                    sent.append(len(sent))
                    await export.sink(bytes(2 * PIECE))
            finally:
                stopped.set()

        async def three_chunks(chunk: bytes) -> None:
            assert len(chunk) == 2 * PIECE
            await asyncio.sleep(0.02)
            if len(sent) >= 3:
                raise ConnectionError

        link, incoming = await connected(endless)
        with pytest.raises(ConnectionError):
            await link.submit(replace(call(), sink=three_chunks), Export("users"))
        await stopped.wait()
        assert len(sent) == 3
        await closed(link, incoming)

    play(story())


def test_interrupted_file_transfer_is_not_retried_on_another_member() -> None:
    """:class:`Broken` would cause a retry, and the client would receive the beginning of the file
    twice."""

    async def story() -> None:
        async def breaks_off(export: Call, _work: Work) -> None:
            await export.sink(b"the beginning")
            incoming.transport.abort()
            await export.sink(b"the rest")

        link, incoming = await connected(breaks_off)
        with pytest.raises(ApiError, match="closed the connection"):
            await link.submit(replace(call(), sink=lambda _: asyncio.sleep(0)), Export("users"))

    play(story())
