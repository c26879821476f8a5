"""Several TLS servers behind one port, through the real pump process (F360)."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from runtime.machine.ports import can_bind
from runtime.rqlited import tls
from runtime.rqlited.relay import PENDING, Relay
from runtime.spawned import children
from tests.ports import free_port

HOST = "127.0.0.1"
FIRST, SECOND = "s1-1-aaaa", "s1-2-bbbb"


def context(directory: Path, incarnation: str, purpose: ssl.Purpose) -> ssl.SSLContext:
    identity = directory / incarnation
    if not identity.exists():
        identity.write_bytes(tls.derive(b"secret", incarnation, 1))
    made = ssl.create_default_context(purpose, cafile=identity)
    made.load_cert_chain(identity)
    return made


async def echo(stream: trio.abc.Stream) -> None:
    with suppress(trio.BrokenResourceError):
        async for data in stream:
            await stream.send_all(data)


@asynccontextmanager
async def two_servers(directory: Path) -> AsyncGenerator[int]:
    """Gives the port that they share."""
    port = free_port(HOST)
    with trio.fail_after(60):
        async with trio.open_nursery() as relay_tasks, trio.open_nursery() as servers:
            relay = Relay(relay_tasks)
            async with AsyncExitStack() as routes:
                for incarnation in (FIRST, SECOND):
                    own, secure = free_port(HOST), context(directory, incarnation, CLIENT_AUTH)
                    await servers.start(
                        partial(trio.serve_ssl_over_tcp, echo, own, secure, host=HOST)
                    )
                    name = tls.server_name(incarnation)
                    routes.enter_context(relay.route((HOST, port), name, (HOST, own)))
                yield port
            assert can_bind(HOST, port), "the last route frees the port at once"
            servers.cancel_scope.cancel()
    assert not children(os.getpid(), "pump.py")


CLIENT_AUTH, SERVER_AUTH = ssl.Purpose.CLIENT_AUTH, ssl.Purpose.SERVER_AUTH


async def exchange(directory: Path, port: int, incarnation: str, data: bytes) -> bytes:
    """Only the server of this incarnation has a certificate that the client accepts."""
    secure, name = context(directory, incarnation, SERVER_AUTH), tls.server_name(incarnation)
    plain = await trio.open_tcp_stream(HOST, port)
    received = bytearray()
    async with trio.SSLStream(plain, secure, server_hostname=name, https_compatible=True) as stream:
        await stream.do_handshake()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream.send_all, data)
            await trio.sleep(0.05)  # so that a large message fills all buffers
            while len(received) < len(data):
                received += await stream.receive_some()
    return bytes(received)


async def test_F360_each_connection_reaches_the_server_that_it_names(tmp_path: Path) -> None:
    async def check(incarnation: str, data: bytes) -> None:
        assert await exchange(tmp_path, port, incarnation, data) == data

    async with two_servers(tmp_path) as port:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(check, FIRST, os.urandom(32 << 20))
            nursery.start_soon(check, SECOND, b"small")
        with pytest.raises(trio.BrokenResourceError):
            await exchange(tmp_path, port, "s1-3-cccc", b"nobody has this name")


async def test_F360_clients_that_are_no_members_keep_nobody_out(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as port, AsyncExitStack() as idle:
        for _ in range(PENDING + 10):
            await idle.enter_async_context(await trio.open_tcp_stream(HOST, port))
        async with await trio.open_tcp_stream(HOST, port) as other:
            await other.send_all(b"GET / HTTP/1.1\r\n\r\n")
            assert await other.receive_some() == b""
        assert await exchange(tmp_path, port, FIRST, b"hello") == b"hello"
