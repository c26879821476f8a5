"""One run of libp2p: it dials peers, publishes broadcasts and serves the streams.

A peer that comes back is reached within a second or two, however it went away. Our code never
raises inside libp2p.

This imports libp2p, which takes 0.5-0.9 s, so :mod:`runtime.node.network.network` loads it in a
thread.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import structlog
import trio
from attrs import define
from libp2p.abc import INetConn, INetStream, INetwork, INotifee
from libp2p.tools.anyio_service import background_trio_service
from multiaddr import Multiaddr

from protocol.wire import codec
from runtime.common.machine import threads, timeouts
from runtime.common.requests.rates import Rates
from runtime.node.network import bounds, direct, rpc
from runtime.node.network.addresses import CannotListen, PeerAddress, numeric
from runtime.node.network.admission import Slots
from runtime.node.network.book import AddressBook
from runtime.node.network.gossip import TOPIC, Gossip, router
from runtime.node.network.host import Host
from runtime.node.network.identity import Identity
from runtime.node.network.inbox import Inbox
from runtime.node.network.outbox import Outbox
from runtime.node.network.rpc import Rpc
from torpor.backoff import Backoff

log = structlog.stdlib.get_logger("transport")


@define
class _Redial:
    """The schedule for dialling one peer. ``at`` is the earliest time of the next dial, on trio's
    clock, and ``backoff`` gives the pause after each failure."""

    backoff: Backoff
    at: float = 0.0


class Session:
    """One libp2p host, and the tasks that dial peers and send messages through it. ``broadcasts``
    is the queue of messages to gossip, and ``outbox`` returns the queue for one peer. ``Network``
    describes the settings."""

    def __init__(
        self,
        identity: Identity,
        listen: tuple[PeerAddress, ...],
        book: AddressBook,
        inbox: Inbox,
        rpc: Rpc,
        broadcasts: Outbox,
        outbox: Callable[[str], Outbox],
        *,
        max_connections: int,
        discovery_interval: float,
    ) -> None:
        self._identity: Final = identity
        self._listen: Final = listen
        self._book: Final = book
        self._inbox: Final = inbox
        self._rpc: Final = rpc
        self._broadcasts: Final = broadcasts
        self._outbox: Final = outbox
        self._limit: Final = max_connections
        self._max_backoff: Final = discovery_interval
        self._writers: dict[str, trio.CancelScope] = {}
        self._redials: dict[str, _Redial] = {}
        self._dialling: set[str] = set()
        self._dials = trio.CapacityLimiter(bounds.DIALS)
        self._changed = trio.Event()
        self._host: Host
        self._nursery: trio.Nursery

    async def run(self, up: Callable[[], None]) -> None:
        """Run until cancelled. ``up`` is called when the host listens and can receive broadcasts.
        Raises :class:`CannotListen`, or whatever ended libp2p."""
        async with trio.open_nursery() as self._nursery:
            slots = Slots(self._limit, self._inbox.known)
            host = self._host = Host(
                self._identity, self._listen, slots, self._inbox, self._nursery
            )
            self._inbox.disconnect = host.disconnect
            streams = direct.Direct(
                self._inbox, lambda peer: host.open_stream(peer, direct.PROTOCOL), host.close_soon
            )
            mesh = router(self._limit)
            gossip = Gossip(host.libp2p, mesh, self._inbox)
            host.handle(direct.PROTOCOL, streams.on_stream)
            host.handle(rpc.PROTOCOL, self._rpc.on_stream)
            host.network.register_notifee(_Notifee(self, streams, slots))
            async with (
                host.libp2p.run(listen_addrs=host.listen),
                background_trio_service(gossip),
                background_trio_service(mesh),
            ):
                try:
                    if not host.listens():
                        wanted = ", ".join(str(address) for address in self._listen)
                        raise CannotListen(
                            f"cannot listen on {wanted}: taken by another process; see "
                            "node.listen_addresses"
                        )
                    await gossip.wait_until_ready()
                    await gossip.subscribe(TOPIC)
                    self._nursery.start_soon(self._publish, gossip)
                    self._nursery.start_soon(self._maintain, gossip)
                    up()
                    await trio.sleep_forever()
                finally:
                    # Close the host while libp2p's own tasks still run, because closing hangs
                    # without them.
                    with trio.CancelScope(shield=True):
                        await host.close()

    async def open_request(self, peer: str) -> Any:
        """Wait until ``peer`` is connected, then open a stream to it for one request."""
        while not self._host.connections(peer):
            await self._changed.wait()
        return await self._host.open_stream(peer, rpc.PROTOCOL)

    def connected(self) -> frozenset[str]:
        return frozenset(self._writers)

    # libp2p calls these when a connection begins or ends.

    def on_connected(self, peer: str, streams: direct.Direct) -> None:
        self._changed.set()
        self._changed = trio.Event()
        self._redials.pop(peer, None)
        if peer in self._writers:
            return
        scope = self._writers[peer] = trio.CancelScope()
        self._nursery.start_soon(self._write, peer, streams, scope)
        log.info("peer connected", peer=peer)
        self._inbox.connected(peer)

    def on_disconnected(self, peer: str) -> None:
        scope = self._writers.get(peer)
        if scope is not None and not self._host.connections(peer):
            scope.cancel()

    async def _write(self, peer: str, streams: direct.Direct, scope: trio.CancelScope) -> None:
        try:
            with scope:
                await streams.write(peer, self._outbox(peer))
        finally:
            del self._writers[peer]
        log.info("peer disconnected", peer=peer)
        if self._host.connections(peer):  # The peer came back while the writer was ending.
            self.on_connected(peer, streams)

    # Background tasks.

    async def _publish(self, gossip: Gossip) -> None:
        own_rate = Rates[str](bounds.AUTHOR_RATE, bounds.OWN_BURST, 1)
        while True:
            message = await self._broadcasts.get()
            wait = own_rate.owed(self._identity.peer, trio.current_time())
            if wait:
                await trio.sleep(wait)
            try:
                data = codec.encode(message)
            except codec.CodecError as error:
                log.exception("message not sent", kind=type(message).__name__, because=str(error))
                continue
            await gossip.broadcast(data)
            self._inbox.count("broadcast")

    async def _maintain(self, gossip: Gossip) -> None:
        while True:
            self._dial_missing()
            self._host.tidy()
            gossip.forget_deliveries()
            if self._book.unsaved:
                await threads.run(self._book.save)
            await timeouts.sleep_until_poll(bounds.DIAL_INTERVAL)

    def _dial_missing(self) -> None:
        connected = self._host.connected()
        now = trio.current_time()
        for peer in self._book.peers():
            if len(connected) + len(self._dialling) >= self._limit:
                return
            first = _Redial(Backoff(bounds.DIAL_INTERVAL, self._max_backoff))
            redial = self._redials.setdefault(peer, first)
            if peer not in connected and peer not in self._dialling and now >= redial.at:
                self._dialling.add(peer)
                self._nursery.start_soon(self._dial, peer, redial)

    async def _dial(self, peer: str, redial: _Redial) -> None:
        try:
            async with self._dials:
                for address in await self._resolved(peer):
                    if self._host.connections(peer):
                        return
                    with trio.move_on_after(bounds.DIAL_TIMEOUT):
                        try:
                            await self._host.dial(peer, address)
                        except Exception as error:
                            log.debug(
                                "dial failed", peer=peer, address=address, because=repr(error)[:200]
                            )
                        else:
                            return
        finally:
            self._dialling.discard(peer)
            # Add jitter to the backoff. Otherwise two nodes that reject each other's simultaneous
            # dials would go on doing so for ever.
            redial.at = trio.current_time() + redial.backoff.next() * random.uniform(0.5, 1.0)

    async def _resolved(self, peer: str) -> list[str]:
        resolved: list[str] = []
        for address in self._book.addresses(peer):
            with trio.move_on_after(bounds.DIAL_TIMEOUT):
                try:
                    resolved += await numeric(address)
                except OSError as error:
                    log.debug("dial failed", peer=peer, address=address, because=str(error)[:200])
        return resolved


class _Notifee(INotifee):
    def __init__(self, session: Session, streams: direct.Direct, slots: Slots) -> None:
        self._session: Final = session
        self._streams: Final = streams
        self._slots: Final = slots

    async def connected(self, network: INetwork, conn: INetConn) -> None:
        # RuntimeError means that the node is ending, and that its nursery is closed.
        with suppress(RuntimeError):
            self._session.on_connected(str(conn.muxed_conn.peer_id), self._streams)

    async def disconnected(self, network: INetwork, conn: INetConn) -> None:
        self._slots.leave(conn.muxed_conn)
        self._session.on_disconnected(str(conn.muxed_conn.peer_id))

    async def opened_stream(self, network: INetwork, stream: INetStream) -> None:
        pass

    async def closed_stream(self, network: INetwork, stream: INetStream) -> None:
        pass

    async def listen(self, network: INetwork, multiaddr: Multiaddr) -> None:
        pass

    async def listen_close(self, network: INetwork, multiaddr: Multiaddr) -> None:
        pass
