"""The sockets of both clients: their options, and the pool of idle ones. Nothing here waits.

All sockets are non-blocking and belong to no event loop, so the two clients differ only in how they
wait for one.
"""

from __future__ import annotations

import contextlib
import os
import select
import socket
import ssl
import time
from collections.abc import Sequence
from typing import Any, Final

from torpor.calls import Call

SILENT_S: Final = 4
"""A gateway's machine is taken to be down if it accepts no connection, or acknowledges no packet,
for this many seconds. A slow statement is not affected, because its machine acknowledges keepalive
probes."""
KEPT_S: Final = 3.0
"""Seconds for which an idle connection may be reused. A gateway worker that is being replaced
closes idle connections after five seconds. The client discards them earlier, so that a connection
is never closed just as a write is sent on it."""
_SMALL_BYTES: Final = 32 * 1024
"""The largest request body that is sent on an ordinary, reusable connection (see :func:`is_large`).
Such a body fits into the gateway's receive buffer even if the gateway is not reading."""


def default_tls(peers: Sequence[str]) -> ssl.SSLContext | None:
    """Return :func:`trusting_defaults`, or None if no address in ``peers`` uses https. Loading the
    certificates takes 50 ms, so it is avoided if possible."""
    uses_tls = any(peer.lower().startswith("https://") for peer in peers)
    return trusting_defaults() if uses_tls else None


def trusting_defaults() -> ssl.SSLContext:
    """Return a TLS context for gateways, with the system's CAs and the one in the file
    ``TORPOR_CA``. Raises ValueError if that file cannot be read."""
    context = ssl.create_default_context()
    if ca := os.environ.get("TORPOR_CA"):
        try:
            context.load_verify_locations(ca)
        except OSError as error:
            raise ValueError(
                f"cannot read a CA's certificate from TORPOR_CA, {ca}: {error}"
            ) from None
    return context


def is_large(call: Call[Any]) -> bool:
    """Whether a call needs a new connection without ``TCP_USER_TIMEOUT``.

    That option also ends a connection whose receiver is alive but has a full buffer, as a slow node
    has during an upload. For such a call, the timeout for connecting detects a silent machine."""
    return call.upload is not None or len(call.body) > _SMALL_BYTES


def configure(sock: socket.socket, *, large: bool) -> None:
    """Make a new socket non-blocking, and have the kernel end its connection if the other machine
    is silent for :data:`SILENT_S`. For ``large``, see :func:`is_large`."""
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {"TCP_NODELAY": 1, "TCP_KEEPIDLE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": SILENT_S - 1}
    if not large:
        # TCP sends no keepalive probes while a part of the request is unacknowledged, so that case
        # needs its own timeout.
        options["TCP_USER_TIMEOUT"] = SILENT_S * 1000
    for name, value in options.items():
        if hasattr(socket, name):  # Only Linux has all of them.
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def raise_if_from_signal(error: Exception) -> None:
    """Raise a caught ``error`` again if it is an OSError that no system call has reported. The
    handler of an alarm often raises ``TimeoutError``, which must not pass for a network failure."""
    if isinstance(error, OSError) and error.errno is None:
        raise error


def poll(sock: socket.socket, seconds: float, *, writing: bool) -> bool:
    """Return whether a socket becomes readable, or writable, within this time. A socket that has
    failed or ended counts as both."""
    # Use `select` only on Windows, which lacks `poll`. Elsewhere, `select` fails for file
    # descriptors of 1,024 and above.
    if not hasattr(select, "poll"):
        readers, writers = ([], [sock]) if writing else ([sock], [])
        return any(select.select(readers, writers, [sock], seconds))
    poller = select.poll()
    poller.register(sock, select.POLLOUT if writing else select.POLLIN)
    return bool(poller.poll(seconds * 1000))


class IdleSockets:
    """The pool of idle connections to gateways. Threads share this object without a lock, so each
    update is a single operation."""

    def __init__(self) -> None:
        self._by_peer: dict[str, list[tuple[socket.socket, float]]] = {}
        """The idle sockets of each gateway, each with the time of its last use. The most recently
        used socket comes last."""
        self._closed = False

    def take(self, peer: str) -> socket.socket | None:
        """Remove and return a connection to this gateway that can be reused, if there is one."""
        idle = self._by_peer.get(peer)
        while idle:
            try:
                sock, used = idle.pop()
            except IndexError:  # Another thread has taken the last one.
                break
            # An idle socket is readable if the other side has closed it. A write that was sent on
            # it would fail with an unknown outcome.
            if time.monotonic() - used < KEPT_S and not poll(sock, 0, writing=False):
                return sock
            sock.close()
        return None

    def put(self, peer: str, sock: socket.socket) -> None:
        """Keep a connection for a later request, or close it if :meth:`close` was called."""
        self._by_peer.setdefault(peer, []).append((sock, time.monotonic()))
        if self._closed:
            self.close()

    def close(self) -> None:
        """Close all connections, and those that are put here later. This sends nothing, not even
        the end of a TLS session, so a forked child can close its copies."""
        self._closed = True
        for idle in list(self._by_peer.values()):
            with contextlib.suppress(IndexError):
                while True:
                    idle.pop()[0].close()
