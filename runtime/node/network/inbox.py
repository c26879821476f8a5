"""Passes received messages to the engine, and bans peers that flood.

The network never blocks on the engine's queue: what does not fit is dropped and counted. A peer
that keeps exceeding its rate is disconnected, for twice as long each time."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Final

import structlog
import trio
from attrs import define

from protocol.inputs import Input, PeerConnected, Received
from protocol.wire.messages import Heartbeat, Message
from runtime.node.network import bounds
from runtime.node.network.book import AddressBook

log = structlog.stdlib.get_logger("transport")


@define
class _Offence:
    """One peer's violations of its rate limit. ``refused`` counts its rejected messages since the
    time ``since``. ``until`` is when its ban ends, and ``term`` is the length of its last ban in
    seconds, which each new ban doubles, up to a limit."""

    refused: int
    since: float
    until: float = 0.0
    term: float = bounds.BAN / 2


class Bans:
    """Tracks the peers that exceed their rate limit, and bans those that flood for a time."""

    def __init__(self) -> None:
        self._offences: OrderedDict[str, _Offence] = OrderedDict()

    def banned(self, peer: str, now: float) -> bool:
        offence = self._offences.get(peer)
        return offence is not None and now < offence.until

    def refused(self, peer: str, now: float) -> bool:
        """Count one message of ``peer`` that has exceeded its rate limit. Returns True if this
        message makes it a flood, and so begins a ban."""
        offence = self._offences.get(peer)
        if offence is None:
            if len(self._offences) >= bounds.PEERS:
                # The table is full. Forget the oldest peer that is not banned now, or the oldest of
                # all if every one is banned.
                not_banned = (
                    offender for offender, entry in self._offences.items() if now >= entry.until
                )
                del self._offences[next(not_banned, next(iter(self._offences)))]
            offence = self._offences[peer] = _Offence(0, now)
        if now - offence.since > bounds.BAN:
            offence.refused = 0
            offence.since = now
        offence.refused += 1
        if offence.refused <= bounds.FLOOD or now < offence.until:
            return False
        offence.term = min(bounds.BAN_MAX, 2 * offence.term)
        offence.refused = 0
        offence.until = now + offence.term
        return True


class Inbox:
    """Passes received messages to the engine, and counts the network's events.

    ``offer`` queues an input for the engine, and returns False if the queue is full. ``known``
    returns the peers that the engine knows, and ``admits`` whether the keyring admits a peer. The
    attribute ``disconnect`` is called with a peer that floods."""

    def __init__(
        self,
        offer: Callable[[Input], bool],
        known: Callable[[], tuple[str, ...]],
        book: AddressBook,
        admits: Callable[[str], bool] = lambda _peer: True,
    ) -> None:
        self._admits: Final = admits
        self._offer: Final = offer
        self._known: Final = known
        self._book: Final = book
        self._engine_peers: tuple[str, ...] = ()
        self._known_peers: frozenset[str] = frozenset()
        self._bans = Bans()
        self.disconnect: Callable[[str], None] = lambda _peer: None
        self.counters: Counter[str] = Counter()

    def known(self) -> frozenset[str]:
        """The engine's known peers and the bootstrap peers."""
        engine_peers = self._known()
        # The engine makes a new tuple when it learns of a peer, so comparing identities is enough.
        if engine_peers is not self._engine_peers:
            self._engine_peers = engine_peers
            self._known_peers = frozenset(engine_peers) | self._book.bootstrap
        return self._known_peers or self._book.bootstrap

    def message(self, sender: str, message: Message) -> bool:
        """Queue a message of ``sender`` for the engine. Returns False if it is dropped because the
        queue is full. The addresses in a heartbeat are also added to the address book."""
        if type(message) is Heartbeat:
            self._book.learn(sender, message.addresses)
        if not self._offer(Received(0, sender, message)):
            self.count("engine_busy")
            return False
        self.count("received")
        return True

    def connected(self, peer: str) -> None:
        """Notify the engine that the first connection to ``peer`` is up."""
        if not self._offer(PeerConnected(0, peer)):
            self.count("engine_busy")

    def banned(self, peer: str) -> bool:
        """Return whether ``peer`` is banned for flooding, or is not admitted by the keyring. Its
        messages are then dropped, even if another peer forwards them."""
        return self._bans.banned(peer, trio.current_time()) or not self._admits(peer)

    def rate_limited(self, peer: str) -> None:
        """Count a message of an authenticated peer that has exceeded its rate limit, and disconnect
        the peer if it floods."""
        self.count("gossip_limited")
        if self._bans.refused(peer, trio.current_time()):
            log.warning("peer disconnected", peer=peer, because="it floods")
            self.count("floods")
            self.disconnect(peer)

    def count(self, what: str, number: int = 1) -> None:
        self.counters[what] += number
