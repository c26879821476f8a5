"""The kernels alone distinguish a dead machine from a busy gateway (F50)."""

from __future__ import annotations

import asyncio
import socket
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
import uvloop

from runtime.gateway import tls
from runtime.gateway.calls import JSON
from runtime.gateway.frames import Hop
from runtime.gateway.routing.hops import HELLO, Hops, reach
from runtime.gateway.upstream.connection import Attempt
from tests.gateway.pair_world import certificate


@pytest.mark.timeout(30)
def test_F50_a_machine_is_down_when_not_even_its_kernel_answers() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as never_accepting:
        uvloop.run(reach(*never_accepting.getsockname()))
        # Its queue is full now, so the kernel is as silent as one without power.
        with pytest.raises(TimeoutError):
            uvloop.run(reach(*never_accepting.getsockname()))


@pytest.mark.timeout(60)
def test_F285_a_gateway_is_greeted_on_one_connection_while_a_query_waits(tmp_path: Path) -> None:
    own = certificate(tmp_path, "both")
    greetings: list[asyncio.StreamWriter] = []
    enough = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            while True:
                if HELLO.encode() in await reader.readuntil(b"\r\n\r\n"):
                    greetings.append(writer)
                    if len(greetings) == 4:
                        enough.set()
                else:
                    await enough.wait()
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async def ask() -> None:
        context = tls.server(str(own.file), own.authority)
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
            hop = Hop("peer", f"127.0.0.1:{server.sockets[0].getsockname()[1]}", own.fingerprint)
            hops = Hops(tls.client(str(own.file), own.authority), 1, time.monotonic)
            await hops.post([hop], "/", str, b"", 100, Attempt(), JSON, time.monotonic() + 30)
            hops.keep(())

    uvloop.run(ask())
    assert len({*greetings}) == 2, "that of the query, and one more"
