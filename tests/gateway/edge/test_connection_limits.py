"""The gateway closes the connections of slow, flooding and malformed clients, and serves other
clients meanwhile."""

from __future__ import annotations

import asyncio
import errno
import json
import socket
import threading
import time
from contextlib import ExitStack
from typing import Any

import pytest

from runtime.gateway.edge import accepted, asgi
from runtime.gateway.edge import connection as connection_module
from runtime.gateway.edge import listener as listening_module
from runtime.gateway.edge.parse_budget import SLICE
from tests.gateway.edge_world import answer, authenticate, rest, serve

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.fixture(autouse=True)
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listening_module, "SWEEP_S", 0.05)


async def ok(_scope: Any, receive: Any, send: Any) -> None:
    """Reads its body and says how long it was."""
    size = 0
    while True:
        message = await receive()
        size += len(message.get("body", b""))
        if message["type"] == "http.disconnect":
            return
        if not message.get("more_body"):
            break
    body = str(size).encode()
    await send(
        {
            "type": "http.response.start",
            "status": 200,
            "headers": [(b"content-length", str(len(body)).encode())],
        }
    )
    await send({"type": "http.response.body", "body": body})


def problem(said: bytes, status: int, kind: str) -> None:
    """Assert that the response is this problem, is complete, and is the connection's last."""
    head, _, body = said.partition(b"\r\n\r\n")
    assert head.startswith(f"HTTP/1.1 {status} ".encode()), said
    for line in (
        b"content-type: application/problem+json",
        b"connection: close",
        b"x-content-type-options: nosniff",
    ):
        assert line in head, head
    document = json.loads(body)
    assert document["type"] == f"urn:torpor:problem:{kind}"
    assert f"x-request-id: {document['request_id']}".encode() in head


@pytest.mark.parametrize(
    "garbage",
    [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"hello\r\n\r\n", b"GET  / HTTP/9\r\n\r\n"],
)
def test_malformed_http_gets_a_problem_document(garbage: bytes) -> None:
    with serve(ok) as served, served.client() as client:
        client.sendall(garbage)
        problem(rest(client), 400, "bad-request")


@pytest.mark.parametrize(
    "begin", [b"GET / HTTP/1.1\r\nHost: x\r\nX-", GET + b"GET / HTTP/1.1\r\nX-"]
)
def test_incomplete_request_head_times_out(begin: bytes) -> None:
    """The test covers a new and a reused connection. On a reused one, the first byte of the next
    request stops the idle timer, so another timer has to take over."""
    with serve(ok, stopped_clock=True) as served, served.client() as client:
        client.sendall(begin)
        if begin.startswith(GET):
            answer(client)
        for _ in range(3):  # each pause is shorter than the timeout of 20 s
            client.sendall(b"y")
            served.elapse(7)
        problem(rest(client), 408, "request-timeout")


def test_connection_without_a_request_is_closed() -> None:
    with serve(ok, client_timeout=0.3) as served, served.client() as client:
        assert rest(client) == b""


def test_idle_keep_alive_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_module, "KEEP_ALIVE_S", 0.3)
    with serve(ok) as served, served.client() as client:
        client.sendall(GET)
        assert answer(client).endswith(b"\r\n\r\n0")
        assert rest(client) == b""


def test_pipelined_requests_are_answered_in_order() -> None:
    with serve(ok) as served, served.client() as client:
        posts = [
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (n, bytes(n))
            for n in (1, 2, 3)
        ]
        client.sendall(
            b"".join(posts[:2]) + posts[2].replace(b"Host: x", b"Host: x\r\nConnection: close")
        )
        answers = rest(client).split(b"HTTP/1.1 200 OK")[1:]
        assert [response[-1:] for response in answers] == [b"1", b"2", b"3"]


