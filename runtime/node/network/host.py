"""A libp2p host, with guards against the faults that were measured in libp2p.

Connections only use Noise within the cluster's private network, and only peers that the keyring
admits get past a handshake (P77). Nothing that a peer does raises an exception in one of
libp2p's own tasks, where it would end the process. The connections and streams of one peer are
bounded.

This imports libp2p. Only :mod:`runtime.node.network.session` may import it.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import structlog
import trio
from libp2p import new_host
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_x25519
from libp2p.custom_types import THandler, TProtocol
from libp2p.identity.identify.identify import ID as IDENTIFY
from libp2p.identity.identify_push.identify_push import ID_PUSH
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.exceptions import SwarmException
from libp2p.peer.id import ID
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as Noise
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.transport.tcp import tcp as libp2p_tcp
from multiaddr import Multiaddr

from runtime.common.machine import timeouts
from runtime.common.settings import logs
from runtime.node.network import bounds
from runtime.node.network.addresses import PeerAddress
from runtime.node.network.admission import Pending, Rejected, Slots
from runtime.node.network.identity import Identity
from runtime.node.network.inbox import Inbox
from runtime.node.network.keyring import PROOF_BYTES, Keyring
from runtime.node.network.muxer import Muxer

_UNLIMITED: Final = 1_000_000
"""The value for libp2p's own connection limits, which disables them in effect. They also count
connections that must not count, so only our own limits apply."""

log = structlog.stdlib.get_logger("transport")

logs.capture_libp2p()


def _reuse_address_only(sock: Any) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


# libp2p sets SO_REUSEPORT for hole punching. Two nodes could then bind one port without an error,
# and would share its connections.
libp2p_tcp._set_reuse_flags = _reuse_address_only  # pyright: ignore[reportPrivateUsage]


def _enable_keepalive(stream: Any) -> None:
    """Let TCP notice a hung or vanished peer. By default it never does."""
    sock = stream.stream.socket
    for option, value in zip(
        ("TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT"), bounds.KEEPALIVE, strict=True
    ):
        sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(bounds.USER_TIMEOUT * 1000))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


class _Tcp(libp2p_tcp.TCP):
    def create_listener(self, handler_function: THandler) -> libp2p_tcp.TCPListener:
        async def handle(stream: Any) -> None:
            _enable_keepalive(stream)
            await handler_function(stream)

        return super().create_listener(handle)

    async def _dial_resolved(
        self, maddr: Multiaddr, source: tuple[str, int] | None = None
    ) -> RawConnection:
        raw: Any = await super()._dial_resolved(maddr, source)
        _enable_keepalive(raw.stream)
        return raw


class Handshake(Noise):
    """The Noise handshake, after which both sides exchange proofs that they have the cluster secret
    (:mod:`runtime.node.network.keyring`). A peer that the keyring does not admit is
    disconnected."""

    def __init__(self, key: Any, keyring: Keyring) -> None:
        super().__init__(key, noise_privkey=create_x25519().private_key)
        self._keyring: Final = keyring

    async def secure_inbound(self, conn: Any) -> Any:
        return await self._greet(await super().secure_inbound(conn))

    async def secure_outbound(self, conn: Any, peer_id: ID) -> Any:
        return await self._greet(await super().secure_outbound(conn, peer_id))

    async def _greet(self, secured: Any) -> Any:
        me = str(self.local_peer)
        peer = str(secured.get_remote_peer())
        await secured.write(self._keyring.greeting(me, peer))
        head = await secured.read(2)
        if not self._keyring.greeted(me, peer, head + await secured.read(head[1] * PROOF_BYTES)):
            await secured.close()
            raise SwarmException(f"{peer} and this node do not share the current cluster secret")
        return secured


class Host:
    """A libp2p host that limits the connections and streams of each peer. Connections are closed by
    background tasks in ``nursery``, because libp2p's ``close`` can hang."""

    def __init__(
        self,
        identity: Identity,
        listen: tuple[PeerAddress, ...],
        slots: Slots,
        inbox: Inbox,
        nursery: trio.Nursery,
    ) -> None:
        key = create_new_key_pair(identity.key)
        self.listen: Final = [Multiaddr(str(address)) for address in listen]
        self.libp2p: Any = new_host(
            key_pair=key,
            # By default libp2p accepts plaintext, too.
            sec_opt={NOISE: Handshake(key, identity.keyring)},
            muxer_opt={TProtocol(YAMUX): Muxer},
            psk=identity.secret.hex(),
            transports=[_Tcp()],
            connection_config=ConnectionConfig(
                max_connections=_UNLIMITED,
                min_connections=0,
                low_watermark=0,
                high_watermark=_UNLIMITED,
                max_connections_per_peer=_UNLIMITED,
                inbound_upgrade_timeout=bounds.UPGRADE_TIMEOUT,
                outbound_upgrade_timeout=bounds.UPGRADE_TIMEOUT,
                outbound_stream_protocol_negotiation_timeout=bounds.NEGOTIATION_TIMEOUT,
                inbound_stream_protocol_negotiation_timeout=bounds.NEGOTIATION_TIMEOUT,
            ),
        )
        self.network: Any = self.libp2p.get_network()
        # All peers share the resource manager's limits, so one peer that uses them up would lock
        # the others out.
        self.network.set_resource_manager(None)
        # libp2p need not retry, because our own loop dials again.
        self.network.retry_config = RetryConfig(max_retries=0)
        # Disable libp2p's automatic dialling. It would dial every peer that it learns of, up to
        # half of `high_watermark`, even though `min_connections` and `low_watermark` are 0.
        self.network.auto_connector.maybe_connect = _no_auto_connect
        self._me = identity.peer
        self._slots: Final = slots
        self._pending = Pending()
        self._inbox: Final = inbox
        self._nursery: Final = nursery
        self._streams: Counter[str] = Counter()
        self._add_conn = self.network.add_conn
        self._on_stream = self.network.common_stream_handler
        self.network.add_conn = self._admit
        self.network._handle_inbound_connection = self._accept
        self.network.set_stream_handler(self._serve)
        # Disable libp2p's identify protocol. It runs in a system task, where an exception ends the
        # process, and it only sends addresses that our signed heartbeats carry anyway. Inbound
        # identify requests are still answered.
        self.libp2p._schedule_identify = _no_identify
        self.libp2p.remove_stream_handler(ID_PUSH)
        assert IDENTIFY in self.libp2p.multiselect.handlers

    async def _accept(self, stream: Any, maddr: Multiaddr) -> None:
        """Handle an inbound connection until it ends. libp2p's own method never frees the slot of a
        connection, so a node could accept only 250 connections until its next restart."""
        address = stream.get_remote_address()
        muxed: Any = None
        with (
            trio.CancelScope() as scope,
            self._pending.track(address[0] if address else "", scope.cancel),
        ):
            try:
                muxed = await self.network.upgrade_inbound_raw_conn(
                    RawConnection(stream, False), maddr
                )
            except Exception as error:
                self._inbox.count("connections_refused")
                log.debug("connection refused", address=str(address), because=repr(error)[:200])
        if muxed is not None:
            await muxed.event_closed.wait()

    async def _admit(self, muxed: Any, direction: str = "unknown") -> Any:
        """Register a connection whose peer has just been authenticated. If the peer is this node or
        is banned, or if no connection slot is free, close the connection and raise
        ``SwarmException``."""
        peer = str(muxed.peer_id)
        try:
            if peer == self._me:
                raise Rejected("this node itself")
            if self._inbox.banned(peer):
                raise Rejected("it flooded, or lacks the current cluster secret")
            self._slots.enter(muxed, peer, lambda: self.close_soon(muxed))
        except Rejected as rejection:
            await _close(muxed)
            raise SwarmException(f"{peer}: {rejection}") from None
        try:
            return await self._add_conn(muxed, direction)
        except BaseException:
            self._slots.leave(muxed)
            raise

    async def _serve(self, stream: Any) -> None:
        """Run the handler of an inbound stream, unless the peer is banned or has too many streams.
        Any exception of the handler is caught, because it would otherwise end the process."""
        peer = str(stream.muxed_conn.peer_id)
        if self._streams[peer] >= bounds.STREAMS_PER_PEER or self._inbox.banned(peer):
            self._inbox.count("streams_refused")
            await stream.reset()
            return
        self._streams[peer] += 1
        try:
            await self._on_stream(stream)
        except Exception as error:
            log.debug("stream ended", peer=peer, because=repr(error)[:200])
        finally:
            await stream.reset()  # This does nothing if the handler has closed the stream.
            self._streams[peer] -= 1
            if not self._streams[peer]:
                del self._streams[peer]

    def handle(self, protocol: str, on_stream: Callable[[str, Any], Any]) -> None:
        """Pass inbound streams of a protocol to ``on_stream(sender, stream)``."""

        async def handler(stream: Any) -> None:
            await on_stream(str(stream.muxed_conn.peer_id), stream)

        self.libp2p.set_stream_handler(TProtocol(protocol), handler)

    async def open_stream(self, peer: str, protocol: str) -> Any:
        """Open a stream on the newest connection to a peer; an older one may be dead without
        showing it. Raises what libp2p raises."""
        connections = self.connections(peer)
        if not connections:
            raise SwarmException(f"{peer} is not connected")
        # Shield the opening from cancellation. libp2p loses track of a stream that is cancelled
        # while it opens, and that stream would count against the limits at both ends for seconds.
        try:
            with timeouts.fail_after(bounds.WRITE_TIMEOUT, shield=True):
                stream = await connections[-1].new_stream()
        except trio.TooSlowError:
            # The connection is hung, and only closing it frees the half-opened stream.
            self.close_soon(connections[-1].muxed_conn)
            raise
        try:
            await self.libp2p.multiselect_client.select_one_of(
                [TProtocol(protocol)],
                MultiselectCommunicator(stream),
                int(bounds.NEGOTIATION_TIMEOUT),
            )
        except BaseException:
            await stream.reset()
            raise
        stream.set_protocol(TProtocol(protocol))
        return stream

    async def dial(self, peer: str, address: str) -> None:
        """Make one attempt to connect to ``peer`` at ``address``. This bypasses libp2p's own
        backoff, which would not dial a peer for a minute after a failure."""
        await self.network.dial_addr(Multiaddr(address), ID.from_base58(peer))

    def listens(self) -> bool:
        """Whether every listen address is bound. libp2p starts as long as one of them is, and does
        not report the others."""
        return all(str(address) in self.network.listeners for address in self.listen)

    def connections(self, peer: str) -> list[Any]:
        """Return the open connections to ``peer``, with the newest last."""
        return [
            connection
            for connection in self._all()
            if str(connection.muxed_conn.peer_id) == peer and not connection.is_closed
        ]

    def connected(self) -> set[str]:
        """Return the ids of the peers that have an open connection."""
        return {
            str(connection.muxed_conn.peer_id)
            for connection in self._all()
            if not connection.is_closed
        }

    def _all(self) -> list[Any]:
        return [
            connection for of_peer in self.network.connections.values() for connection in of_peer
        ]

    def close_soon(self, muxed: Any) -> None:
        self._nursery.start_soon(_close, muxed)

    def disconnect(self, peer: str) -> None:
        """Close all connections to a peer, without waiting for it."""
        for connection in self.connections(peer):
            self.close_soon(connection.muxed_conn)

    async def close(self) -> None:
        """Close all connections at the same time (libp2p closes one after the other, 0.1 s each),
        then release the ports. The time is bounded."""
        with trio.move_on_after(bounds.GRACEFUL_CLOSE):
            async with trio.open_nursery() as closing:
                for connection in self._all():
                    closing.start_soon(_close, connection.muxed_conn)
        with trio.move_on_after(bounds.GRACEFUL_CLOSE), suppress(Exception):
            await self.libp2p.close()

    def tidy(self) -> None:
        """Free the slots of connections that have ended without a notification. Also close the
        connections that have too much unread data, and those of peers that are banned or that a
        rotation of the secret has left out. The session calls this periodically."""
        for muxed in self._slots.handles():
            if muxed.is_closed:
                self._slots.leave(muxed)
            elif self._inbox.banned(str(muxed.peer_id)):
                self.close_soon(muxed)
            elif sum(map(len, muxed.stream_buffers.values())) > bounds.UNREAD:
                self._inbox.count("hoarders")
                self.close_soon(muxed)


async def _no_auto_connect() -> None:
    """Do nothing. This replaces the function with which libp2p dials peers by itself."""


def _no_identify(_peer: ID, *, reason: str) -> None:
    """Do nothing. This replaces the function with which libp2p starts its identify protocol."""


async def _close(muxed: Any) -> None:
    try:
        with trio.move_on_after(bounds.CLOSE_TIMEOUT), suppress(Exception):
            await muxed.close()
    finally:
        if not muxed.is_closed:
            await muxed.cut()
