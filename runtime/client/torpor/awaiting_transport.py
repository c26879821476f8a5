"""The asynchronous transport, which sends one HTTP request to one gateway.

General HTTP libraries took more CPU time for a request than the server needs for a point read. This
transport has only what calls to a gateway need, and leaves the parsing to httptools (llhttp).

:mod:`torpor.blocking_transport` is generated from this module, so run ``make client`` after
changing it.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import time
from typing import Any, Final

from torpor.awaiting_io import AsyncPermits, next_piece, resolve, wait_for
from torpor.calls import Call
from torpor.policy import Answered, Failed, Send
from torpor.sockets import SILENT_S, IdleSockets, configure, is_large, poll, raise_if_from_signal
from torpor.wire import Address, ClientHeaders, NetworkError, Response, address_of, request_head

_RECEIVE_BYTES: Final = 1 << 16
_LONGEST_WAIT_S: Final = 3600.0
"""The longest single wait, in seconds. A longer wait is split into parts, because the operating
system's timeouts have a limited range."""
_PROBE_AFTER_S: Final = 1.0
"""Seconds without a response after which a health check is sent, to see whether the gateway is
frozen. This is done only for a gateway that was chosen as the database's likely leader."""
_PROBE: Final = Call("GET", "/healthz", bytes)
_SHORT_CONNECT_S: Final = 0.25
"""The connection timeout while there is something else to try: another IP address of the host (RFC
8305, section 5), or the usual gateway if this one was tried only as the likely leader."""


class _TimedOut(NetworkError):
    """One of the client's own deadlines has passed. Python's ``TimeoutError`` cannot be used for
    this, because it is also raised for a connection that the kernel has ended."""


class AsyncTransport:
    """The HTTP connections of a client, which are opened when a request needs them. A forked child
    can go on using this object.

    Args:
        tls: The context for https addresses.
        connections: The maximum number of requests at a time. Each has a connection to itself.
            None means no limit.
    """

    def __init__(self, tls: ssl.SSLContext | None, connections: int | None) -> None:
        self._tls = tls
        self._connections = connections
        self._permits = AsyncPermits(connections or 0)
        self._idle = IdleSockets()
        self._pid = os.getpid()

    async def send(self, call: Call[Any], send: Send, headers: ClientHeaders) -> Answered | Failed:
        """Send a call once, to one gateway.

        A failure of the network is returned, and says whether a byte of the request may have been
        sent. An error of the call's ``upload`` or ``sink`` is raised."""
        deadline = time.monotonic() + send.timeout
        if self._pid != os.getpid():
            # This process is a forked child. If it used the sockets that it has inherited, it could
            # read its parent's responses.
            self.close()
            self._permits = AsyncPermits(self._connections or 0)
            self._pid = os.getpid()
        if self._connections is None:
            return await self._exchange(call, send, headers, deadline)
        permits = self._permits
        held: list[None] = []
        try:
            await permits.acquire(held, min(send.timeout, _LONGEST_WAIT_S))
            if not held:
                why = "all connections of this client are in use"
                return Failed(time.monotonic(), sent=False, why=why)
            return await self._exchange(call, send, headers, deadline)
        finally:
            if held:
                permits.release()

    def close(self) -> None:
        """Close the idle connections now, and each busy connection when its request ends. A later
        request opens new connections."""
        idle = self._idle
        self._idle = IdleSockets()
        idle.close()

    async def _exchange(
        self, call: Call[Any], send: Send, headers: ClientHeaders, deadline: float
    ) -> Answered | Failed:
        address = address_of(send.peer)
        large = is_large(call)
        idle = self._idle
        sock = None if large else idle.take(send.peer)
        if sock is None:
            seconds = _SHORT_CONNECT_S if send.is_shortcut else SILENT_S
            try:
                sock = await _connect(address, self._tls, seconds, deadline, large=large)
            except (OSError, NetworkError) as error:
                raise_if_from_signal(error)
                return Failed(time.monotonic(), sent=False, why=str(error))
        reusable = False
        try:
            was_fully_sent = await _send_request(
                sock, request_head(call, address, headers), call, deadline
            )
            if send.has_alternative:
                await self._wait_unless_frozen(sock, send.peer, deadline)
            else:
                await _wait(sock, deadline, writing=False)
            response = await _receive_response(sock, call, deadline)
            reusable = was_fully_sent and response.keep_alive and not large
        except NetworkError as error:
            late = isinstance(error, _TimedOut)
            return Failed(time.monotonic(), sent=True, why=str(error), late=late)
        finally:
            # After any exception, including a cancellation, the response may still arrive. Close
            # the connection then, or its next request would receive that response.
            if reusable:
                idle.put(send.peer, sock)
            else:
                sock.close()
        body = b"".join(response.parts)
        return Answered(time.monotonic(), response.status, response.headers, body)

    async def _wait_unless_frozen(self, sock: socket.socket, peer: str, deadline: float) -> None:
        """Wait until a response begins. Raises :class:`NetworkError` if the gateway responds to
        nothing at all, and :class:`_TimedOut` at the deadline.

        The kernel of a frozen process still acknowledges packets, so only a second request can tell
        such a gateway from a slow statement."""
        while deadline - time.monotonic() > _PROBE_AFTER_S + SILENT_S:
            if await wait_for(sock, _PROBE_AFTER_S, writing=False):
                return
            silent_at = time.monotonic() + SILENT_S
            probe = await self._exchange(_PROBE, Send(peer, SILENT_S), ClientHeaders(""), silent_at)
            # A probe that fails before its timeout proves nothing, because a node that is shutting
            # down refuses new connections, but still completes its running requests.
            is_silent = isinstance(probe, Failed) and probe.now >= silent_at
            if is_silent and not poll(sock, 0, writing=False):
                raise NetworkError(f"the gateway did not respond to a health check in {SILENT_S} s")
        await _wait(sock, deadline, writing=False)


