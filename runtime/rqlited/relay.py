"""Lets any number of databases use one Raft port.

Raft stores the address of each member in its log, and changing an address takes a quorum. So a
replica keeps its Raft port for life, and a node with more replicas than ports gives one port to
several of them. Their rqlited processes listen on loopback. The node listens on the shared port
while one of them runs, and routes each connection by the server name in its TLS ClientHello, which
is different for each database (decision 0051).

TLS ends in rqlited, so the relay cannot read or change the traffic, and a connection that reaches
the wrong database is rejected there (P42). The node only accepts and routes. It passes both sockets
to :mod:`runtime.rqlited.pump`, so that a busy control loop does not delay Raft's messages."""

from __future__ import annotations

import array
import socket
import ssl
import subprocess
import sys
from collections.abc import Generator, KeysView
from contextlib import contextmanager, suppress
from typing import Final

import structlog
import trio
from attrs import Factory, define

from runtime.rqlited import pump

HELLO_TIMEOUT: Final = 2.0
"""Seconds from a new connection until it is routed."""
HELLO_BYTES: Final = 16384
PENDING: Final = 256
"""The most connections that wait to be routed. One more closes the oldest, so clients that send
nothing cannot keep the members out."""

Address = tuple[str, int]

log = structlog.stdlib.get_logger("node")


@define(eq=False)
class _Port:
    listener: trio.socket.SocketType
    routes: dict[str, Address] = Factory(dict[str, Address])
    """TLS server name → where its rqlited listens."""
    users: int = 0


class Relay:
    """The shared Raft ports of one node. Its tasks run in ``nursery``, and end when the last route
    is removed."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._ports: dict[int, _Port] = {}
        self._pending: dict[trio.CancelScope, None] = {}
        self._pump: trio.socket.SocketType | None = None
        """The channel to the running pump process."""

    @property
    def ports(self) -> KeysView[int]:
        """A live view of the ports on which the node listens."""
        return self._ports.keys()

    @contextmanager
    def route(self, public: Address, name: str, backend: Address) -> Generator[None]:
        """Within this context, connections to ``public`` that name the TLS server ``name`` lead
        to ``backend``. Raises OSError if ``public`` cannot be bound."""
        with self.listen(public):
            routes = self._ports[public[1]].routes
            routes[name] = backend
            try:
                yield
            finally:
                del routes[name]
                if not any(port.routes for port in self._ports.values()):
                    self._close_pump()

    @contextmanager
    def listen(self, public: Address) -> Generator[None]:
        """Within this context the node accepts connections at ``public``, even without a route.
        Raises OSError if it cannot be bound."""
        port = self._ports.get(public[1])
        if port is None:
            listener = socket.create_server(public, family=_family(public), backlog=1024)
            port = self._ports[public[1]] = _Port(trio.socket.from_stdlib_socket(listener))
            self._nursery.start_soon(self._accept, port)
        port.users += 1
        try:
            yield
        finally:
            port.users -= 1
            if not port.users:
                del self._ports[public[1]]
                port.listener.close()

    async def _accept(self, port: _Port) -> None:
        while True:
            try:
                client, _ = await port.listener.accept()
            except trio.ClosedResourceError:
                return
            except OSError:  # out of file descriptors, or the client has left
                if not port.users:
                    return
                await trio.sleep(0.05)
                continue
            if len(self._pending) >= PENDING:
                oldest = next(iter(self._pending))
                del self._pending[oldest]
                oldest.cancel()
            scope = trio.move_on_after(HELLO_TIMEOUT)
            self._pending[scope] = None
            self._nursery.start_soon(self._connect, port, client, scope)

    async def _connect(
        self, port: _Port, client: trio.socket.SocketType, scope: trio.CancelScope
    ) -> None:
        """Route one connection. If that fails it is closed, and Raft connects again."""
        try:
            with scope, client, suppress(OSError, trio.ClosedResourceError):
                hello, name = await _read_hello(client)
                if (backend := port.routes.get(name)) is None:
                    return
                with trio.socket.socket() as server:
                    await server.connect(backend)
                    while hello:
                        hello = hello[await server.send(hello) :]
                    if name in port.routes:
                        await self._hand_over(client, server)
        finally:
            self._pending.pop(scope, None)

    async def _hand_over(self, *sockets: trio.socket.SocketType) -> None:
        if self._pump is None:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            self._pump = trio.socket.from_stdlib_socket(ours)
            self._nursery.start_soon(self._run_pump, self._pump, theirs)
        descriptors = array.array("i", [one.fileno() for one in sockets])
        await self._pump.sendmsg([b"."], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptors)])

    async def _run_pump(self, channel: trio.socket.SocketType, theirs: socket.socket) -> None:
        """If the process dies, its connections end, and the next connection starts another."""
        try:
            with theirs:
                process = await trio.lowlevel.open_process(
                    [sys.executable, "-I", "-S", pump.__file__],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env={},
                    start_new_session=True,  # Ctrl-C reaches only the node
                )
            if code := await process.wait():
                log.warning("Raft relay failed", because=f"its process exited with status {code}")
        except OSError as error:
            log.warning("Raft relay failed", because=str(error))
        finally:
            if self._pump is channel:
                self._close_pump()

    def _close_pump(self) -> None:
        if self._pump is not None:
            self._pump.close()
            self._pump = None


def _family(address: Address) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET


async def _read_hello(client: trio.socket.SocketType) -> tuple[bytes, str]:
    """Read a TLS ClientHello. Returns its bytes and its server name. The name is empty if there is
    none, or if the client sent anything else."""
    names: list[str] = []
    # OpenSSL parses it. Without a certificate, the handshake fails right after the callback.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sni_callback = lambda _socket, name, _context: names.append(name or "")
    incoming = ssl.MemoryBIO()
    parser = context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True)
    hello = b""
    while len(hello) < HELLO_BYTES and (chunk := await client.recv(HELLO_BYTES)):
        hello += chunk
        incoming.write(chunk)
        try:
            parser.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLError:
            break
    return hello, names[0] if names else ""
