"""Both transports work behind any proxy: one that chunks, closes or cuts a response. The proxy is a
real socket that sends the bytes of a script."""

from __future__ import annotations

import asyncio
import gc
import socket
import sqlite3
import struct
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from types import FrameType

import pytest
import trio

from tests.client.answers import problem, written
from torpor import AsyncClient, Client, MayHaveCommitted, Timeout, TooLarge, calls, dbapi
from torpor.awaiting_transport import AsyncTransport
from torpor.blocking_transport import Transport
from torpor.cli import transfers
from torpor.cli.errors import Failed as CommandFailed
from torpor.cli.remote import Gateways
from torpor.cli.target import Target
from torpor.policy import Answered, Failed, Send
from torpor.sockets import SILENT_S
from torpor.wire import address_of, client_headers

CLOSE, RESET = "close", "reset"
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
READ = calls.query("users", "SELECT 1", None, None)
HEADERS = client_headers("shop", "secret")

Script = list[bytes | str]
"""The parts of one response, which may end with :data:`CLOSE` or :data:`RESET`."""


def whole(body: bytes, status: bytes = OK) -> bytes:
    return b"%bContent-Length: %d\r\n\r\n%b" % (status, len(body), body)


class Proxy:
    """A server that follows one script for each request. It reads only the first 64 KiB of one."""

    def __init__(self) -> None:
        self.scripts: list[Script] = []
        self.requests: list[bytes] = []
        self.connections: list[socket.socket] = []
        self.responded = threading.Semaphore(0)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self._listener.close()
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                self.connections.append(self._listener.accept()[0])
                self._threads.append(
                    threading.Thread(target=self._serve, args=(self.connections[-1],))
                )
                self._threads[-1].start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while request := connection.recv(65536):
                self.requests.append(request)
                for part in self.scripts.pop(0):
                    if isinstance(part, bytes):
                        connection.sendall(part)
                        continue
                    if part == RESET:
                        linger = struct.pack("ii", 1, 0)
                        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
                    connection.close()
                self.responded.release()


@pytest.fixture
def proxy() -> Iterator[Proxy]:
    with closing(Proxy()) as proxy:
        yield proxy


Sender = Callable[[], Answered | Failed]


@pytest.fixture(params=["blocking", "asyncio", "trio"])
def send(request: pytest.FixtureRequest, proxy: Proxy) -> Iterator[Sender]:
    """A function that sends one read to the proxy, always through the same transport."""
    arguments = (READ, Send(proxy.url, 20), HEADERS)
    if request.param == "blocking":
        with closing(Transport(None, 1)) as blocking:
            yield lambda: blocking.send(*arguments)
    else:
        with closing(AsyncTransport(None, 1)) as awaiting:
            if request.param == "trio":
                yield lambda: trio.run(awaiting.send, *arguments)
            else:
                yield lambda: asyncio.run(awaiting.send(*arguments))


COMPLETE: dict[str, tuple[Script, int]] = {
    "length": ([whole(b"hello")], 1),
    "single bytes": ([bytes([byte]) for byte in whole(b"hello")], 1),
    "chunks": ([OK + CHUNKED + b"2\r\nhe\r\n", b"3;x=y\r\nllo\r\n0\r\nTrailer: 1\r\n\r\n"], 1),
    "interim": ([b"HTTP/1.1 100 Continue\r\n\r\n", whole(b"hello")], 1),
    "announced close": ([whole(b"hello", OK + b"Connection: close\r\n")], 2),
    "close of an idle connection": ([whole(b"hello"), CLOSE], 2),
    "end by close": ([b"HTTP/1.0 200 OK\r\n\r\nhel", b"lo", CLOSE], 2),
    "response that nobody has requested": ([whole(b"hello") + whole(b"other")], 2),
}
"""Responses with the body ``hello``, and how many connections this and the next request need."""


@pytest.mark.parametrize("name", COMPLETE)
def test_complete_response_is_read_and_its_connection_reused_only_if_that_is_safe(
    name: str, proxy: Proxy, send: Sender
) -> None:
    script, connections = COMPLETE[name]
    proxy.scripts = [script, [whole(b"next")]]
    first = send()
    proxy.responded.acquire()
    second = send()
    assert (first.status, first.body, second.body) == (200, b"hello", b"next")
    assert len(proxy.connections) == connections


