"""A worker's copy of its node's leases, under which it serves default reads (P80).

The node obtains one lease for all databases that it leads (:mod:`protocol.replica.lease`). It does
so only when a worker asks, and the worker asks again before the lease ends for as long as reads
come. So a busy node's reads never wait, and an idle node sends nothing.

Leases are measured on the monotonic clock, which stands still while the machine is suspended. The
other nodes' promises end meanwhile, so a suspension ends all leases.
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
"""A read that finds less of its lease left than this requests the next one."""
WAIT_S: Final = 0.5
"""A read waits this long for a lease, and longer if the node lags. Then it goes through Raft's log,
which needs no node, but resumes the whole group."""
_REPEAT_S: Final = 0.025
"""The time until a request is first repeated. It doubles with each repetition."""
_LEASE_LAGS: Final = 10
"""A lease takes up to this many times the lag, so an earlier repetition would only add to it."""
_SUSPENSION_S: Final = (limits.LEASE_PROMISE - limits.READ_LEASE) / limits.SECOND / 2
"""A shorter suspension does no harm, because a promise outlasts its lease."""


@define
class _Lease:
    """The lease of one database. Times are monotonic seconds."""

    until: float = -math.inf
    requested_at: float = -math.inf
    has_failed: bool = False
    """Whether a read has waited without success since the last lease. Later reads do not wait."""
    granted: asyncio.Event = field(factory=asyncio.Event)


class Leases:
    """``send`` queues a frame for the node. ``clock`` is the node's monotonic clock, in seconds."""

    def __init__(
        self, send: Callable[[LeaseWanted], None], clock: Callable[[], float], lag: Lag
    ) -> None:
        self._lag = lag
        self._send = send
        self._clock = clock
        self._leases: dict[str, _Lease] = {}
        self._suspended = suspended()
        self._void_until = -math.inf
        """A lease that ends by this time was requested before the last suspension."""

    def _after_suspension(self) -> None:
        self._suspended = suspended()
        self._void_until = self._clock() + limits.READ_LEASE / limits.SECOND
        self._leases.clear()

    def grant(self, granted: LeaseGranted) -> None:
        if granted.until / limits.SECOND <= self._void_until:
            return
        for incarnation in granted.incarnations:
            lease = self._of(incarnation)
            lease.until = max(lease.until, granted.until / limits.SECOND)
            lease.has_failed = False
            lease.granted.set()

    def end(self, incarnation: str) -> None:
        """Give up a lease, because the database's gate or leader has changed."""
        self._leases.pop(incarnation, None)

    def _of(self, incarnation: str) -> _Lease:
        if (lease := self._leases.get(incarnation)) is None:
            lease = self._leases[incarnation] = _Lease()
        return lease

    def covers(self, incarnation: str, arrived: float) -> bool:
        """Return whether no other node can have led the database at the time ``arrived``. This also
        requests the next lease when that is due."""
        if suspended() > self._suspended + _SUSPENSION_S:
            self._after_suspension()
        lease = self._leases.get(incarnation) or self._of(incarnation)
        if lease.until - arrived < RENEW_S and arrived >= lease.requested_at + _REPEAT_S:
            lease.requested_at = self._clock()
            self._send(LeaseWanted(0, incarnation, again=lease.has_failed))
        return arrived < lease.until

    def request_again(self, incarnation: str) -> None:
        """Request a lease from all members, because an earlier request has brought none."""
        self._send(LeaseWanted(0, incarnation, again=True))

    async def wait(self, incarnation: str, arrived: float) -> bool:
        """Return whether a lease comes in time that :meth:`covers` the time ``arrived``."""
        lease = self._of(incarnation)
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
