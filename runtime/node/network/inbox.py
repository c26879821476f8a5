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
    refused: int
    since: float
    until: float = 0.0
    term: float = bounds.BAN / 2


class Bans:
    """The peers that flooded, and until when each is not let in."""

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
                # Forget the oldest offence whose ban is over; with none of them, the oldest one.
                over = (offender for offender, it in self._offences.items() if now >= it.until)
                del self._offences[next(over, next(iter(self._offences)))]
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
    """Delivers messages and counts events. ``offer`` queues an input for the engine unless it is
    full, ``known`` returns its known peers, ``admits`` is the keyring's, and ``disconnect`` is
    called with a peer that floods."""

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
        self._seen: tuple[str, ...] = ()
        self._kept: frozenset[str] = frozenset()
        self._bans = Bans()
        self.disconnect: Callable[[str], None] = lambda _peer: None
        self.counters: Counter[str] = Counter()

    def known(self) -> frozenset[str]:
        """The engine's known peers and the bootstrap peers."""
        now = self._known()
        # The engine makes a new tuple when it learns of a peer, so comparing identities is enough.
        if now is not self._seen:
            self._seen = now
            self._kept = frozenset(now) | self._book.bootstrap
        return self._kept or self._book.bootstrap

    def message(self, sender: str, message: Message) -> bool:
        """Pass on one message of ``sender``. Returns False if the engine does not take it."""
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
        """Whether all that comes from this peer is dropped, also if another one passes it on."""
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
