"""The clients of rqlited's signed ports, when rqlited is not there."""

from __future__ import annotations

import asyncio
import socket

import pytest
import uvloop

from runtime.gateway.database.upstream.client import Upstream
from runtime.gateway.database.upstream.connection import NotSent
from runtime.node.rqlited import credentials
from runtime.node.rqlited.http import RqliteError, RqliteHttp
from tests.ports import free_port

PASSWORD = "p" * 64


async def request_of_node(port: int, within: float) -> None:
    async with RqliteHttp(port, PASSWORD, port_key=PASSWORD) as client:
        await client.request("GET", "/status", within)


async def request_of_worker(port: int, within: float) -> None:
    url = credentials.url(f"127.0.0.1:{port}", PASSWORD, signed=True)
    await Upstream(1).send(url, "/status", None, 1000, asyncio.get_running_loop().time() + within)


async def test_node_is_refused_by_a_closed_port() -> None:
    with pytest.raises(RqliteError, match="Connection refused"):
        await request_of_node(free_port(), 10)


def test_worker_is_refused_by_a_closed_port() -> None:
    with pytest.raises(NotSent, match="Connection refused"):
        uvloop.run(request_of_worker(free_port(), 10))


async def test_node_sends_no_password_to_a_program_that_has_taken_the_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        with pytest.raises(RqliteError):
            await request_of_node(other.getsockname()[1], 0.05)
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            other.accept()


def test_worker_sends_no_password_to_a_program_that_has_taken_the_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(NotSent):
        uvloop.run(request_of_worker(other.getsockname()[1], 0.05))