CUT: dict[str, Script] = {
    "before the head": [CLOSE],
    "in the head": [OK + b"Content-", CLOSE],
    "after an interim response": [b"HTTP/1.1 100 Continue\r\n\r\n", CLOSE],
    "in the body": [whole(b"hello")[:-1], CLOSE],
    "before the last chunk": [OK + CHUNKED + b"5\r\nhello\r\n", CLOSE],
    "by a reset": [b"HTTP/1.0 200 OK\r\n\r\nhel", RESET],
    "not HTTP": [b"SSH-2.0-OpenSSH\r\n"],
}


@pytest.mark.parametrize("name", CUT)
def test_cut_response_is_a_failure_after_sending(name: str, proxy: Proxy, send: Sender) -> None:
    proxy.scripts = [CUT[name], [whole(b"next")]]
    outcome = send()
    assert isinstance(outcome, Failed)
    assert outcome.sent
    assert not outcome.late
    assert send().body == b"next"


def test_write_whose_response_is_cut_without_framing_is_in_doubt(proxy: Proxy) -> None:
    proxy.scripts = [[b"HTTP/1.0 200 OK\r\n\r\n" + written(1)[:-1], CLOSE]]
    with pytest.raises(MayHaveCommitted):
        Client("shop", [proxy.url], "secret").database("users").execute("DELETE FROM t")


@pytest.mark.parametrize("missing", [0, 1, 4096, 8192])
def test_export_that_ends_by_a_close_is_kept_only_if_it_is_whole(
    missing: int, proxy: Proxy, tmp_path: Path
) -> None:
    with closing(sqlite3.connect(":memory:")) as source:
        source.execute("CREATE TABLE t (x)")
        image = source.serialize()
    proxy.scripts = [[b"HTTP/1.0 200 OK\r\n\r\n" + image[: len(image) - missing], CLOSE]]
    target = Target("shop", "users", Gateways((proxy.url,), "secret"))
    with suppress(CommandFailed):
        transfers.export(target, tmp_path / "copy.db")
    assert [file.read_bytes() for file in tmp_path.iterdir()] == ([] if missing else [image])


def test_rejection_is_read_although_the_body_could_not_be_sent(proxy: Proxy) -> None:
    status = b"HTTP/1.1 413 Content Too Large\r\n"
    proxy.scripts = [[whole(problem("too-large", 413), status), CLOSE]]
    with pytest.raises(TooLarge):
        Client("shop", [proxy.url], "secret").database("users").execute("x" * 30_000_000)


async def test_response_to_a_cancelled_request_never_reaches_the_next_one(proxy: Proxy) -> None:
    proxy.scripts = [[], [whole(written(2))]]
    client = AsyncClient("shop", [proxy.url], "secret", connections=1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.database("users").execute, "DELETE FROM t")
        await trio.to_thread.run_sync(proxy.responded.acquire)
        nursery.cancel_scope.cancel()
    assert (await client.database("users").execute("DELETE FROM u")).rows_affected == 2
    assert len(proxy.connections) == 2
    await client.disconnect()


def test_connection_to_an_ip_address_needs_no_thread_of_the_event_loop(proxy: Proxy) -> None:
    proxy.scripts = [[whole(b"hello")]]

    async def send_while_all_threads_are_busy() -> Answered | Failed:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        sent = threading.Event()
        loop.run_in_executor(None, sent.wait)
        try:
            with closing(AsyncTransport(None, 1)) as transport:
                return await transport.send(READ, Send(proxy.url, 5), HEADERS)
        finally:
            sent.set()

    assert isinstance(asyncio.run(send_while_all_threads_are_busy()), Answered)


def test_client_leaves_its_usual_gateway_if_its_process_is_frozen(proxy: Proxy) -> None:
    proxy.scripts = [[whole(b"hello")], [whole(b"again")]]
    # The kernel accepts the connections and acknowledges the requests, but nobody reads them.
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        client = Client("app", [f"http://127.0.0.1:{frozen.getsockname()[1]}", proxy.url], "key")
        download = calls.backup("users")
        assert client.request(download, timeout=20) == b"hello"
        assert client.request(download, timeout=SILENT_S) == b"again"
        client.disconnect()


