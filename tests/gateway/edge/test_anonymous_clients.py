"""Clients that are not authenticated yet cannot exhaust the connections or the time of a worker."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import threading
import time
from pathlib import Path

import pytest
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from runtime.gateway.edge import listener
from runtime.gateway.edge.connection import HEADERS, PIECE_BYTES, PIECES
from tests.gateway.edge_world import Served, answer, authenticate, rest, serve
from tests.gateway.pair_world import certificate

pytestmark = pytest.mark.slow


async def app(scope: Scope, receive: Receive, send: Send) -> None:
    """The path is the size of the response."""
    await Request(scope, receive).body()
    await Response(bytes(int(scope["path"][1:])))(scope, receive, send)


async def keyed(scope: Scope, receive: Receive, send: Send) -> None:
    authenticate(scope, "one")
    await app(scope, receive, send)


def never_reading(served: Served, size: int) -> socket.socket:
    """A client whose last response does not fit into the buffers of the system."""
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    client.connect(served.address)
    client.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
    answer(client)
    (ours,) = served.listener.connections
    ours.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1024)
    client.sendall(b"GET /%d HTTP/1.1\r\nConnection: close\r\n\r\n" % size)
    return client


@pytest.mark.parametrize("size", [50_000, 5_000_000])
def test_client_that_does_not_read_its_response_is_closed_to_make_room(size: int) -> None:
    with (
        serve(keyed, client_timeout=600, limit=1) as served,
        never_reading(served, size),
        served.client() as other,
    ):
        other.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
        assert answer(other).startswith(b"HTTP/1.1 200")


@pytest.mark.timeout(60)
@pytest.mark.long
def test_closing_connection_ends_even_if_the_client_never_reads_its_last_bytes() -> None:
    with serve(app, client_timeout=1) as served, never_reading(served, 50_000):
        while served.listener.connections:
            time.sleep(0.1)


def chunked(size: int) -> bytes:
    chunks = b"%x\r\n%b\r\n" % (size, bytes(size)) * (2 * PIECES)
    return b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


@pytest.mark.parametrize(
    ("sent", "told"),
    [
        (chunked(1), b"too many small pieces"),
        (chunked(PIECE_BYTES), b"200 OK"),
        (b"a: b\r\n" * HEADERS + b"\r\n", b'"limit":"head"'),
    ],
    ids=["tiny chunks", "chunks", "headers"],
)
def test_request_with_too_many_headers_or_chunks_is_rejected(sent: bytes, told: bytes) -> None:
    with serve(app) as served, served.client() as client:
        with contextlib.suppress(ConnectionError):
            client.sendall(b"POST /0 HTTP/1.1\r\nConnection: close\r\n" + sent)
        assert told in rest(client)


def test_ordinary_request_overtakes_many_requests_that_are_costly_to_parse() -> None:
    """All bytes have arrived before the server reads any, and the ordinary request arrives last."""
    costly = b"POST /0 HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\na\r\n" * 4000
    parsed: list[int] = []

    async def noting(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] == "/1":
            crowd = served.listener.connections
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
            client.sendall(costly + b"0\r\n\r\n")
        ordinary.sendall(b"GET /1 HTTP/1.1\r\n\r\n")
        sent.set()
        for client in (ordinary, *crowd):
            assert answer(client).startswith(b"HTTP/1.1 200")
    assert parsed[0] < len(crowd) * 4000 / 4


@pytest.mark.parametrize("application", ["", "one"])
def test_client_that_always_has_a_request_in_flight_is_closed_to_make_room(
    application: str,
) -> None:
    async def slow(scope: Scope, receive: Receive, send: Send) -> None:
        authenticate(scope, application)
        await asyncio.sleep(0.1)
        await app(scope, receive, send)

    with serve(slow, limit=1) as served, served.client() as first, served.client() as second:
        first.sendall(1000 * b"GET /0 HTTP/1.1\r\n\r\n")
        second.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
        assert answer(second).startswith(b"HTTP/1.1 200")


def test_client_that_never_starts_its_tls_handshake_is_closed_to_make_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener, "HANDSHAKE_S", 600.0)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with serve(app, limit=1, tls=tls) as served, served.client() as silent, served.client():
        assert rest(silent) == b""


def test_unauthenticated_client_is_closed_in_mid_request_to_make_room() -> None:
    with serve(app, client_timeout=600, limit=1) as served, served.client() as first:
        first.sendall(b"POST /0 HTTP/1.1\r\nContent-Length: 9\r\n\r\n{")
        with served.client() as second:
            second.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
            assert answer(second).startswith(b"HTTP/1.1 200")


def test_chunked_body_of_a_rejected_request_is_discarded_in_large_pieces() -> None:
    async def refuse(scope: Scope, receive: Receive, send: Send) -> None:
        await Response(status_code=401)(scope, receive, send)

    with serve(refuse) as served, served.client() as client:
        client.sendall(b"POST / HTTP/1.1\r\n" + chunked(4 * PIECE_BYTES))
        assert answer(client).startswith(b"HTTP/1.1 401")


@pytest.mark.parametrize("secure", [False, True])
def test_slow_client_stays_counted_and_receives_all_of_its_last_response(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, secure: bool
) -> None:
    monkeypatch.setattr(listener, "TLS_CLOSE_S", 0.01)
    size = 32 << 20
    ours, theirs = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    ours.load_cert_chain(certificate(tmp_path, "a").file)
    theirs.check_hostname, theirs.verify_mode = False, ssl.CERT_NONE
    with (
        serve(app, tls=ours if secure else None) as served,
        served.client() as plain,
        theirs.wrap_socket(plain) if secure else plain as client,
    ):
        client.sendall(b"GET /%d HTTP/1.1\r\nConnection: close\r\n\r\n" % size)
        got = len(client.recv(1))
        (connection,) = served.listener.connections
        while connection.unread_bytes < size / 2:
            time.sleep(0.01)
        while got < size:
            more = client.recv(1 << 20)
            assert more, "it was cut off"
            got += len(more)
            time.sleep(0.001)


def test_no_connection_is_closed_at_the_limit_while_no_other_client_waits() -> None:
    with serve(app, limit=2) as served, served.client() as first:
        first.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
        answer(first)
        (connection,) = served.listener.connections
        while served.listener._opening:  # until then it is counted twice
            time.sleep(0.01)
        connection.created_at -= 2 * listener.GRACE_S
        with served.client() as second:
            for client in (second, first):
                client.sendall(b"GET /0 HTTP/1.1\r\n\r\n")
                assert answer(client).startswith(b"HTTP/1.1 200")
