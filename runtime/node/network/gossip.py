"""Broadcasts to all nodes, over gossipsub.

The sender of a broadcast is the peer that signed it, never the one that passed it on. A peer's rate
limit is checked before its broadcast is decoded, delivered or forwarded.

This imports libp2p. Only :mod:`runtime.node.network.session` may import it, which is itself loaded
in a thread.
"""

from __future__ import annotations

import functools
from typing import Any, Final

import structlog
import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from libp2p.pubsub import pubsub as libp2p_pubsub
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.rpc_queue import RpcQueue
from libp2p.pubsub.validators import signature_validator

from protocol import limits
from protocol.wire import codec
from runtime.common.requests.rates import Rates
from runtime.node.network import bounds
from runtime.node.network.duplicates import SeenBroadcasts, new_series
from runtime.node.network.inbox import Inbox

TOPIC: Final = "torpor/1"
PROTOCOL: Final = TProtocol("/meshsub/1.1.0")
_SIGNATURE: Final = 64
_SEQUENCE: Final = 8
_ID_LENGTH: Final = 64

log = structlog.stdlib.get_logger("transport")


def _ignore_peer_record(_frame: rpc_pb2.RPC, _host: IHost, _peer: ID) -> bool:
    """Skip the signed peer record of a frame, in place of libp2p's function that consumes it.
    Returning True lets libp2p process the rest of the frame."""
    return True


# libp2p hard-codes the length of its queues to 32, and silently loses bursts (measured: 10 of 500
# delivered).
_module: Any = libp2p_pubsub
_module.RpcQueue = functools.partial(
    RpcQueue, max_size=bounds.GOSSIP_QUEUE, max_message_size=bounds.RPC_BYTES
)
# Every frame carries a signed record of its sender's addresses. It costs the check of a second
# signature, and our own heartbeats have the addresses already. If a record is older than the last
# one, as after a clock was set back, libp2p ignores its sender for two hours.
_module.maybe_consume_signed_record = _ignore_peer_record
# `Gossip` delivers broadcasts straight to the inbox, so libp2p's channel for the subscription stays
# empty.
_module.SUBSCRIPTION_CHANNEL_SIZE = 1


def router(limit: int) -> GossipSub:
    """Return a gossipsub router with settings that suit a Torpor cluster. ``limit`` is the number
    of connections that this node may have."""
    return GossipSub(
        protocols=[PROTOCOL],
        # With a degree of 3 (low 2, high 4), ten nodes split into separate meshes for good in one
        # run of three. With these values, every node of a small cluster is in every other's mesh.
        degree=8,
        degree_low=6,
        degree_high=max(12, min(limit, 16)),
        # With the default interval of 120 s, a node that joins late is sent broadcasts that are 22
        # s old.
        heartbeat_interval=1,
        adaptive_gossip_enabled=False,  # Adaptive gossip stretches a heartbeat of 1 s to 30 s.
        # Spam protection drops a node's own broadcasts above 10 a second. `Gossip` applies our own
        # rate limits instead.
        spam_protection_enabled=False,
        # Eclipse protection rejects several peers of one address, such as nodes on one machine.
        eclipse_protection_enabled=False,
        prune_back_off=5,
        # With the default of 10 s, messages are lost for 8 s after subscribing again.
        unsubscribe_back_off=1,
    )