async def _connect(
    address: Address, tls: ssl.SSLContext | None, seconds: float, deadline: float, *, large: bool
) -> socket.socket:
    """Connect to the first IP address of a gateway that accepts within ``seconds``. Raises OSError
    and :class:`NetworkError`."""
    failure: Exception = NetworkError("the host name has no IP address")
    addresses = await resolve(address.host, address.port, deadline - time.monotonic())
    attempts = [(entry, seconds) for entry in addresses]
    if len(addresses) > 1 and seconds > _SHORT_CONNECT_S:
        # Try each address briefly first. Otherwise a network that drops IPv6 packets would delay
        # each new connection by the full timeout.
        attempts = [(entry, _SHORT_CONNECT_S) for entry in addresses] + attempts
    for (family, kind, protocol, _, ip_address), timeout in attempts:
        with contextlib.ExitStack() as unless_connected:
            try:
                sock = unless_connected.enter_context(socket.socket(family, kind, protocol))
                configure(sock, large=large)
                with contextlib.suppress(BlockingIOError):
                    sock.connect(ip_address)
                await _wait(sock, min(deadline, time.monotonic() + timeout), writing=True)
                if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                    raise OSError(code, os.strerror(code))
            except (OSError, NetworkError) as error:
                raise_if_from_signal(error)
                failure = error
                continue
            if address.tls:
                assert tls is not None  # A client loads the system's certificates by default.
                sock = tls.wrap_socket(
                    sock, server_hostname=address.host, do_handshake_on_connect=False
                )
                unless_connected.enter_context(sock)
                await _handshake(sock, min(deadline, time.monotonic() + SILENT_S))
            unless_connected.pop_all()
            return sock
    raise failure


async def _handshake(sock: ssl.SSLSocket, deadline: float) -> None:
    while True:
        try:
            return sock.do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as blocked:
            await _wait(sock, deadline, writing=isinstance(blocked, ssl.SSLWantWriteError))


async def _send_request(sock: socket.socket, head: bytes, call: Call[Any], deadline: float) -> bool:
    """Send a request, and return whether all of it was sent. A gateway that rejects a request may
    close the connection before the end of the body. Its response can still be read in that case."""
    was_fully_sent = await _send_all(sock, head + call.body, deadline)
    if call.upload is not None:
        pieces = call.upload.pieces()
        while was_fully_sent and (piece := await next_piece(pieces)):
            was_fully_sent = await _send_all(sock, piece, deadline)
    return was_fully_sent


async def _send_all(sock: socket.socket, data: bytes, deadline: float) -> bool:
    """Send all of the data. Returns False if the connection ends first."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[sock.send(rest) :]
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError) as blocked:
            await _wait(sock, deadline, writing=not isinstance(blocked, ssl.SSLWantReadError))
        except OSError as error:
            raise_if_from_signal(error)
            return False
    return True


async def _receive_response(sock: socket.socket, call: Call[Any], deadline: float) -> Response:
    response = Response()
    while True:
        try:
            data = sock.recv(_RECEIVE_BYTES)
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError) as blocked:
            await _wait(sock, deadline, writing=isinstance(blocked, ssl.SSLWantWriteError))
            continue
        except OSError as error:
            raise_if_from_signal(error)
            raise NetworkError(str(error)) from None
        response.feed(data)
        if call.sink is not None and response.status == 200:
            call.sink(b"".join(response.parts))
            response.parts.clear()
        if response.complete:
            return response
        if time.monotonic() >= deadline:
            raise _TimedOut("the response did not end in time")


async def _wait(sock: socket.socket, deadline: float, *, writing: bool) -> None:
    """Wait until a socket is readable, or writable. Raises :class:`_TimedOut` at the deadline."""
    while (seconds := deadline - time.monotonic()) > 0:
        if await wait_for(sock, min(seconds, _LONGEST_WAIT_S), writing=writing):
            return
    raise _TimedOut("the gateway did not respond in time")
