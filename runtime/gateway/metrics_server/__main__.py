"""Runs the process that serves ``/metrics``. Only the node starts it.

The command is ``python -m runtime.gateway.metrics_server LISTENER DATA_DIR``. Its connections have
the same limits as those of the gateway. The process exits when its standard input is closed, which
means that the node has ended.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from functools import partial
from pathlib import Path
from typing import Final

import uvloop
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from runtime.gateway.edge import asgi
from runtime.gateway.edge.connection import Connection
from runtime.gateway.edge.listener import Listener
from runtime.gateway.edge.server import Server
from runtime.gateway.log import Log
from runtime.gateway.metrics_server import exposition
from runtime.gateway.metrics_server.cache import Shared
from torpor.cli import rpc

CONNECTIONS: Final = 500
HEAD_TIMEOUT_S: Final = 10.0
"""The number of seconds in which a client must send the request line and the headers."""


def application(data_dir: Path) -> Starlette:
    """Return the application that serves ``/metrics``. It requires no key, because the metrics name
    no database and no application."""

    async def make() -> bytes:
        return exposition.exposition(await asyncio.to_thread(rpc.request, data_dir, "figures"))

    shared = Shared(make)

    async def metrics(_request: Request) -> Response:
        try:
            return Response(await shared.get(), media_type=exposition.CONTENT_TYPE)
        except (rpc.Rejected, rpc.Unreachable) as error:
            return Response(f"{error}\n", 503, media_type="text/plain")

    return Starlette(routes=[Route("/metrics", metrics)])


async def serve(listener: socket.socket, data_dir: Path) -> None:
    asyncio.get_running_loop().add_reader(sys.stdin.fileno(), os._exit, 0)
    listener.setblocking(False)
    make = partial(Connection, asgi.mount(application(data_dir)), HEAD_TIMEOUT_S)
    await Server([Listener(listener, make, lambda: None, CONNECTIONS, Log("warning", 0))]).stopped()


if __name__ == "__main__":
    uvloop.run(serve(socket.socket(fileno=int(sys.argv[1])), Path(sys.argv[2])))
