"""The one interface through which the node sends to other nodes.

It hides libp2p. Sending never waits and never reports a loss, because the protocol deals with
losses. If libp2p itself fails, it is restarted: the connections are lost, but the node keeps
running.
"""

from __future__ import annotations

import importlib
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

import structlog
import trio

from protocol.inputs import Input
from protocol.wire.messages import Heartbeat, Message
from runtime.common.machine import threads
from runtime.common.machine.loading import uncollected
from runtime.node.network import bounds
from runtime.node.network.addresses import CannotListen, PeerAddress
from runtime.node.network.book import AddressBook
from runtime.node.network.identity import Identity
from runtime.node.network.inbox import Inbox
from runtime.node.network.outbox import Outbox
from runtime.node.network.rpc import Handler, PeerRejected, PeerUnreachable, Rpc

__all__ = ["Network", "PeerRejected", "PeerUnreachable"]

log = structlog.stdlib.get_logger("transport")


class Network:
    """Carries messages to other nodes. It never waits and never reports a loss, since the protocol
    copes with lost messages.

    Args:
        identity: This node's key and the cluster secret.
        listen: The addresses to bind, from ``addresses.check_listen``.
        book: The addresses to dial.
        offer: Queues an input for the engine. Returns False if the queue is full.
        known: Returns the peers for which connection slots are reserved.
        max_connections: The limit on connections to other nodes.
        discovery_interval: The longest backoff between two dials of a peer, in seconds.
    """

    def __init__(
        self,
        identity: Identity,
        listen: tuple[PeerAddress, ...],
        book: AddressBook,
        *,
        offer: Callable[[Input], bool],
        known: Callable[[], tuple[str, ...]],
        max_connections: int,
        discovery_interval: float,
    ) -> None:
        self._identity: Final = identity
        self._listen: Final = listen
        self._book: Final = book
        self._known: Final = known
        self._max_connections: Final = max_connections
        self._discovery_interval: Final = discovery_interval
        self._inbox = Inbox(offer, known, book, identity.keyring.admits)
        self._rpc = Rpc()
        self._broadcasts = Outbox(bounds.BROADCASTS, bounds.STALE)
        self._outboxes: dict[str, Outbox] = {}
        self._session: Any = None

    def send(self, to: str, message: Message) -> None:
        """Queue a message for the peer ``to``, without waiting. If the peer is not connected, the
        message stays queued for up to ``bounds.STALE`` seconds, and is then dropped."""
        if to not in self._outboxes and len(self._outboxes) >= bounds.PEERS:
            self._inbox.count("unsent")
            return
        self._outbox(to).put(message, trio.current_time())

    def broadcast(self, message: Message) -> None:
        """Send to all peers: first over the persistent stream to each that is connected, then by
        gossip, if one of the known peers is not.

        Gossip alone is not enough. It is slower, because it signs, and it silently loses messages
        while its mesh forms. And a node's direct answer must not overtake the request that the node
        broadcast a moment before. Where everybody is connected, gossip would only bring everything
        a second time, and on a busy node a minute later. Heartbeats are always gossiped too, so
        that they reach the nodes that this one does not know yet.
        """
        now = trio.current_time()
        connected = self.connected()
        for peer in connected:
            self._outbox(peer).put(message, now)
        all_connected = connected.union((self._identity.peer,)).issuperset(self._known())
        if not all_connected or type(message) is Heartbeat:
            self._broadcasts.put(message, now)

    async def request(self, peer: str, kind: str, payload: bytes, within: float) -> bytes:
        """Send a request to ``peer``, and wait up to ``within`` seconds for its response. Each
        payload has at most ``bounds.REQUEST_BYTES``. Raises :class:`PeerUnreachable` or
        :class:`PeerRejected`."""
        return await self._rpc.request(self._open_request, peer, kind, payload, within)

    def serve(self, kind: str, handler: Handler) -> None:
        """Answer requests of ``kind`` with the result of ``await handler(sender, payload)``. The
        handler raises :class:`PeerRejected` to reject one."""
        self._rpc.serve(kind, handler)

    @property
    def counters(self) -> Counter[str]:
        """The counts of the network's events since the node started, by name, such as messages that
        were received or dropped."""
        return self._inbox.counters + Counter(
            unsent=sum(outbox.dropped for outbox in self._outboxes.values()),
            unbroadcast=self._broadcasts.dropped,
        )

    def connected(self) -> frozenset[str]:
        """The peers that have a connection now. This does not show that they are alive; heartbeats
        do."""
        return frozenset() if self._session is None else self._session.connected()

    def _outbox(self, peer: str) -> Outbox:
        outbox = self._outboxes.get(peer)
        if outbox is None:
            outbox = self._outboxes[peer] = Outbox(bounds.OUTBOX, bounds.STALE)
        return outbox

    async def _open_request(self, peer: str) -> Any:
        if self._session is None:
            raise PeerUnreachable("the network is not up yet")
        return await self._session.open_request(peer)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run libp2p until cancelled, and restart it if it fails. ``task_status`` is notified once
        the node listens. Raises :class:`CannotListen` if an address is taken before it has ever
        listened."""
        # Import libp2p in a thread, because that takes 0.5-0.9 s, and the gateway's workers start
        # meanwhile.
        session = await threads.run(_load_session, abandon_on_cancel=True)
        listened = False

        def up(current: Any) -> None:
            nonlocal listened
            self._session = current
            if not listened:
                listened = True
                task_status.started()

        while True:
            current = session.Session(
                self._identity,
                self._listen,
                self._book,
                self._inbox,
                self._rpc,
                self._broadcasts,
                self._outbox,
                max_connections=self._max_connections,
                discovery_interval=self._discovery_interval,
            )
            try:
                await current.run(partial(up, current))
            except Exception as error:
                taken = _find_listen_error(error)
                if taken is not None and not listened:
                    raise taken from None
                # libp2p has a fault that no guard caught, so all of it is started again.
                log.exception("libp2p ended", because=repr(error)[:200])
                self._inbox.count("restarts")
            self._session = None
            await trio.sleep(bounds.RESTART)


def _find_listen_error(error: BaseException) -> CannotListen | None:
    if isinstance(error, CannotListen):
        return error
    if isinstance(error, BaseExceptionGroup):
        inner_errors = cast("BaseExceptionGroup[BaseException]", error).exceptions
        return next(
            (
                listen_error
                for inner in inner_errors
                if (listen_error := _find_listen_error(inner)) is not None
            ),
            None,
        )
    return None


def _load_session() -> Any:
    with uncollected():
        # libp2p builds resolvers of dnspython, the first one when it is imported, and they fail if
        # /etc/resolv.conf names no server. They are never used, because libp2p only gets addresses
        # that the system's resolver has returned. So they need not read that file.
        resolver: Any = importlib.import_module("dns.asyncresolver").Resolver
        resolver.read_resolv_conf = _ignore_file
        return importlib.import_module("runtime.node.network.session")


def _ignore_file(_resolver: object, _file: object) -> None:
    """Do nothing. This replaces dnspython's ``read_resolv_conf``, which fails if
    ``/etc/resolv.conf`` names no server."""
