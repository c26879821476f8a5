"""A gateway worker's copies of the read leases that its node has granted (P80).

While a lease is valid, an ordinary read may use the leader's local files without going through the
Raft log. A read that finds no valid lease waits for one for a limited time.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import Factory, define

from protocol.workers import LeaseGranted, LeaseWanted
from sim import timings
from sim.world.gateway import Gateway

OnLease = Callable[[bool], None]
"""The callback of a read that waits for a lease. Its argument is true if a lease was granted, and
false if the read has to go through the Raft log."""


@define(eq=False)
class Lease:
    """A worker's read lease for one database. Times are in µs, on the machine's clock."""

    until: int = -1
    requested_at: int = -timings.LEASE_REPEAT
    has_failed: bool = False
    """Whether a wait for this lease has timed out. Reads then do not wait, until a lease is granted
    or the leader changes."""
    waiting: dict[OnLease, int] = Factory(dict[OnLease, int])
    """The callback of each read that waits for the lease → the time at which the read arrived."""


class Leases:
    def __init__(self, worker: Gateway, clock: Callable[[], int]) -> None:
        self._worker = worker
        self._clock = clock
        self._leases: dict[str, Lease] = {}

    @property
    def _interval(self) -> int:
        """The time after which an unanswered request for a lease is first repeated, in µs."""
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
        """Discard a database's lease, and let the reads that wait for it continue without one."""
        if (lease := self._leases.pop(incarnation, None)) is not None:
            self._continue_without(lease)

    def forget_failure(self, incarnation: str) -> None:
        """Let this database's reads wait for a lease again, although an earlier wait has timed out.
        A real worker does so whenever the leader changes."""
        if (lease := self._leases.get(incarnation)) is not None:
            lease.has_failed = False

    def _continue_without(self, lease: Lease) -> None:
        waiting, lease.waiting = lease.waiting, {}
        for then in waiting:
            then(False)

    def holds(self, incarnation: str) -> bool:
        """Return whether the worker has a valid lease for this database now. Unlike :meth:`covers`,
        this never requests one."""
        lease = self._leases.get(incarnation)
        return lease is not None and self._clock() < lease.until

    def covers(self, incarnation: str) -> bool:
        """Return whether the worker has a valid lease for this database now. If the lease is
        missing or about to expire, also request a new one from the node."""
        lease = self._leases.get(incarnation)
        now = self._clock()
        if lease is None:
            lease = self._leases[incarnation] = Lease()
        due = lease.until - now < timings.LEASE_RENEWAL
        if due and now >= lease.requested_at + timings.LEASE_REPEAT:
            lease.requested_at = now
            self._worker.notify_node(LeaseWanted, incarnation, lease.has_failed)
        return now < lease.until

    def wait(self, incarnation: str, then: OnLease) -> None:
        """Let a read wait for a lease, after :meth:`covers` has returned false. ``then`` is called
        with true when a lease is granted, or with false if none comes in time."""
        lease = self._leases[incarnation]
        if lease.has_failed:
            then(False)
            return
        lease.waiting[then] = self._clock()
        if len(lease.waiting) == 1:
            self._worker.later(self._interval, self._repeat_request, incarnation, lease)

    def _repeat_request(self, incarnation: str, lease: Lease) -> None:
        """Repeat the request for a lease at doubling intervals while reads wait. Once the oldest
        read has waited too long, let all of them continue without a lease."""
        if not lease.waiting:
            return
        waited = self._clock() - min(lease.waiting.values())
        timeout = max(timings.LEASE_WAIT, timings.ROUND_TRIPS * self._worker.lag())
        if waited >= timeout:
            lease.has_failed = True
            self._continue_without(lease)
            return
        self._worker.notify_node(LeaseWanted, incarnation, True)
        delay = min(waited + self._interval, timeout - waited)
        self._worker.later(delay, self._repeat_request, incarnation, lease)
