"""Runs uvicorn on our own listeners, and shuts it down without losing a request.

- A stopping worker accepts no connections. It serves requests in flight and those that still
  arrive, and marks the last response on each connection with ``Connection: close``.
- An idle connection is closed only after ``idle_s``. An active client sends within that time, gets
  its response, and reconnects to another worker.
- At the deadline, whatever still runs is cut off. A later call can only move the deadline earlier.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import socket
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final

from starlette.middleware.cors import CORSMiddleware
from uvicorn.config import Config
from uvicorn.server import Server as UvicornServer
from uvicorn.server import ServerState

from runtime.gateway.edge.listener import Listener

_POLL_S: Final = 0.02
"""Between two checks while the server stops."""


class Server(UvicornServer):
    """``listen``: makes the listening sockets' objects when the server starts. ``serving``: is set
    once it serves."""

    def __init__(
        self,
        config: Config,
        listen: Callable[[ServerState], Sequence[Listener]],
        serving: asyncio.Event,
    ) -> None:
        super().__init__(config)
        self._listen = listen
        self._serving = serving
        self._listening: Sequence[Listener] = ()
        self._idle_until = self._until = math.inf
        # Our own log reports on requests, so uvicorn's plain text is not needed.
        logging.getLogger("uvicorn").setLevel(logging.CRITICAL)

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        """Do nothing: the worker itself handles signals."""
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:  # noqa: ARG002
        """Start accepting connections, unless shutdown has already begun."""
        await super().startup([])
        if self.should_exit:
            return
        self._listening = self._listen(self.server_state)
        for each in self._listening:
            each.start()
        self._serving.set()

    def leave(self, drain_s: float, idle_s: float) -> None:
        """Stop in three steps: accept nothing more from now on, close idle connections after
        ``idle_s``, and close all after ``drain_s``."""
        now = asyncio.get_running_loop().time()
        self._idle_until = min(self._idle_until, now + idle_s)
        self._until = min(self._until, now + drain_s)
        self.should_exit = True
        for each in self._listening:
            each.leave()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:  # noqa: ARG002
        """Wait for the end of what runs. Comes after :meth:`leave`."""
        loop = asyncio.get_running_loop()
        while (
            self.server_state.tasks or any(each.busy for each in self._listening)
        ) and loop.time() < self._until:
            if loop.time() >= self._idle_until:
                for each in self._listening:
                    each.close_idle()
            await asyncio.sleep(_POLL_S)
        for each in self._listening:
            each.abort()
        for task in self.server_state.tasks:
            task.cancel()


def configured(app: Any) -> Config:
    """The settings of uvicorn for an application."""
    return Config(
        app,
        loop="none",  # we run in ours
        http="httptools",
        ws="none",
        lifespan="off",
        interface="asgi3",
        log_config=None,
        access_log=False,
        server_header=False,
        date_header=False,
        proxy_headers=False,
    )


_TAKES: Final = (
    "Authorization",
    "X-API-Key",
    "X-Torpor-Application",
    "X-Torpor-Schema",
    "Content-Type",
    "Idempotency-Key",
    "X-Namespace",
)
_SHOWS: Final = ("X-Request-Id", "Retry-After", "WWW-Authenticate", "Allow")
_PREFLIGHT_S: Final = 600
"""How long a browser may remember what is allowed."""


def with_cors(app: Any, origins: tuple[str, ...]) -> Any:
    """Wrap the application so that pages of these ``origins`` (``*``: any) may read its responses.
    Keys are sent in headers, never in cookies, so no page can use a visitor's key."""
    if not origins:
        return app
    return CORSMiddleware(
        app,
        allow_origins=origins,
        allow_methods=("GET", "POST"),
        allow_headers=_TAKES,
        expose_headers=_SHOWS,
        max_age=_PREFLIGHT_S,
    )
