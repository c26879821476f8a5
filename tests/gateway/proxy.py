"""A proxy in front of both ports of a real rqlited, which delays, drops or answers chosen
requests."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Literal

import h11
import httpx
import trio
from attrs import Factory, define

from runtime.gateway.database.responses import NOT_LEADER
from tests.gateway.gateway_world import (
    NO_TLS,
    Rqlited,
    World,
    databases,
    gateway,
    prepare,
    raft_ports,
    rqliteds,
)

Response = tuple[int, bytes]
"""A status and a body. The response to a batch is only the body."""
_WithHeaders = tuple[int, bytes, list[tuple[str, str]]]
CLOSED: Response = (0, b"")
"""The connection ends without a response."""
BATCH = "batch"
"""Stands for the target of a request to the Raft port."""
_FORWARDING = b"\x02"


@define(eq=False)
class Fault:
    """A fault for the next request whose target begins with ``target``."""

    response: Response | None = None
    """Replaces rqlited's response."""
    forwarded: bool = True
    """Whether rqlited gets the request."""
    hold: Literal["", "request", "response"] = ""
    """Whether the request or the response is held until ``release``."""
    target: str = BATCH
    held: trio.Event = Factory(trio.Event)
    release: trio.Event = Factory(trio.Event)
    done: trio.Event = Factory(trio.Event)

    async def passes(self, part: str) -> None:
        if part == self.hold:
            self.held.set()
            await self.release.wait()


@define(eq=False)
class Proxy:
    rqlited: Rqlited
    _client: httpx.AsyncClient
    url: str = ""
    faults: list[Fault] = Factory(list)
    always: Response | None = None
    """The response to every HTTP request for the database. Meanwhile rqlited does not lead."""
    requests: list[tuple[str, bytes]] = Factory(list)
    """The target and the body of each."""

    def inject(self, *given: Any, **options: Any) -> Fault:
        self.faults.append(Fault(*given, **options))
        return self.faults[-1]

    def batches(self) -> list[bytes]:
        return [body for target, body in self.requests if target.startswith(BATCH)]

    async def serve(self, stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError, h11.RemoteProtocolError):
            http = h11.Connection(h11.SERVER)
            while request := await _receive(http, stream):
                status, body, headers = await self._respond(*request)
                if not status:
                    return
                length = [("Content-Length", str(len(body)))]
                head = http.send(h11.Response(status_code=status, headers=length + headers))
                await stream.send_all(head + http.send(h11.Data(body)))
                http.send(h11.EndOfMessage())
                http.start_next_cycle()

    async def serve_batches(self, stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError, EOFError):
            assert await _exactly(stream, 1) == _FORWARDING
            while True:
                status, body, _ = await self._respond("", BATCH, await _message(stream))
                if not status:
                    return
                await stream.send_all(_framed(body))

    async def _forward(self, method: str, target: str, body: bytes) -> _WithHeaders:
        if target == BATCH:
            async with await trio.open_tcp_stream("127.0.0.1", self.rqlited.raft) as stream:
                await stream.send_all(_FORWARDING + _framed(body))
                return 200, await _message(stream), []
        headers = {"Content-Type": "application/json"}
        real = await self._client.request(method, target, content=body, headers=headers)
        served_by = [item for item in real.headers.items() if item[0] == "x-rqlite-served-by"]
        return real.status_code, real.content, served_by

    async def _respond(self, method: str, target: str, body: bytes) -> _WithHeaders:
        self.requests.append((target, body))
        fault = Fault()
        if self.always is not None and target.startswith("/db/"):
            fault = Fault(self.always, forwarded=False)
        elif self.always is not None and target == BATCH:
            fault = Fault((200, NOT_LEADER), forwarded=False)
        elif self.faults and target.startswith(self.faults[0].target):
            fault = self.faults.pop(0)
        await fault.passes("request")
        real = await self._forward(method, target, body) if fault.forwarded else (*CLOSED, [])
        await fault.passes("response")
        fault.done.set()
        return real if fault.response is None else (*fault.response, [])


def _framed(message: bytes) -> bytes:
    return len(message).to_bytes(8, "little") + message


async def _message(stream: trio.SocketStream) -> bytes:
    return await _exactly(stream, int.from_bytes(await _exactly(stream, 8), "little"))


async def _exactly(stream: trio.SocketStream, size: int) -> bytes:
    received = bytearray()
    while len(received) < size:
        if not (more := await stream.receive_some(size - len(received))):
            raise EOFError
        received += more
    return bytes(received)


async def _receive(
    http: h11.Connection, stream: trio.SocketStream
) -> tuple[str, str, bytes] | None:
    method, target, body = "", "", b""
    while True:
        match event := http.next_event():
            case h11.Request():
                method, target = event.method.decode(), event.target.decode()
            case h11.Data():
                body += event.data
            case h11.EndOfMessage():
                return method, target, body
            case h11.ConnectionClosed():
                return None
            case _:
                http.receive_data(await stream.receive_some())


@asynccontextmanager
async def proxied(rqlited: Rqlited) -> AsyncIterator[Proxy]:
    async with (
        httpx.AsyncClient(base_url=rqlited.url, timeout=60, verify=NO_TLS) as client,
        trio.open_nursery() as nursery,
    ):
        proxy = Proxy(rqlited, client)
        serve = partial(trio.serve_tcp, host="127.0.0.1")
        listener, *_ = await nursery.start(serve, proxy.serve, 0)
        proxy.url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        databases[proxy.url] = databases[rqlited.url]
        listener, *_ = await nursery.start(serve, proxy.serve_batches, 0)
        raft_ports[proxy.url] = listener.socket.getsockname()[1]
        yield proxy
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def behind_proxy(
    directory: Path, *schema: str, **config: Any
) -> AsyncIterator[tuple[World, httpx.AsyncClient, Proxy]]:
    """The database ``users`` with this schema, a client of its gateway, and the proxy."""
    with rqliteds(directory, "one") as running:
        await running["one"].ready()
        async with (
            proxied(running["one"]) as proxy,
            gateway({("one", "users"): proxy.url}, **config) as world,
            world.client() as client,
        ):
            await prepare(world, *schema)
            proxy.requests.clear()
            yield world, client, proxy
