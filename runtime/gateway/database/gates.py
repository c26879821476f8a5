"""Gates admit queries to a database's rqlited, and count those in flight.

A database may hibernate only when no query is in flight (P30). So:

- A query holds a permit while it is at rqlited, from :meth:`Gates.enter` to :meth:`Gates.leave`.
  Only an open gate issues permits.
- When a gate closes, the worker acknowledges it with the number of queries in flight *for that
  incarnation*, including those of earlier revisions. The node votes for sleep only at 0. After
  that, nothing enters until the gate opens with a higher revision.
- A *passive* query is included in that number, but is not reported as a use of the database, so it
  does not keep an idle database awake.
- Each change of a gate ends the database's read lease before the change is acknowledged (P80).
- Releasing a permit twice counts once. Otherwise a database could hibernate under a query.
- The node numbers the changes of a gate with a *revision*. A frame with a lower revision than
  the known one is ignored, and not acknowledged.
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
"""The minimum interval between two reports to the node that a database is being used (R41)."""


@define(eq=False)
class Permit:
    """The permission for one query to use the rqlited at ``url``. Release it with
    :meth:`Gates.leave` when rqlited has finished with the query."""

    incarnation: str
    url: str = field(repr=False)
    passive: bool = False
    released: bool = False


@define
class _Counts:
    """The counts of one database's queries. They carry over when its gate closes and opens
    again."""

    in_flight: int = 0
    passive: int = 0
    """How many of the queries in flight are passive, which means that they do not count as a use of
    the database."""
    unreported: int = 0
    """The number of queries that have entered since the last report to the node, except passive
    ones."""
    reported_in_flight: int = 0
    """The number of queries in flight that was last sent to the node, in a report or an
    acknowledgement."""
    reported_at: float = float("-inf")
    hold: Hold | None = None
    held_until: float = 0.0
    drained: Callable[[], None] | None = None
    """The callback of :meth:`Gates.hold`, which runs when the last query in flight ends."""


@define
class Gates:
    """One worker's gates. Each local replica has a gate, which admits queries while the node keeps
    it open, and counts the queries in flight."""

    worker: int
    lease_s: float
    """For how many seconds after the node's last frame this worker may admit queries. This is the
    worker's *lease* from its node."""
    send: Callable[[GateAck | Used | LeaseWanted | RqlitedInUse | Echo], None]
    """Queues a frame for the node. Frames are sent in order."""
    clock: Callable[[], float]
    """Returns monotonic seconds. The clock must go on while the process is stopped, so that a
    worker that was stopped for a minute finds its lease expired even *before* it reads from the
    node again."""
    protocol: int = field(default=OLDEST, init=False)
    """The protocol version that the cluster uses now. A worker may use no newer format in a batch,
    or in a request to another gateway (P75)."""
    stalled: set[str] = field(factory=set[str])
    """The URLs of local rqlited processes that have stopped responding. No query enters their
    gates, so that other members serve it (see :mod:`runtime.gateway.routing.stalls`)."""
    _gates: dict[str, Gate] = field(factory=dict[str, Gate], init=False)
    """Incarnation → the newest known state of its gate."""
    _named: dict[tuple[str, str], str] = field(factory=dict[tuple[str, str], str], init=False)
    """(app, name) → the incarnation that gets the queries for this name."""
    _counts: dict[str, _Counts] = field(factory=dict[str, _Counts], init=False)
    _leased_until: float = field(init=False)
    _shut: bool = field(default=False, init=False)
    stopping: bool = field(default=False, init=False)
    """Whether this worker is about to stop. It still admits queries, but clients should send new
    ones to other nodes."""
    ready_until: float = field(default=float("inf"), init=False)
    """The monotonic time until which a load balancer may use this node. It comes from the node's
    last ``Lease`` frame. Queries are admitted even after this time."""
    not_ready: str = field(default="", init=False)
    """The node's explanation of why it is not ready after ``ready_until``."""
    lag: Lag = field(init=False)
    leases: Leases = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.lag = Lag(self.send, self.clock)
        self.leases = Leases(self.send, self.clock, self.lag)
        self._leased_until = self.clock() + self.lease_s

    def renew(self) -> None:
        """Extend this worker's lease by ``lease_s`` from now. Call this for each frame from the
        node."""
        self._leased_until = self.clock() + self.lease_s

    def shut(self) -> None:
        """Stop admitting queries, permanently."""
        self._shut = True

    @property
    def serving(self) -> bool:
        """Whether this worker admits queries at all: its lease from the node has not expired, and
        :meth:`shut` has not been called."""
        return not self._shut and self.clock() < self._leased_until

    @property
    def is_ready(self) -> bool:
        """Whether a load balancer may use this node, because the node has recently found that it is
        not degraded (P82)."""
        return self.clock() < self.ready_until

    def update(self, gate: Gate) -> bool:
        """Apply the node's message about a gate, acknowledge it, and return whether it says that
        the gate is open. A message that is older than the known state is ignored, and the result is
        False."""
        known = self._gates.get(gate.incarnation)
        if known is not None and gate.revision < known.revision:
            return False
        self._gates[gate.incarnation] = gate
        self.leases.end(gate.incarnation)
        if gate.open:
            self._named[gate.app, gate.name] = gate.incarnation
        counts = self._counts.setdefault(gate.incarnation, _Counts())
        self._acknowledge(gate, counts)
        return gate.open

    def _acknowledge(self, gate: Gate, counts: _Counts) -> None:
        self.send(GateAck(0, self.worker, gate.incarnation, gate.revision, counts.in_flight))
        counts.reported_in_flight = counts.in_flight

    def forget(self, incarnation: str) -> None:
        """Remove the gate of a database. Its queries that are still in flight stay counted."""
        gate = self._gates.pop(incarnation, None)
        self.leases.end(incarnation)
        if gate is not None and self._named.get((gate.app, gate.name)) == incarnation:
            del self._named[gate.app, gate.name]
        self._drop_if_idle(incarnation)

    def enter(self, app: str, name: str, *, passive: bool = False) -> Permit | None:
        """Return a permit if the gate is open, or None if the query has to wait.

        If no use of the database was reported in the last second, this query is reported to the
        node at once. The report precedes any later acknowledgement of a closed gate, so a busy
        database never hibernates.
        """
        incarnation = self._named.get((app, name))
        if incarnation is None:
            return None
        gate = self._gates[incarnation]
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
        """Keep new queries out of an rqlited that is about to be restarted, for at most
        ``hold.seconds``. ``drained`` is called as soon as no query of the database is in flight."""
        counts = self._counts.get(hold.incarnation, _Counts())
        counts.hold = hold
        counts.held_until = self.clock() + hold.seconds
        counts.drained = drained if counts.in_flight else None
        if not counts.in_flight:
            drained()

    def again(self, permit: Permit) -> Permit:
        """Return a second permit like ``permit``, for work that may outlive the query which holds
        the first. This is safe even if the gate has closed by now, because the database cannot
        hibernate while the first permit is held."""
        assert not permit.released
        counts = self._counts[permit.incarnation]
        counts.in_flight += 1
        counts.passive += permit.passive
        return Permit(permit.incarnation, permit.url, permit.passive)

    def of(self, permit: Permit) -> Gate | None:
        """Return the current state of the gate that issued this permit, or None if it was
        removed."""
        return self._gates.get(permit.incarnation)

    def at(self, url: str) -> Gate | None:
        """Return the gate of the rqlited with this URL, or None if there is no such gate."""
        return next((gate for gate in self._gates.values() if gate.url == url), None)

    def is_stalled(self, app: str, name: str) -> bool:
        """Whether the rqlited of this database is stalled while other members serve it."""
        incarnation = self._named.get((app, name))
        return incarnation is not None and self._gates[incarnation].url in self.stalled

    def hands_over(self, app: str, name: str) -> bool:
        """Return whether the database's gate is closed while this node hands its leadership to
        another member. Queries have to wait meanwhile. At other members they would find no leader,
        so a follower would take over as the writer, which ends the open transaction here."""
        incarnation = self._named.get((app, name))
        return incarnation is not None and self._gates[incarnation].handover

    def is_open(self, app: str, name: str) -> bool:
        """Return whether the database's gate is open, and this worker admits queries."""
        incarnation = self._named.get((app, name))
        return incarnation is not None and self._gates[incarnation].open and self.serving

    def leave(self, permit: Permit) -> None:
        """Release a permit, because rqlited has responded to its query or never will. Releasing it
        again does nothing."""
        if permit.released:
            return
        permit.released = True
        counts = self._counts[permit.incarnation]
        counts.in_flight -= 1
        counts.passive -= permit.passive
        if counts.drained is not None and not counts.in_flight:
            drained, counts.drained = counts.drained, None
            drained()
        gate = self._gates.get(permit.incarnation)
        if gate is None:
            self._drop_if_idle(permit.incarnation)
        elif not (gate.open or counts.in_flight):
            self._acknowledge(gate, counts)

    def report(self) -> None:
        """Report to the node which databases have had queries since their last report. Call this
        about once a second. Nothing is sent for a database whose counts have not changed."""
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
