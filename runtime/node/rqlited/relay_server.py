"""The process that accepts a node's Raft connections, and relays those of members to their rqlited.

A connection goes through three stages:

1. The client's TLS handshake. Its server name chooses the database, and the client has to prove the
   identity of that database's present generation (:mod:`runtime.node.rqlited.tls`).
2. A handshake with the local rqlited, under the same identity. rqlited presents a certificate when
   it connects only if it also listens with TLS, so this side cannot be plain.
3. Bytes are copied in both directions, until either side closes.

Nothing that a client sends reaches rqlited before the third stage.

A leader's rqlited may be paused with SIGSTOP (:mod:`runtime.node.rqlited.usage`). So the relay
reports to the node when a member begins to need an rqlited, and when it has had all its responses.

The process faces the network and has the keys of all awake databases. So it opens no file, starts
no program, and connects only to rqlited's Raft ports. It uses epoll directly, because it runs for
every Raft message of the node. :mod:`runtime.node.rqlited.relay` starts it, and sends it its
routes."""

from __future__ import annotations

import encodings.idna  # noqa: F401  # pyright: ignore[reportUnusedImport] (ssl imports it on first use)
import json
import os
import random
import resource
import select
import socket
import ssl
import struct
import sys
import time
from contextlib import ExitStack
from typing import Final, NamedTuple

from runtime.common.confinement import landlock, lazy_imports, seccomp
from runtime.common.machine import memory_files, signed_tcp
from runtime.common.machine.ports import LOOPBACK
from runtime.node.network.admission import Pending

HANDSHAKE_TIMEOUT: Final = 5.0
"""A new connection is closed unless both of its TLS handshakes are complete within this many
seconds."""
IN_USE: Final = b"+"
UNUSED: Final = b"-"
"""The first byte of a report to the node, which says whether other members are using an rqlited.
The TLS server name of its database follows."""
_LINGER: Final = 0.2
"""An rqlited is reported as unused after this many seconds without traffic, unless a client still
waits for its response. A leader that is not paused sends something to each follower at least every
0.1 s, so its followers stay in use."""
_RECORD: Final = 1 << 14
"""The most bytes in a TLS record. A read of this size leaves nothing in OpenSSL's buffer, where
epoll would not see it."""
_KEEPALIVE: Final = 15
"""The idle time before TCP keepalive probes, and their interval, in seconds. It is Go's default.
Without probes, the connection of a machine that has lost power would stay open."""
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)
"""With this ``SO_LINGER``, closing a socket resets its connection. After an orderly close, one more
write of the other side would succeed. If two requests were in flight, hashicorp/raft then waits for
ever to queue that third one: the leader replicates nothing more to this member, and cannot exit."""
_SYSTEM_CALLS: Final[frozenset[seccomp.Call]] = seccomp.COMPUTE | {
    seccomp.Only("socket", 0, socket.AF_INET),
    *("accept4", "connect", "getpeername", "getsockname", "getsockopt", "setsockopt", "ioctl"),
    *("epoll_ctl", "epoll_pwait", "epoll_wait"),
    # These two are needed because Python reads a TLS key only from a path.
    *("memfd_create", "openat"),
}


class Route(NamedTuple):
    """Where the connections for one database go, and who may make them."""

    port: int
    """The loopback port at which the database's rqlited listens for Raft."""
    identity: str
    """The private key and the certificate that all members of the database share, in PEM."""
    port_key: str = ""
    """The key with which connections to that port are signed, if they are."""


class _Backend:
    """One local rqlited to which connections are relayed: its port, and a TLS context with its
    database's identity."""

    def __init__(self, name: str, route: Route) -> None:
        self.name = name
        self.port = route.port
        self.port_key = route.port_key
        self.context = _context(route.identity)
        self.used_at = 0.0
        self.awaited_by: set[_Connection] = set()
        """The connections on which a client waits for a handshake or a response."""