class Gossip(libp2p_pubsub.Pubsub):
    """libp2p's publish/subscribe service, changed to apply our rate limits and to deliver
    broadcasts straight to the :class:`Inbox`. Every broadcast must still be signed by its
    author."""

    def __init__(self, host: IHost, mesh: GossipSub, inbox: Inbox) -> None:
        super().__init__(
            host,
            mesh,
            strict_signing=True,
            max_subscriptions_per_peer=4,
            max_inbound_rpc_size=bounds.RPC_BYTES,
            allowed_topics={TOPIC},
        )
        # libp2p would begin the sequence numbers at the time in seconds. After a burst and a
        # restart, numbers were then reused, and 300 of 300 new messages were taken for duplicates.
        self.counter = new_series()
        self._seen_broadcasts = SeenBroadcasts()
        self._inbox = inbox
        self._supervised: set[ID] = set()
        self._forwarders = Rates[str](bounds.FORWARDER_RATE, bounds.FORWARDER_BURST, bounds.PEERS)
        self._authors = Rates[str](bounds.AUTHOR_RATE, bounds.AUTHOR_BURST, bounds.PEERS)
        self._unknown = Rates[str](
            bounds.UNKNOWN_AUTHOR_RATE, bounds.UNKNOWN_AUTHOR_BURST, bounds.PEERS
        )

    async def _handle_new_peer_with_retry(self, peer_id: ID, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Keep one outbound stream to a peer for as long as it is connected.

        libp2p's method gives up for good if a negotiation fails, and opens two streams if two
        connections begin together. It also notices a stream's end only when it next writes."""
        if peer_id in self._supervised:
            return
        self._supervised.add(peer_id)
        while self._peer_is_connected(peer_id):
            try:
                await self._handle_new_peer(peer_id)
                stream = self.peers[peer_id]
                try:
                    await stream.read(1)  # The peer sends nothing, so this waits for the end.
                finally:
                    await stream.reset()
            except Exception as error:
                log.debug("gossip stream ended", peer=str(peer_id), because=repr(error)[:200])
            self._handle_dead_peer(peer_id)
            await trio.sleep(bounds.REOPEN)
        self._supervised.remove(peer_id)

    async def handle_sending_messages(
        self, peer_id: ID, stream: INetStream, queue: RpcQueue
    ) -> None:
        """Reset the stream when libp2p stops writing to it, so that it is opened again."""
        await super().handle_sending_messages(peer_id, stream, queue)
        await stream.reset()

    def _forget_all_subscriptions(self, peer_id: ID) -> None:
        # libp2p calls this when our stream on an old connection fails. The peer has subscribed on
        # its new connection by then, and does not repeat that, so it would get no more gossip.
        if not self._peer_is_connected(peer_id):
            super()._forget_all_subscriptions(peer_id)

    def _is_subscribed_to_msg(self, msg: rpc_pb2.Message) -> bool:
        # libp2p calls this before it starts a task for the message. Malformed messages are rejected
        # here, because one frame may hold thousands of them.
        return (
            len(msg.topicIDs) == 1
            and msg.topicIDs[0] == TOPIC
            and len(msg.signature) == _SIGNATURE
            and len(msg.seqno) == _SEQUENCE
            and 0 < len(msg.from_id) <= _ID_LENGTH
            and len(msg.data) <= limits.MESSAGE_BYTES
        )

    async def push_msg(self, msg_forwarder: ID, msg: rpc_pb2.Message) -> None:
        """Handle one broadcast, our own or another node's. This replaces libp2p's method, in which
        a malformed key or a raising validator ends the process."""
        try:
            if msg_forwarder == self.my_id or self._receive(msg_forwarder, msg):
                self._seen_broadcasts.add(msg.from_id, int.from_bytes(msg.seqno))
                self._mark_msg_seen(msg)
                await self.router.publish(msg_forwarder, msg)
        except Exception as error:
            self._inbox.count("gossip_failed")
            log.debug(
                "broadcast not taken", forwarder=str(msg_forwarder), because=repr(error)[:200]
            )

    def _receive(self, forwarder: ID, msg: rpc_pb2.Message) -> bool:
        """Validate another node's broadcast, and deliver it to the engine. Returns True if it was
        delivered, in which case it is forwarded too. The cheapest checks come first."""
        inbox = self._inbox
        now = trio.current_time()
        forwarder_peer = str(forwarder)
        if not self._forwarders.take(forwarder_peer, now):
            inbox.rate_limited(forwarder_peer)
            return False
        # Consult libp2p's short-lived cache too. It catches duplicates from an author that has
        # begun more series than are remembered here.
        if self._seen_broadcasts.has(msg.from_id, int.from_bytes(msg.seqno)) or self._is_msg_seen(
            msg
        ):
            return False
        author_id = ID(msg.from_id)
        author = str(author_id)
        # The forwarder is authenticated, so its own broadcasts are rate-limited before the costly
        # check of the signature. Broadcasts of other authors are limited after that check.
        # Otherwise a peer that forges an author could use up that author's rate limit.
        is_from_author = author == forwarder_peer
        if author_id == self.my_id or inbox.banned(author):
            return False
        if is_from_author and not self._authors.take(author, now):
            inbox.rate_limited(author)
            return False
        if (
            not is_from_author
            and author not in inbox.known()
            and not self._unknown.take(forwarder_peer, now)
        ):
            inbox.count("gossip_limited")
            return False
        if not signature_validator(msg):
            inbox.count("gossip_unsigned")
            return False
        if not is_from_author and not self._authors.take(author, now):
            inbox.count("gossip_limited")
            return False
        try:
            message = codec.decode(msg.data)
        except codec.CodecError:
            inbox.count("undecodable")
            return False
        return inbox.message(author, message)

    def notify_subscriptions(self, publish_message: rpc_pb2.Message) -> None:
        """Override libp2p's delivery to subscribers with nothing, because :meth:`push_msg` has
        already delivered the message."""

    async def broadcast(self, data: bytes) -> None:
        """Sign ``data``, and gossip it to all nodes."""
        await self.publish(TOPIC, data)

    def forget_deliveries(self) -> None:
        """Free memory in the gossipsub router. Empty its ``recent_message_deliveries``, which grows
        for ever when adaptive gossip is off. Also empty the cache of up to 1,000 broadcasts with
        which libp2p would compare duplicates, because :meth:`push_msg` passes no duplicate on."""
        mesh: Any = self.router
        mesh.recent_message_deliveries.clear()
        mesh.equivocation_detection.clear()