@pytest.mark.parametrize("size", [10, connection_module._BUFFER_BYTES + 1])
def test_request_is_cancelled_if_its_client_leaves_after_a_body_of_any_size(size: int) -> None:
    """The last byte of the larger body fills the buffer, which pauses the socket's reading."""
    has_body, is_cancelled = threading.Event(), threading.Event()

    async def work(scope: Any, _receive: Any, _send: Any) -> None:
        exchange = scope[asgi.EXCHANGE]
        while exchange.more_body:  # noqa: ASYNC110 (all of the body is to wait in the buffer)
            await asyncio.sleep(0.001)
        await exchange.read()
        has_body.set()
        while not exchange.ticket.cancelled:  # noqa: ASYNC110 (a ticket has no event)
            await asyncio.sleep(0.001)
        is_cancelled.set()

    with serve(work) as served:
        with served.client() as client:
            client.sendall(b"POST / HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % size + bytes(size))
            assert has_body.wait(20)
        assert is_cancelled.wait(20)


def test_request_body_times_out_only_below_the_minimum_rate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with serve(ok, stopped_clock=True) as served, served.client() as client:
        client.sendall(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\nabc")
        served.elapse(21)
        problem(rest(client), 408, "request-timeout")
    monkeypatch.setattr(connection_module, "RATE", 50)
    with serve(ok, stopped_clock=True) as served, served.client() as client:
        client.sendall(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2000\r\n\r\n")
        for _ in range(20):  # twice its timeout
            served.elapse(2)
            client.sendall(bytes(100))
        assert answer(client).endswith(b"\r\n\r\n2000")


def test_oversized_head_and_trailers_are_rejected() -> None:
    with serve(ok) as served:
        for begin in (
            b"GET / HTTP/1.1\r\nX: ",
            b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX: ",
        ):
            with served.client() as client:
                client.sendall(begin)
                for _ in range(20):
                    try:
                        client.sendall(b"y" * 8192)
                    except OSError:
                        break
                said = rest(client)
                if said:  # what we sent after its end may have taken the response away
                    problem(said, 431, "too-large")
        with served.client() as client:  # as large as allowed, piece by piece
            client.sendall(b"GET / HTTP/1.1\r\nX: ")
            for _ in range(7):
                client.sendall(b"y" * 8192)
            client.sendall(b"\r\n\r\n")
            assert answer(client).startswith(b"HTTP/1.1 200")


def test_connection_whose_response_is_never_read_is_closed() -> None:
    gone = threading.Event()

    async def much(_scope: Any, _receive: Any, send: Any) -> None:
        size = 64 << 20
        await send(
            {
                "type": "http.response.start",
                "status": 200,
                "headers": [(b"content-length", str(size).encode())],
            }
        )
        await send({"type": "http.response.body", "body": bytes(size)})

    class Watching(connection_module.Connection):
        def connection_lost(self, exc: Exception | None) -> None:
            super().connection_lost(exc)
            gone.set()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.gateway.edge_world.Connection", Watching)
        patch.setattr(accepted, "RATE", 1 << 30)
        with (
            serve(much, client_timeout=0.3, stopped_clock=True) as served,
            served.client() as client,
        ):
            client.sendall(GET)
            served.start_clock()
            assert gone.wait(20)


@pytest.mark.slow
def test_unread_responses_do_not_fill_the_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    size = 16 << 20
    monkeypatch.setattr(listening_module, "UNREAD_BYTES", 3 * size)

    async def much(scope: Any, _receive: Any, send: Any) -> None:
        authenticate(scope, scope["path"])
        headers = [(b"content-length", str(size).encode())]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": bytes(size)})

    with serve(much) as served, ExitStack() as stack:
        other, *clients = [stack.enter_context(served.client()) for _ in range(6)]
        for client in (other, *clients):
            client.sendall(b"GET /other HTTP/1.1\r\n\r\n" if client is other else GET)
            assert client.recv(1) == b"H"
        assert len(answer(other)) >= size, "it is of another application"
        assert len(rest(clients[0])) < size, "it waits for longest"
        assert len(answer(clients[-1])) >= size


def test_at_the_connection_limit_idle_connections_are_closed_and_busy_ones_are_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listening_module, "GRACE_S", 0.2)
    began, go = threading.Event(), threading.Event()

    async def until_go(scope: Any, receive: Any, send: Any) -> None:
        authenticate(scope, "one")
        if scope["path"] == "/wait":
            began.set()
            await asyncio.get_running_loop().run_in_executor(None, go.wait, 20)
        await ok(scope, receive, send)

    with serve(until_go, limit=2) as served, served.client() as busy, served.client() as idle:
        busy.sendall(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
        assert began.wait(20)
        began.clear()
        idle.sendall(GET)
        answer(idle)
        with served.client() as new_client:
            new_client.sendall(GET)
            assert answer(new_client).startswith(b"HTTP/1.1 200")
            assert rest(idle) == b"", "it was idle for longest"
            new_client.sendall(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n")
            assert began.wait(20)
            with served.client() as waits:
                waits.sendall(GET)
                waits.settimeout(0.5)
                with pytest.raises(TimeoutError):
                    waits.recv(1)
                go.set()
                answer(busy)
                waits.settimeout(20)
                assert answer(waits).startswith(b"HTTP/1.1 200"), (
                    "when one was answered, and was idle"
                )


@pytest.mark.parametrize(
    "half", [b"", b"GET / HTTP/1.1\r\nX-", b"POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\n{"]
)
def test_connections_with_incomplete_requests_do_not_lock_out_new_clients(half: bytes) -> None:
    async def refuse(_scope: Any, _receive: Any, send: Any) -> None:
        """Reject a request without waiting for its body, as the gateway does if there is no key."""
        headers = [(b"content-length", b"0")]
        await send({"type": "http.response.start", "status": 401, "headers": headers})
        await send({"type": "http.response.body", "body": b""})

    with (
        serve(refuse, limit=2, stopped_clock=True) as served,
        served.client() as one,
        served.client() as two,
    ):
        one.sendall(half)
        two.sendall(half)
        with served.client() as new_client:
            new_client.sendall(GET)
            served.elapse(2 * listening_module.GRACE_S)  # far below the time for a head
            assert answer(new_client).startswith(b"HTTP/1.1 401")


def test_worker_resumes_accepting_after_running_out_of_file_descriptors(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with serve(ok) as served:
        listening = served.listener
        really, left = listening._listener, [3]

        class Out:
            def fileno(self) -> int:
                return really.fileno()

            def accept(self) -> Any:
                left[0] -= 1
                if left[0] >= 0:
                    raise OSError(errno.EMFILE, "Too many open files")
                return really.accept()

        monkeypatch.setattr(listening, "_listener", Out())
        with served.client() as client:
            client.sendall(GET)
            assert answer(client).startswith(b"HTTP/1.1 200")
        assert left[0] < 0
    assert not caplog.records, "what the loop says of a callback that failed"


WRITE = b"POST /exec HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"
MALFORMED = b"GET / HTTP/9.9\r\n\r\n"


async def works(scope: Any, receive: Any, send: Any) -> None:
    """A write that takes its time: whatever is behind it has been read before it answers."""
    assert (await receive())["body"] == b"{}"
    await asyncio.sleep(0.3)
    done = scope["path"].encode()
    await send(
        {
            "type": "http.response.start",
            "status": 200,
            "headers": [(b"content-length", b"%d" % len(done))],
        }
    )
    await send({"type": "http.response.body", "body": done})


@pytest.mark.parametrize(
    "behind",
    [
        b"}",
        b"\0\1 rest",
        MALFORMED,
        b"GET / HTTP/1.1\r\nX: " + b"x" * 400_000,
        b"GET /%zz HTTP/1.1\r\nHost:\0\r\n\r\n",
    ],
    ids=["body too long", "garbage", "malformed request", "head too large", "control character"],
)
def test_malformed_bytes_after_a_write_do_not_replace_its_response(behind: bytes) -> None:
    with serve(works) as served, served.client() as client:
        client.sendall(WRITE + behind)
        head, _, body = rest(client).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ")
        assert b"connection: close" in head
        assert body == b"/exec", "and nothing behind it"


def test_complete_pipelined_requests_are_answered_and_an_incomplete_one_never_runs() -> None:
    second = WRITE.replace(b"exec", b"second")
    for wrong in (
        MALFORMED,
        WRITE.replace(b"exec", b"third")[:-1],
    ):  # the third lacks a byte of its body
        with (
            serve(works, client_timeout=0.1, stopped_clock=True) as served,
            served.client() as client,
        ):
            client.sendall(WRITE + second + wrong)
            served.start_clock()
            first, _, more = rest(client).partition(b"\r\n\r\n/exec")
            assert first.startswith(b"HTTP/1.1 200 ")
            assert b"connection: close" not in first
            assert more.startswith(b"HTTP/1.1 200 ")
            assert b"\r\n\r\n/second" in more
            assert b"/third" not in more


@pytest.mark.parametrize("behind", [b"GET / HT", WRITE[:-1]], ids=["head", "body"])
def test_timeout_of_a_pipelined_request_does_not_replace_the_response_to_the_write_before_it(
    behind: bytes,
) -> None:
    with serve(works, client_timeout=0.05, stopped_clock=True) as served, served.client() as client:
        client.sendall(WRITE + behind)
        served.start_clock()
        said = rest(client)
        assert said.startswith(b"HTTP/1.1 200 ")
        assert b"\r\n\r\n/exec" in said


def test_parse_error_during_a_streamed_response_is_sent_as_a_separate_response() -> None:
    async def streams(_scope: Any, receive: Any, send: Any) -> None:
        await receive()
        await send(
            {"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"5")]}
        )
        await send({"type": "http.response.body", "body": b"be", "more_body": True})
        begun.set()
        await read.wait()
        await send({"type": "http.response.body", "body": b"gun"})

    begun, read = threading.Event(), asyncio.Event()
    with serve(streams, stopped_clock=True) as served, served.client() as client:
        client.sendall(WRITE)
        assert begun.wait(20)
        client.sendall(MALFORMED)
        served.start_clock()
        served.call(read.set)
        head, _, more = rest(client).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ")
        assert more.startswith(b"begun")
        problem(more.removeprefix(b"begun"), 400, "bad-request")


UPGRADES = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
"""The headers that ``curl --http2`` sends with every request."""


@pytest.mark.parametrize("cut", [0, 30, len(UPGRADES), -40, -36, -1])
@pytest.mark.parametrize("chunked", [False, True])
def test_upgrade_request_keeps_its_body(cut: int, chunked: bool) -> None:
    """No byte of the body may be parsed as another request, however TCP splits it. That would allow
    request smuggling."""
    body = b"GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
    length = b"Transfer-Encoding: chunked" if chunked else b"Content-Length: %d" % len(body)
    sent = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body) if chunked else body
    request = b"POST / HTTP/1.1\r\nHost: x\r\n" + UPGRADES + length + b"\r\n\r\n" + sent
    with serve(ok) as served, served.client() as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall(request[:cut])
        time.sleep(0.02)
        client.sendall(
            request[cut:]
            + request.replace(b"Host: x\r\nC", b"Host: x\r\nConnection: close\r\nC", 1)
        )
        answers = rest(client).split(b"HTTP/1.1 ")[1:]
        assert [(response[:3], response.partition(b"\r\n\r\n")[2]) for response in answers] == [
            (b"200", b"%d" % len(body))
        ] * 2


def test_connect_requests_are_rejected() -> None:
    for target in (b"x:1", b"/"):
        with serve(ok) as served, served.client() as client:
            client.sendall(
                b"CONNECT " + target + b" HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\n\r\n"
            )
            problem(rest(client), 400, "bad-request")


def test_only_a_few_pipelined_requests_are_buffered() -> None:
    waiting: list[int] = []

    async def counting(scope: Any, receive: Any, send: Any) -> None:
        (connection,) = served.listener.connections
        waiting.append(len(connection._exchanges) - 1)
        await ok(scope, receive, send)

    with serve(counting) as served, served.client() as client:
        client.sendall(500 * GET + MALFORMED)
        answers = rest(client).split(b"HTTP/1.1 ")[1:]
    assert [response[:3] for response in answers[:500]] == [b"200"] * 500
    assert 0 < max(waiting) <= SLICE // len(GET) + 1
    assert b"connection: close" in answers[-1]
