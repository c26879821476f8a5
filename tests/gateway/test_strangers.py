"""What clients can do to a worker before anybody has asked for their key (F282, F283)."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import threading
import time

import pytest

from runtime.gateway.api.endpoint import Receive, Scope, Send, body_of_request, respond
from runtime.gateway.edge import listening
from runtime.gateway.edge.connection import HEADERS, PIECE_BYTES, PIECES
from tests.gateway.edge_world import Served, answer, rest, serve


async def app(scope: Scope, receive: Receive, send: Send) -> None:
    """The path is the size of the answer."""
    await body_of_request(receive, 1 << 30)
    await respond(send, 200, "text/plain", bytes(int(scope["path"][1:])), [])


def never_reading(served: Served, size: int) -> socket.socket:
    """A client whose last answer does not fit into the buffers of the system."""
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    client.connect(served.address)
    client.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
    answer(client)
    (ours,) = served.server.server_state.connections
    ours.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1024)
    client.sendall(b"GET /%d HTTP/1.1\r\nConnection: close\r\n\r\n" % size)
    return client


@pytest.mark.parametrize("size", [50_000, 5_000_000])
def test_F282_who_does_not_take_his_answer_makes_room(size: int) -> None:
    with (
        serve(app, patience=600, most=1) as served,
        never_reading(served, size),
        served.client() as other,
    ):
        other.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
        assert answer(other).startswith(b"HTTP/1.1 200")


@pytest.mark.timeout(60)
def test_F282_a_closed_connection_ends_although_its_last_bytes_are_never_taken() -> None:
    with serve(app, patience=1) as served, never_reading(served, 50_000):
        while served.server.server_state.connections:
            time.sleep(0.1)


def chunked(size: int) -> bytes:
    chunks = b"%x\r\n%b\r\n" % (size, bytes(size)) * (2 * PIECES)
    return b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


@pytest.mark.parametrize(
    ("sent", "told"),
    [
        (chunked(1), b"too many small pieces"),
        (chunked(PIECE_BYTES), b"200 OK"),
        (b"a: b\r\n" * HEADERS + b"\r\n", b"head-too-large"),
    ],
    ids=["tiny chunks", "chunks", "headers"],
)
def test_F283_a_request_has_only_so_many_parts(sent: bytes, told: bytes) -> None:
    with serve(app) as served, served.client() as client:
        with contextlib.suppress(ConnectionError):
            client.sendall(b"POST /0 HTTP/1.1\r\nConnection: close\r\n" + sent)
        assert told in rest(client)


def test_F287_an_ordinary_request_passes_a_crowd_of_costly_ones() -> None:
    """All bytes are there before the server looks at any, and the ordinary request is the last."""
    one = b"POST /0 HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\na\r\n" * 4000
    parsed: list[int] = []

    async def noting(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] == "/1":
            crowd = served.server.server_state.connections
            parsed.append(sum(connection._received for connection in crowd))
        await app(scope, receive, send)

    with serve(noting) as served, contextlib.ExitStack() as stack:
        *crowd, ordinary = [stack.enter_context(served.client()) for _ in range(200)]
        for client in (*crowd, ordinary):
            client.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
            answer(client)
        sent = threading.Event()
        served.call(sent.wait)
        for client in crowd:
            client.sendall(one + b"0\r\n\r\n")
        ordinary.sendall(b"GET /1 HTTP/1.1\r\n\r\n")
        sent.set()
        for client in (ordinary, *crowd):
            assert answer(client).startswith(b"HTTP/1.1 200")
    assert parsed[0] < len(crowd) * 4000 / 4


def test_F290_who_always_has_a_request_under_way_makes_room() -> None:
    async def slow(scope: Scope, receive: Receive, send: Send) -> None:
        await asyncio.sleep(0.1)
        await app(scope, receive, send)

    with serve(slow, most=1) as served, served.client() as first, served.client() as second:
        first.sendall(1000 * b"GET /0 HTTP/1.1\r\n\r\n")
        second.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
        assert answer(second).startswith(b"HTTP/1.1 200")


def test_F149_who_never_begins_his_handshake_makes_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listening, "HANDSHAKE_S", 600.0)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with serve(app, most=1, tls=tls) as served, served.client() as silent, served.client():
        assert rest(silent) == b""