def _context(identity: str) -> ssl.SSLContext:
    """Return a context that presents ``identity``, and requires the same certificate of the other
    side. Loading it takes as long as a handshake, so it serves both handshakes of a connection. The
    handshake with the client takes only the identity from it, and keeps the other settings of the
    server's initial context."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The curve applies to the handshake with rqlited, which is on loopback. Some systems prefer
    # P-384, which takes four times the CPU time.
    context.set_ecdh_curve("prime256v1")
    descriptor = memory_files.create("identity")
    try:
        os.write(descriptor, identity.encode())
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)
    context.load_verify_locations(cadata=identity[identity.index(ssl.PEM_HEADER) :])
    return context


class _End:
    """One of the two sockets of a connection."""

    def __init__(self, tls: ssl.SSLSocket, connection: _Connection) -> None:
        self.tls = tls
        self.connection = connection
        self.events = 0
        """The events for which this socket is registered with epoll. Errors are always reported."""
        self.unsent = b""
        """Bytes from the other end that this socket has not accepted yet."""


class _Connection:
    """One relayed connection. ``ends`` has the client's socket and, once the client's handshake has
    succeeded, the socket to the local rqlited."""

    def __init__(self) -> None:
        self.ends: list[_End] = []
        self.backend: _Backend | None = None
        self.has_header = False
        """Whether the client has sent its first byte, which selects a service of rqlited."""
        self.admission = ExitStack()
        """Holds the connection's place in the limited count of pending connections. It is closed
        when both handshakes are complete, or the connection ends."""


class Server:
    """Serves ``listener``, with the routes that arrive on ``channel``.

    Each message on the channel is the JSON of a TLS server name and its :class:`Route`, or of a
    name and null to remove its route."""

    def __init__(self, listener: socket.socket, channel: socket.socket) -> None:
        self._listener = listener
        self._channel = channel
        self._epoll = select.epoll()
        self._backends: dict[str, _Backend] = {}
        self._chosen: dict[ssl.SSLSocket, _Backend] = {}
        """For each client that is still in its handshake, the backend that its server name has
        selected."""
        self._ends: dict[int, _End] = {}
        """The sockets of all connections, by file descriptor."""
        self._in_use: dict[_Backend, bool] = {}
        """The backends that other members are using, each with whether that has been reported to
        the node yet."""
        self._reviewed_at = 0.0
        self._pending = Pending()
        self._deadlines: dict[_Connection, float] = {}
        """The connections whose handshakes are not complete yet, oldest first, each with the
        monotonic time at which it will be closed."""
        # OpenSSL keeps the settings of the context with which a handshake begins, whichever one the
        # callback selects. This one has no identity, so it completes no handshake by itself.
        self._initial_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._initial_context.minimum_version = ssl.TLSVersion.TLSv1_3
        self._initial_context.verify_mode = ssl.CERT_REQUIRED
        self._initial_context.num_tickets = 0  # A resumed session would skip the certificate.
        self._initial_context.sni_callback = self._select_backend  # pyright: ignore[reportAttributeAccessIssue]
        for source in (listener, channel):
            source.setblocking(False)
            self._epoll.register(source, select.EPOLLIN)

    def run(self) -> None:
        """Relay connections until the node closes the channel."""
        listener = self._listener.fileno()
        channel = self._channel.fileno()
        while True:
            ready = dict(self._epoll.poll(_LINGER / 2 if self._deadlines or self._in_use else -1))
            handshakes: list[_End] = []
            for descriptor, events in ready.items():
                if (end := self._ends.get(descriptor)) is None:
                    continue
                if end.connection in self._deadlines:
                    handshakes.append(end)
                else:
                    self._copy(end, events)
            # A handshake takes a hundred times as long as relaying a message, and anybody can begin
            # one. So each iteration advances only one handshake, and epoll reports the others
            # again.
            if handshakes:
                self._continue_handshake(random.choice(handshakes))
            if channel in ready and not self._read_routes():
                return
            if listener in ready:
                self._accept()
            if self._deadlines:
                self._close_expired()
            if self._in_use and time.monotonic() >= self._reviewed_at + _LINGER / 2:
                self._review_usage()

    def _read_routes(self) -> bool:
        """Apply the route changes that have arrived on the channel. Returns False if the channel is
        closed."""
        try:
            while message := self._channel.recv(_RECORD):
                name, route = json.loads(message)
                if (earlier := self._backends.pop(name, None)) is not None:
                    self._in_use.pop(earlier, None)
                if route is not None:
                    self._backends[name] = _Backend(name, Route(*route))
        except BlockingIOError:
            return True
        except ConnectionResetError:
            pass  # The node has ended before it has read all reports.
        return False

    # Reports of use.

    def _note_use(self, connection: _Connection, *, waits: bool) -> None:
        """Record traffic on a connection, and report its rqlited to the node as in use if it was
        not. ``waits`` says whether the client is now waiting for a response from rqlited."""
        backend = connection.backend
        assert backend is not None
        backend.used_at = time.monotonic()
        if waits:
            backend.awaited_by.add(connection)
        else:
            backend.awaited_by.discard(connection)
        if backend not in self._in_use and self._backends.get(backend.name) is backend:
            self._in_use[backend] = self._report(IN_USE, backend)

    def _review_usage(self) -> None:
        """Report the backends that have become unused, and repeat the reports that have failed."""
        now = self._reviewed_at = time.monotonic()
        for backend, is_reported in [*self._in_use.items()]:
            if not is_reported:
                self._in_use[backend] = self._report(IN_USE, backend)
            elif not backend.awaited_by and now >= backend.used_at + _LINGER:
                if self._report(UNUSED, backend):
                    del self._in_use[backend]

    def _report(self, state: bytes, backend: _Backend) -> bool:
        """Send ``state`` (:data:`IN_USE` or :data:`UNUSED`) for this backend to the node. Returns
        False instead of waiting if the channel is full, because a busy node must not block the
        relay."""
        try:
            self._channel.send(state + backend.name.encode())
        except OSError:
            return False
        return True

    # The first two stages: the handshakes with the client and with rqlited.

    def _accept(self) -> None:
        connection = _Connection()
        try:
            plain, (host, *_) = self._listener.accept()
            self._deadlines[connection] = time.monotonic() + HANDSHAKE_TIMEOUT
            connection.admission.enter_context(
                self._pending.track(host, lambda: self._close(connection))
            )
            self._add(connection, plain, self._initial_context, None)
        except OSError:  # The client has left already.
            self._close(connection)

    def _continue_handshake(self, end: _End) -> None:
        try:
            self._handshake(end)
        except OSError:  # The errors of TLS are subclasses of OSError.
            self._close(end.connection)

    def _select_backend(
        self, client: ssl.SSLSocket, name: str | None, _: ssl.SSLContext
    ) -> int | None:
        """Choose the backend for a client. OpenSSL calls this with the server name of a
        ClientHello, and sends the alert that is returned for an unknown name."""
        if (backend := self._backends.get(name or "")) is None:
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        client.context = backend.context
        self._chosen[client] = backend
        return None

    def _add(
        self,
        connection: _Connection,
        plain: socket.socket,
        context: ssl.SSLContext,
        name: str | None,
    ) -> None:
        """Add the socket ``plain`` to the connection, and begin its TLS handshake. The relay is the
        TLS client of the server ``name``, or the TLS server if ``name`` is None."""
        with plain:
            plain.setblocking(False)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE)
            tls = context.wrap_socket(
                plain, name is None, do_handshake_on_connect=False, server_hostname=name
            )
        end = self._ends[tls.fileno()] = _End(tls, connection)
        connection.ends.append(end)
        self._epoll.register(tls, 0)
        self._handshake(end)

    def _handshake(self, end: _End) -> None:
        """Continue the TLS handshake on this socket. When the client's handshake completes, connect
        to rqlited; when rqlited's does, begin to relay. Raises OSError."""
        connection = end.connection
        if end is not connection.ends[-1]:
            # While a client waits for the backend's handshake, epoll reports only its errors.
            raise ConnectionResetError
        try:
            end.tls.do_handshake()
        except ssl.SSLWantReadError:
            self._watch(end, select.EPOLLIN)
        except ssl.SSLWantWriteError:
            self._watch(end, select.EPOLLOUT)
        else:
            if len(connection.ends) == 1:
                self._watch(end, 0)
                self._connect(connection, self._chosen.pop(end.tls))
            else:
                del self._deadlines[connection]
                connection.admission.close()
                self._note_use(connection, waits=False)
                for either_end in connection.ends:
                    self._watch(either_end, select.EPOLLIN)

    def _connect(self, connection: _Connection, backend: _Backend) -> None:
        """Connect to the backend, and begin the second handshake. On loopback, the kernel accepts
        or refuses a connection within the call. Only a full backlog would make it wait, and then
        the connection fails as if it had been refused."""
        connection.backend = backend
        self._note_use(connection, waits=True)
        with signed_tcp.create(backend.port_key) as plain:
            plain.connect_ex((LOOPBACK, backend.port))
            plain.getpeername()  # This raises an error unless the socket is connected.
            self._add(connection, plain, backend.context, backend.name)

    def _close_expired(self) -> None:
        now = time.monotonic()
        while self._deadlines:
            connection, deadline = next(iter(self._deadlines.items()))
            if now < deadline:
                return
            self._close(connection)

    # The third stage: copying bytes.

    def _copy(self, end: _End, events: int) -> None:
        """Relay bytes for the epoll ``events`` of one socket. A socket is read only while the other
        one has accepted all earlier bytes. So a slow receiver slows its sender, and a connection
        buffers one record in each direction."""
        connection = end.connection
        client, server = connection.ends
        other = server if end is client else client
        try:
            if events & select.EPOLLOUT:
                self._send(end, other)
            if events & select.EPOLLIN and not other.unsent:
                other.unsent = end.tls.recv(_RECORD)
                if not other.unsent:
                    raise ConnectionResetError
                # rqlited's connection pool may open a connection, and for a long time send only the
                # first byte, which selects the service. Such a client is not waiting for a
                # response.
                is_request = end is client and (connection.has_header or len(other.unsent) > 1)
                connection.has_header = True
                self._note_use(connection, waits=is_request)
                self._send(other, end)
            elif events & (select.EPOLLERR | select.EPOLLHUP):
                raise ConnectionResetError
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass  # Only a part of a TLS record has arrived.
        except OSError:  # Raft will connect again.
            self._close(end.connection)

    def _send(self, target: _End, source: _End) -> None:
        try:  # noqa: SIM105 (this runs for every message, and suppress() takes a microsecond)
            target.unsent = target.unsent[target.tls.send(target.unsent) :]
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass
        for end, other in ((target, source), (source, target)):
            reads = 0 if other.unsent else select.EPOLLIN
            self._watch(end, reads | (select.EPOLLOUT if end.unsent else 0))

    def _watch(self, end: _End, events: int) -> None:
        if end.events != events:
            end.events = events
            self._epoll.modify(end.tls, events)

    def _close(self, connection: _Connection) -> None:
        self._deadlines.pop(connection, None)
        connection.admission.close()
        if connection.backend is not None:
            connection.backend.awaited_by.discard(connection)
        while connection.ends:
            tls = connection.ends.pop().tls
            self._chosen.pop(tls, None)
            del self._ends[tls.fileno()]
            tls.close()


def confine(backends: range) -> None:
    """Restrict this process so that it can open no files, and can connect only to the TCP ports in
    ``backends``, as far as the kernel can enforce that."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    lazy_imports.complete()
    if landlock.abi() >= landlock.LEAST:
        landlock.restrict(landlock.Confinement((), connects=backends))
    if seccomp.available():
        seccomp.restrict(_SYSTEM_CALLS)


def main() -> None:
    """Run the relay. Its command-line arguments are the descriptor of the listening socket, and the
    first and last port at which an rqlited may listen. Standard input is the channel to the
    node."""
    listener, first, last = map(int, sys.argv[1:])
    server = Server(socket.socket(fileno=listener), socket.socket(fileno=0))
    # Python would print a traceback for each server name that is not ASCII.
    sys.unraisablehook = lambda _: None
    confine(range(first, last + 1))
    server.run()


if __name__ == "__main__":
    main()
