"""How the workers of one node reach each other.

A session lives in one worker, and so does the writer of a database, but a request may reach any of
them. So a worker listens on one abstract Unix socket (which has a name but no file) for its
sessions, and on one for each database that it writes. Only one process can bind a name, and the
kernel frees it when that process ends: this is the lock that chooses the writer. Both sides check
that the other one is a process of the same user.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from contextlib import suppress
from functools import partial
from typing import Any, Final

from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql.work import Work
from runtime.gateway.database.upstream.connection import Broken, NotSent
from runtime.gateway.routing.link import Answer, IncomingLink, Link, interrupted

_CREDENTIALS: Final = struct.Struct("3i")
_BACKLOG: Final = 4096
_GREETING_S: Final = 10.0
"""How long a new link waits for the other worker's greeting. That is enough, because the node
replaces a worker that is stalled for half this time."""
_PEER: Final = "another worker of this gateway"


def _address(name: str) -> str:
    return f"\0torpor-{name}"


def _check_same_user(connection: socket.socket) -> None:
    """Raise PermissionError if the other end is a process of another user."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    if _CREDENTIALS.unpack(credentials)[1] != os.getuid():
        raise PermissionError("a process of another user")


async def _connect(name: str, link: Link) -> None:
    """Connect ``link`` to the worker that listens under this name. Raises OSError."""
    ours = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        ours.setblocking(False)
        # Connecting to a Unix socket succeeds or fails at once, so there is nothing to await.
        ours.connect(_address(name))
        _check_same_user(ours)
    except OSError:
        ours.close()
        raise
    await asyncio.get_running_loop().create_unix_connection(lambda: link, sock=ours)


class Siblings:
    """One worker's links to and from the other workers of its node. ``answer`` runs a call that
    another worker has sent."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self._loop = asyncio.get_running_loop()
        self._listeners: dict[str, socket.socket] = {}
        self._incoming: dict[IncomingLink, str] = {}
        """The links from other workers, each with the name of the socket on which it was
        accepted."""
        self._links: dict[str, Link] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def claim(self, name: str) -> bool:
        """Bind the abstract Unix socket ``name``, and accept other workers' calls on it. Return
        True if this worker has the name now, and False if another worker has it."""
        if name in self._listeners:
            return True
        if (link := self._links.get(name)) is not None and link.usable:
            return False
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            listener.bind(_address(name))
        except OSError:
            listener.close()
            return False
        listener.setblocking(False)
        listener.listen(_BACKLOG)
        self._listeners[name] = listener
        self._loop.add_reader(listener.fileno(), self._accept, name)
        return True

    def release(self, name: str) -> None:
        """Close the socket ``name``, so that another worker can bind it. Calls that are on their
        way are still answered."""
        if (listener := self._listeners.pop(name, None)) is not None:
            self._loop.remove_reader(listener.fileno())
            listener.close()
            for link, accepted_as in self._incoming.items():
                if accepted_as == name:
                    link.leave()

    async def end(self) -> None:
        """Close all listening sockets, and wait until the other workers have their results and have
        closed their links."""
        for name in [*self._listeners]:
            self.release(name)
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _accept(self, name: str) -> None:
        with suppress(OSError):
            connection, _ = self._listeners[name].accept()
            task = self._loop.create_task(self._serve(name, connection))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _serve(self, name: str, connection: socket.socket) -> None:
        link = IncomingLink(self._answer, self._tasks)
        try:
            _check_same_user(connection)
            await self._loop.connect_accepted_socket(lambda: link, connection)
        except OSError:
            connection.close()
            return
        self._incoming[link] = name
        if name not in self._listeners:
            link.leave()
        await link.closed
        del self._incoming[link]

    async def call(self, name: str, call: Call, work: Work) -> Any:
        """Send a call to the worker that listens on the socket ``name``, and return its result.
        Raises :class:`Retry` if the call may be tried again, as when there is no such worker or
        this node does not lead the database, and :class:`ApiError` for other errors."""
        if (link := self._links.get(name)) is None or not link.usable:
            self._links = {known: link for known, link in self._links.items() if link.usable}
            link = self._links[name] = Link(
                _PEER, partial(_connect, name), _GREETING_S, pings=False
            )
        try:
            return await link.submit(call, work)
        except NotSent as error:
            raise Retry(ApiError("unavailable", str(error))) from None
        except (Broken, TimeoutError) as error:
            raise Retry(interrupted(call, link, error)) from None
        except ApiError as problem:
            if problem.type != "not-leading":
                raise
            call.doubt.exists = call.doubt.exists or problem.may_have_committed
            raise Retry(problem) from None
