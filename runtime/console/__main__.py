"""Runs the console's process. Only the node starts it.

The command is ``python -m runtime.console LISTENER DATA_DIR HOST``. Its connections have the same
bounds as those of the gateway. It ends when its standard input does: then the node has ended.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from pathlib import Path
from typing import Final

import uvloop
from uvicorn.server import ServerState

from runtime.console.app import Console
from runtime.console.cache import request_node
from runtime.gateway.edge.connection import Connection, Owner
from runtime.gateway.edge.listener import Listener
from runtime.gateway.edge.server import Server, configured
from runtime.gateway.log import Log

CONNECTIONS: Final = 500
HEAD_TIMEOUT_S: Final = 10.0
"""For the head of a request."""


async def serve(listener: socket.socket, data_dir: Path, host: str) -> None:
    asyncio.get_running_loop().add_reader(sys.stdin.fileno(), os._exit, 0)
    listener.setblocking(False)
    app = Console(data_dir, (await request_node(data_dir, "console"))["key"], host).application()
    http = configured(app)

    def listen(state: ServerState) -> list[Listener]:
        def make(owner: Owner) -> Connection:
            return Connection(http, state, app, HEAD_TIMEOUT_S, owner)

        return [Listener(listener, make, lambda: None, CONNECTIONS, Log("warning", 0))]

    await Server(http, listen, asyncio.Event()).serve()


if __name__ == "__main__":
    uvloop.run(serve(socket.socket(fileno=int(sys.argv[1])), Path(sys.argv[2]), sys.argv[3]))
