"""Gates admit queries to a database's rqlited, and count those in flight.

A database may hibernate only when no query is in flight (P30). So:

- A query holds a permit while it is at rqlited, from :meth:`Gates.enter` to :meth:`Gates.leave`.
  Only an open gate issues permits.
- When a gate closes, the worker acknowledges it with the number of queries in flight *for that
  incarnation*, including those of earlier generations. The node votes for sleep only at 0. After
  that, nothing enters until the gate opens with a higher generation.
- A *passive* query counts as in flight for that, but is not reported as a use of the database.
- Each change of a gate ends the database's lease before it is acknowledged (P80).
- Releasing a permit twice counts once. Otherwise a database could hibernate under a query.
- A frame with a lower generation than the known one is ignored, and not acknowledged.
- Nothing enters a stalled rqlited while other members serve the database.
- Nothing enters a run of rqlited that is about to be restarted.
- Nothing enters without a lease from the node, or after :meth:`Gates.shut`. So no gate stays open
  when the node that would close it is dead.

The class is synchronous, so no query can enter between a check and the action that follows it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

from protocol.wire.versions import OLDEST
from protocol.workers import GateAck, LeaseWanted, Used
from runtime.common.channel.frames import Echo, Gate, Hold, RqlitedInUse
from runtime.common.channel.lag import Lag
from runtime.gateway.database.leases import Leases

REPORT_S: Final = 1.0
"""Shortest time between two reports of use of one database (R41)."""


@define(eq=False)
class Permit:
    """Allows one query to be at ``url``. Release it when rqlited has finished with the query."""

    incarnation: str
    url: str = field(repr=False)
    passive: bool = False
    released: bool = False


@define
class _Counts:
    """The queries of one incarnation, over all generations of its gate."""

    in_flight: int = 0
    passive: int = 0
    """How many of those are passive."""
    unreported: int = 0
    """Queries that have entered since the last report to the node."""
    reported_in_flight: int = 0
    """What the last report or acknowledgement gave as in flight."""
    reported_at: float = float("-inf")
    hold: Hold | None = None
    held_until: float = 0.0
    drained: Callable[[], None] | None = None
    """Is called when the last query in flight ends during the hold."""


@define
class Gates:
    """The gates of one worker."""

    worker: int
    lease_s: float
    send: Callable[[GateAck | Used | LeaseWanted | RqlitedInUse | Echo], None]
    """Takes each frame for the node, in order."""
    clock: Callable[[], float]
    """Monotonic seconds that go on while the process is stopped. A worker that was paused for a
    minute must find that its lease is over *before* it reads its channel."""
    protocol: int = field(default=OLDEST, init=False)
    """The active protocol version. A worker may use no newer format in a batch, or in a request to
    another gateway (P75)."""
    stalled: set[str] = field(factory=set[str])
    """The URLs of stalled rqlited processes whose databases other members serve (see
    ``stalls``)."""
    _routes: dict[str, Gate] = field(factory=dict[str, Gate], init=False)
    """Incarnation → the newest known state of its gate."""
    _named: dict[tuple[str, str], str] = field(factory=dict[tuple[str, str], str], init=False)
    """(app, name) → the incarnation that gets the queries for this name."""
    _counts: dict[str, _Counts] = field(factory=dict[str, _Counts], init=False)
    _leased_until: float = field(init=False)
    _shut: bool = field(default=False, init=False)
    stopping: bool = field(default=False, init=False)
    """This worker is about to stop. Queries still enter, but new ones should go elsewhere."""
    ready_until: float = field(default=float("inf"), init=False)
    not_ready: str = field(default="", init=False)
    """These two are from the last ``Lease``. Queries enter even while the node is not ready."""
    lag: Lag = field(init=False)
    leases: Leases = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.lag = Lag(self.send, self.clock)
        self.leases = Leases(self.send, self.clock, self.lag)
        self._leased_until = self.clock() + self.lease_s

    def renew(self) -> None:
        """Extend the lease: a frame has come from the node."""
        self._leased_until = self.clock() + self.lease_s

    def shut(self) -> None:
        """Stop admitting queries, permanently."""
        self._shut = True

    @property
    def serving(self) -> bool:
        """Whether any query may enter at all."""
        return not self._shut and self.clock() < self._leased_until

    @property
    def is_ready(self) -> bool:
        """Whether the node has recently found that it is not degraded (P82)."""
        return self.clock() < self.ready_until

    def update(self, gate: Gate) -> bool:
        """Apply the node's message about a gate, and acknowledge it. Returns True when the gate is
        now open."""
        known = self._routes.get(gate.incarnation)
        if known is not None and gate.generation < known.generation:
            return False
        self._routes[gate.incarnation] = gate
        self.leases.end(gate.incarnation)
        if gate.open:
            self._named[gate.app, gate.name] = gate.incarnation
        counts = self._counts.setdefault(gate.incarnation, _Counts())
        self._acknowledge(gate, counts)
        return gate.open

    def _acknowledge(self, gate: Gate, counts: _Counts) -> None:
        self.send(GateAck(0, self.worker, gate.incarnation, gate.generation, counts.in_flight))
        counts.reported_in_flight = counts.in_flight

    def forget(self, incarnation: str) -> None:
        """Remove the gate of a database. Its queries that are still in flight stay counted."""
        gate = self._routes.pop(incarnation, None)
        self.leases.end(incarnation)
        if gate is not None and self._named.get((gate.app, gate.name)) == incarnation:
            del self._named[gate.app, gate.name]
        self._drop_if_idle(incarnation)

    def enter(self, app: str, name: str, *, passive: bool = False) -> Permit | None:
        """Return a permit if the gate is open, or None if the query has to wait.

        The first query after a quiet second is reported at once, before any later acknowledgement
        of a closed gate. So a busy database never hibernates.
        """
        incarnation = self._named.get((app, name))
        if incarnation is None:
            return None
        gate = self._routes[incarnation]
        now = self.clock()
        if not gate.open or gate.url in self.stalled or self._shut or now >= self._leased_until:
            return None
        counts = self._counts[incarnation]
        if counts.hold is not None and counts.hold.run == gate.run and now < counts.held_until:
            return None
        counts.in_flight += 1
        if passive:
            counts.passive += 1
            return Permit(incarnation, gate.url, passive=True)
        counts.unreported += 1
        if now - counts.reported_at >= REPORT_S:
            self._report(incarnation, counts, now)
        return Permit(incarnation, gate.url)

    def hold(self, hold: Hold, drained: Callable[[], None]) -> None:
        """Apply the node's frame. ``drained`` is called once no query is in flight."""
        counts = self._counts.get(hold.incarnation, _Counts())
        counts.hold = hold
        counts.held_until = self.clock() + hold.seconds
        counts.drained = drained if counts.in_flight else None
        if not counts.in_flight:
            drained()

    def again(self, permit: Permit) -> Permit:
        """Issue a second permit, for work that may outlive the query which began it. This is safe
        even if the gate has closed by now, because the database waits for that query anyway."""
        assert not permit.released
        counts = self._counts[permit.incarnation]
        counts.in_flight += 1
        counts.passive += permit.passive
        return Permit(permit.incarnation, permit.url, permit.passive)

    def of(self, permit: Permit) -> Gate | None:
        """Return the current state of the gate that issued this permit, or None if it was
        removed."""
        return self._routes.get(permit.incarnation)

    def at(self, url: str) -> Gate | None:
        """The gate to the rqlited at this address."""
        return next((gate for gate in self._routes.values() if gate.url == url), None)

    def is_stalled(self, app: str, name: str) -> bool:
        """Whether the rqlited of this database is stalled while other members serve it."""
        incarnation = self._named.get((app, name))
        return incarnation is not None and self._routes[incarnation].url in self.stalled

    def hands_over(self, app: str, name: str) -> bool:
        """Whether the gate is closed until another member leads. A query that went elsewhere would
        find no leader and turn to a stand-in, whose takeover ends the open transaction here."""
        incarnation = self._named.get((app, name))
        return incarnation is not None and self._routes[incarnation].handover

    def is_open(self, app: str, name: str) -> bool:
        """Whether a query would get a permit now."""
        incarnation = self._named.get((app, name))
        return incarnation is not None and self._routes[incarnation].open and self.serving

    def leave(self, permit: Permit) -> None:
        """Release a permit: rqlited has responded, or cannot any more. Idempotent."""
        if permit.released:
            return
        permit.released = True
        counts = self._counts[permit.incarnation]
        counts.in_flight -= 1
        counts.passive -= permit.passive
        if counts.drained is not None and not counts.in_flight:
            drained, counts.drained = counts.drained, None
            drained()
        gate = self._routes.get(permit.incarnation)
        if gate is None:
            self._drop_if_idle(permit.incarnation)
        elif not (gate.open or counts.in_flight):
            self._acknowledge(gate, counts)

    def report(self) -> None:
        """Report new traffic to the node. Call this about once a second; a quiet database costs no
        frame."""
        now = self.clock()
        for incarnation, counts in self._counts.items():
            active = counts.in_flight - counts.passive
            changed = counts.unreported or active != counts.reported_in_flight
            if changed and now - counts.reported_at >= REPORT_S:
                self._report(incarnation, counts, now)

    def _report(self, incarnation: str, counts: _Counts, now: float) -> None:
        active = counts.in_flight - counts.passive
        self.send(Used(0, self.worker, incarnation, counts.unreported, active))
        counts.unreported = 0
        counts.reported_in_flight = active
        counts.reported_at = now

    def _drop_if_idle(self, incarnation: str) -> None:
        counts = self._counts.get(incarnation)
        if counts is not None and counts.in_flight == 0:
            del self._counts[incarnation]