def test_slow_statement_is_awaited_while_its_gateway_responds(proxy: Proxy) -> None:
    proxy.scripts = [[], [whole(b"healthy")], [whole(b"healthy")]]
    with closing(Transport(None, 1)) as transport, ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(
            transport.send, READ, Send(proxy.url, 20, has_alternative=True), HEADERS
        )
        for _ in range(3):
            assert proxy.responded.acquire(timeout=20)
        proxy.connections[0].sendall(whole(b"hello"))
        assert outcome.result().body == b"hello"
    assert proxy.requests[1].startswith(b"GET /healthz ")


def test_address_that_drops_packets_does_not_use_up_the_time_of_the_next(
    proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy.scripts = [[whole(b"hello")]]
    # The kernel drops the packets of further connections once the backlog is full.
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),
        closing(Transport(None, 1)) as transport,
    ):
        found = [
            (socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))
            for port in (full.getsockname()[1], address_of(proxy.url).port)
        ]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        outcome = transport.send(READ, Send("http://gateway", SILENT_S), HEADERS)
    assert isinstance(outcome, Answered)


def test_endless_response_ends_at_the_timeout(proxy: Proxy) -> None:
    proxy.scripts = [iter(lambda: b"HTTP/1.1 102 Processing\r\n\r\n" * 1000, None)]
    with pytest.raises(Timeout):
        Client("shop", [proxy.url], "secret", timeout=0.1).database("users").query("SELECT 1")


def test_request_goes_below_the_path_of_its_address(proxy: Proxy) -> None:
    proxy.scripts = [[whole(written(1)), CLOSE]]
    client = Client("shop", [f"{proxy.url}/torpor/"], "secret")
    client.database("users").execute("DELETE FROM t")
    client.disconnect()
    assert proxy.requests[0].startswith(b"POST /torpor/v1/database/exec HTTP/1.1\r\n")


@pytest.mark.parametrize(
    ("url", "host", "port", "authority"),
    [
        ("http://db", "db", 80, "db"),
        ("https://db", "db", 443, "db"),
        ("https://[::1]:9443", "::1", 9443, "[::1]:9443"),
        ("http://bücher.example:1", "xn--bcher-kva.example", 1, "xn--bcher-kva.example:1"),
    ],
)
def test_address_has_a_host_and_a_port(url: str, host: str, port: int, authority: str) -> None:
    address = address_of(url)
    assert (address.host, address.port, address.authority) == (host, port, authority)


def test_key_is_in_no_repr() -> None:
    assert "secret" not in repr(HEADERS)


STEP = (
    b'{"results":[{"columns":["id","name"],"types":["INTEGER","TEXT"],"rows":[[1,"Ada"]],'
    b'"count":1}],"in_transaction":false,"state":{},"session":null}'
)
"""A gateway's response to a point read in a session."""
GATEWAY = OK + b"".join(b"x-header-%d: value\r\n" % number for number in range(8))
"""A head with as many headers as a gateway sends."""


def test_point_read_through_the_dbapi_takes_at_most_165_python_calls(proxy: Proxy) -> None:
    """The limit is a fifth above the count that was reached."""
    proxy.scripts = [[whole(STEP, GATEWAY)]] * 6
    host = proxy.url.removeprefix("http://")
    connection = dbapi.connect(f"torpor://:secret@{host}/shop/users?peer=other:1", autocommit=True)
    reads: list[Counter[str]] = []

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            reads[-1][frame.f_code.co_qualname] += 1

    gc.collect()
    gc.disable()
    try:
        for _ in proxy.scripts.copy():
            reads.append(Counter[str]())
            sys.setprofile(count)
            rows = connection.execute("SELECT * FROM people WHERE id = ?", [1]).fetchall()
            sys.setprofile(None)
            assert rows == [(1, "Ada")]
        assert gc.collect() == 0, "a read leaves no reference cycle"
    finally:
        sys.setprofile(None)
        gc.enable()
    cheapest = min(reads, key=Counter.total)
    assert cheapest.total() <= 165, cheapest
