"""The node's one Raft port, through which all its replicas are reached.

rqlited does not check who connects to it, so it listens only on loopback, and advertises this port
instead. A relay process accepts the connections, and lets one through to an rqlited only if the
client has proved that database's TLS identity (:mod:`runtime.node.rqlited.relay_server`). It is a
process of its own, so that a busy node delays no election, and so that an attacker's bytes are
parsed where there is no cluster secret.

This module is the node's side of the relay. It keeps the listening socket, so connections wait in
its backlog while a relay that has died is replaced.

See ``specs/design/security.md#the-raft-port``.
"""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final

import structlog
import trio

from runtime.common.confinement import unconfined
from runtime.common.machine.ports import Range
from runtime.node.rqlited import relay_server
from runtime.node.rqlited.relay_server import Route
from runtime.node.rqlited.usage import MEMBERS, Usage

RESTART_INTERVAL: Final = 0.5
"""The minimum time in seconds between two starts of the relay process, which prevents a busy loop
if it dies at once."""

log = structlog.stdlib.get_logger("node")


class Relay:
    """Runs the relay process, and keeps its routes current.

    Args:
        listener: The bound socket of the Raft port. :meth:`run` closes it when it ends.
        backends: The loopback ports at which rqlited processes may listen for Raft. The relay
            cannot connect to any other.
    """

    def __init__(self, listener: socket.socket, backends: Range) -> None:
        self._listener = listener
        self._backends = backends
        self._routes: dict[str, Route] = {}
        self._usages: dict[str, Usage] = {}
        self._changed = trio.Event()

    @contextmanager
    def route(self, name: str, route: Route, usage: Usage) -> Generator[None]:
        """During the ``with`` block, have the relay forward to the route's port each client that
        sends the TLS server name ``name`` and proves the route's identity. ``usage`` is updated
        with whether such clients need that rqlited."""
        self._usages[name] = usage
        self._routes[name] = route
        self._changed.set()
        try:
            yield
        finally:
            del self._routes[name], self._usages[name]
            self._changed.set()

    async def run(self) -> None:
        """Keep one relay process running, until cancelled."""
        with self._listener:
            while True:
                began = trio.current_time()
                try:
                    because = f"its process exited with status {await self._run_process()}"
                except OSError as error:
                    because = f"its process could not be started: {error}"
                log.warning("Raft relay failed", because=because)
                await trio.sleep_until(began + RESTART_INTERVAL)

    async def _run_process(self) -> int:
        """Start a relay process, send it the routes until it exits, and return its exit status. If
        the node dies, the process finds its channel closed, and exits."""
        node_end, relay_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with trio.socket.from_stdlib_socket(node_end) as channel:
            arguments = map(str, (self._listener.fileno(), *self._backends))
            with relay_end:
                process = await trio.lowlevel.open_process(
                    [*unconfined.PYTHON, "-I", "-m", relay_server.__name__, *arguments],
                    stdin=relay_end.fileno(),
                    stdout=subprocess.DEVNULL,
                    pass_fds=(self._listener.fileno(),),
                    env={},
                    # In a session of its own, the process does not get the Ctrl-C that is meant for
                    # the node.
                    start_new_session=True,
                )
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._send_routes, channel)
                    nursery.start_soon(self._receive_usage, channel)
                    status = await process.wait()
                    nursery.cancel_scope.cancel()
            finally:
                process.kill()
                with trio.CancelScope(shield=True):
                    await process.wait()
        for usage in self._usages.values():
            usage.set(MEMBERS, in_use=False)
            usage.use()  # The process may have forwarded a request without reporting it.
        return status

    async def _receive_usage(self, channel: trio.socket.SocketType) -> None:
        """Receive the relay's reports of which rqlited other members are using, and record them in
        each one's :class:`Usage`. The relay faces the network, so its reports may be malformed."""
        with suppress(OSError):
            while report := await channel.recv(1024):
                state = report[:1]
                name = report[1:].decode(errors="replace")
                if (usage := self._usages.get(name)) is not None:
                    usage.set(MEMBERS, in_use=state == relay_server.IN_USE)

    async def _send_routes(self, channel: trio.socket.SocketType) -> None:
        """Send all routes to a new relay process, and from then on each route that is added,
        changed or removed."""
        sent: dict[str, Route] = {}
        with suppress(OSError):  # An error means that the process has exited.
            while True:
                self._changed = trio.Event()
                wanted = dict(self._routes)
                for name in sent.keys() | wanted.keys():
                    if sent.get(name) != wanted.get(name):
                        await channel.send(json.dumps([name, wanted.get(name)]).encode())
                sent = wanted
                await self._changed.wait()
