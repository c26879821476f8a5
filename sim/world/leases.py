"""A worker's copy of its node's leases, and the default reads that wait for one (P80)."""

from __future__ import annotations

from collections.abc import Callable

from attrs import Factory, define

from protocol.workers import LeaseGranted, LeaseWanted
from sim import timings
from sim.world.gateway import Gateway

Then = Callable[[bool], None]
"""Continues a read. It gets whether a lease covers the read."""


@define(eq=False)
class Lease:
    """The lease of one database. Times are on the machine's clock."""

    until: int = -1
    requested_at: int = -timings.LEASE_REPEAT
    has_failed: bool = False
    waiting: dict[Then, int] = Factory(dict[Then, int])
    """The reads that wait, each with the time at which it has arrived."""


class Leases:
    def __init__(self, worker: Gateway, clock: Callable[[], int]) -> None:
        self._worker = worker
        self._clock = clock
        self._leases: dict[str, Lease] = {}

    @property
    def _interval(self) -> int:
        return timings.LEASE_REPEAT + timings.LEASE_LAGS * self._worker.lag()

    def grant(self, granted: LeaseGranted) -> None:
        for incarnation in granted.incarnations:
            lease = self._leases.setdefault(incarnation, Lease())
            lease.until = max(lease.until, granted.until)
            lease.has_failed = False
            for then, arrived in [*lease.waiting.items()]:
                if arrived < lease.until:
                    del lease.waiting[then]
                    then(True)

    def end(self, incarnation: str) -> None:
        if (lease := self._leases.pop(incarnation, None)) is not None:
            self._release(lease)

    def forget_failure(self, incarnation: str) -> None:
        """Wait for leases again. A real worker forgets a failure with each change of leader."""
        if (lease := self._leases.get(incarnation)) is not None:
            lease.has_failed = False

    def _release(self, lease: Lease) -> None:
        waiting, lease.waiting = lease.waiting, {}
        for then in waiting:
            then(False)

    def holds(self, incarnation: str) -> bool:
        """Return whether a read that arrived now would be covered. This requests nothing."""
        lease = self._leases.get(incarnation)
        return lease is not None and self._clock() < lease.until

    def covers(self, incarnation: str) -> bool:
        """Like :meth:`holds`, but request the next lease when that is due."""
        lease = self._leases.get(incarnation)
        now = self._clock()
        if lease is None:
            lease = self._leases[incarnation] = Lease()
        due = lease.until - now < timings.LEASE_RENEWAL
        if due and now >= lease.requested_at + timings.LEASE_REPEAT:
            lease.requested_at = now
            self._worker.notify_node(LeaseWanted, incarnation, lease.has_failed)
        return now < lease.until

    def wait(self, incarnation: str, then: Then) -> None:
        """Continue a read that :meth:`covers` has just rejected, with a lease or without one."""
        lease = self._leases[incarnation]
        if lease.has_failed:
            then(False)
            return
        lease.waiting[then] = self._clock()
        if len(lease.waiting) == 1:
            self._worker.later(self._interval, self._repeat, incarnation, lease)

    def _repeat(self, incarnation: str, lease: Lease) -> None:
        """Request the lease again, at doubling intervals, or give up."""
        if not lease.waiting:
            return
        waited = self._clock() - min(lease.waiting.values())
        timeout = max(timings.LEASE_WAIT, timings.ROUND_TRIPS * self._worker.lag())
        if waited >= timeout:
            lease.has_failed = True
            self._release(lease)
            return
        self._worker.notify_node(LeaseWanted, incarnation, True)
        delay = min(waited + self._interval, timeout - waited)
        self._worker.later(delay, self._repeat, incarnation, lease)
