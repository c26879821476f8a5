"""A worker's copy of its node's read leases (P80). While a node has the lease of a database, no
other node can lead it, so reads with the default consistency need not go through Raft.

The node obtains one lease for all databases that it leads (:mod:`protocol.replica.lease`). It does
so only when a worker asks, and the worker asks again before the lease ends for as long as reads
come. So a busy node's reads never wait, and an idle node sends nothing.

Leases are measured on the monotonic clock, which stands still while the machine is suspended. The
other nodes' promises not to elect another leader expire meanwhile, so a suspension ends all leases.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define, field

from protocol import limits
from protocol.workers import LeaseGranted, LeaseWanted
from runtime.common.channel.lag import Lag
from runtime.common.machine.clock import suspended
from torpor.backoff import Backoff

RENEW_S: Final = limits.READ_LEASE / limits.SECOND / 2
"""A read requests the next lease if the current one has fewer seconds left than this."""
WAIT_S: Final = 0.5
"""How long a read waits for a lease, or longer if the node lags. After that, the read confirms the
leader through the Raft log. That works without the node, but resumes all paused rqlited processes
of the database."""
_REPEAT_S: Final = 0.025
"""How long an unanswered request for a lease waits before it is first repeated. The wait doubles
with each repetition."""
_LEASE_LAGS: Final = 10
"""Obtaining a lease takes up to this many times the lag, which is the time of a round trip between
worker and node. Repeating the request earlier would only add load."""
_SUSPENSION_S: Final = (limits.LEASE_PROMISE - limits.READ_LEASE) / limits.SECOND / 2
"""A suspension of the machine that lasts longer than this ends all leases. A shorter one does no
harm, because the other nodes' promises not to elect a leader outlast the lease."""


@define
class _Lease:
    """The lease of one database. Times are monotonic seconds."""

    until: float = -math.inf
    requested_at: float = -math.inf
    has_failed: bool = False
    """Whether a read has timed out waiting for a lease since the last one was granted. If so, later
    reads do not wait for a lease."""
    granted: asyncio.Event = field(factory=asyncio.Event)


class Leases:
    """The read leases that a worker has from its node. ``send`` queues a frame for the node, and
    ``clock`` returns the seconds of the node's monotonic clock."""

    def __init__(
        self, send: Callable[[LeaseWanted], None], clock: Callable[[], float], lag: Lag
    ) -> None:
        self._lag = lag
        self._send = send
        self._clock = clock
        self._leases: dict[str, _Lease] = {}
        self._suspended = suspended()
        self._void_until = -math.inf
        """Leases that end by this monotonic time are ignored, because they were requested before
        the machine's last suspension."""

    def _after_suspension(self) -> None:
        self._suspended = suspended()
        self._void_until = self._clock() + limits.READ_LEASE / limits.SECOND
        self._leases.clear()

    def grant(self, granted: LeaseGranted) -> None:
        if granted.until / limits.SECOND <= self._void_until:
            return
        for incarnation in granted.incarnations:
            lease = self._lease_of(incarnation)
            lease.until = max(lease.until, granted.until / limits.SECOND)
            lease.has_failed = False
            lease.granted.set()

    def end(self, incarnation: str) -> None:
        """Give up a lease, because the database's gate or leader has changed."""
        self._leases.pop(incarnation, None)

    def _lease_of(self, incarnation: str) -> _Lease:
        if (lease := self._leases.get(incarnation)) is None:
            lease = self._leases[incarnation] = _Lease()
        return lease

    def covers(self, incarnation: str, arrived: float) -> bool:
        """Return whether this node's lease of the database covers ``arrived``, the monotonic time
        at which a read arrived. If so, no other node can have been the leader then. This also
        requests the next lease when that is due."""
        if suspended() > self._suspended + _SUSPENSION_S:
            self._after_suspension()
        lease = self._leases.get(incarnation) or self._lease_of(incarnation)
        if lease.until - arrived < RENEW_S and arrived >= lease.requested_at + _REPEAT_S:
            lease.requested_at = self._clock()
            self._send(LeaseWanted(0, incarnation, again=lease.has_failed))
        return arrived < lease.until

    def request_again(self, incarnation: str) -> None:
        """Have the node request a lease from all members instead of only a majority, because an
        earlier request has brought no lease."""
        self._send(LeaseWanted(0, incarnation, again=True))

    async def wait(self, incarnation: str, arrived: float) -> bool:
        """Wait for a lease that covers the monotonic time ``arrived``, and return True if it comes.
        Return False after :data:`WAIT_S`, or if an earlier wait has failed or the lease is given
        up."""
        lease = self._lease_of(incarnation)
        began = self._clock()
        backoff = Backoff(_REPEAT_S + _LEASE_LAGS * self._lag.seconds, float("inf"))
        repeat_at = began + backoff.next()
        give_up_at = began + WAIT_S
        while self._leases.get(incarnation) is lease and not lease.has_failed:
            now = self._clock()
            if arrived < lease.until:
                return True
            if now >= min(repeat_at, give_up_at):
                give_up_at = began + self._lag.stretched(WAIT_S)
            if now >= give_up_at:
                lease.has_failed = True
                break
            if now >= repeat_at:
                self.request_again(incarnation)
                repeat_at = now + backoff.next()
            lease.granted.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(min(repeat_at, give_up_at) - now):
                    await lease.granted.wait()
        return False
