"""Checks how each generation of a database ends (H4, H5), and computes the rows with which the next
must begin.

The reference is the *ledger*, the simulator's own list of every write that a Raft group has
committed. Majorities are counted from the rows and messages of the members, never from a
coordinator's tally.

A node proposes a successor in an epoch, the old members accept it, and it is *published* once a
node has stored a record of it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

from attrs import define, frozen

from protocol.effects import Effects, Start
from protocol.state.node import NodeState
from protocol.wire.messages import AcceptRequest, CurrentResponse, FenceResponse
from protocol.wire.records import Generation, LogEnd, Origin, Position, Record
from protocol.wire.rows import Accepted
from sim.rqlite.history import Rows, Writes
from sim.violation import Violation
from sim.world.site import Site

Key = tuple[str, int]
"""An incarnation, and the number of one of its generations."""


@frozen
class Lineage:
    """A sequence of generations that continue each other's data. A creation, a restore or a
    recovery begins a new lineage."""

    first: int = 1
    """The number of the lineage's first generation."""
    rows: Rows = ()
    """The rows with which every read of this lineage begins."""
    undone: frozenset[int] = frozenset()
    """The values of all writes that were committed before this lineage began. A read may show those
    that are in ``rows``, but none of them may appear after those rows."""


_CREATED: Final = Lineage()


@define
class _Published:
    """What is known about a generation of which some node has stored a record."""

    record: Record
    lineage: Lineage
    rows: Rows | None
    """The rows with which the generation begins, or None if they are unknown, because it was not
    copied from a position of a simulated database."""
    end: LogEnd | None = None
    replaced_at: int | None = None
    """``end`` is the last position of the generation's Raft log, and ``replaced_at`` is the time in
    µs at which its successor was published. Both are None until then."""
    writes: Writes | None = None
    """The generation's writes by Raft index, or None until it has ended. They may include entries
    at the end of its log that Raft never committed."""


@define
class _Restore:
    """A restore that operators have requested under one idempotency key."""

    origin: Origin
    waiting: int = 0
    """How many operators wait for this restore."""
    proposed: bool = False
    generation: int = 0


def _majority(some: Collection[str], record: Record) -> bool:
    return 2 * sum(member.peer in some for member in record.joined) > len(record.joined)


def _rows(writes: Writes, through: int) -> Rows:
    return tuple(row for index in sorted(writes) if index <= through for row in writes[index])


class Generations:
    def __init__(self) -> None:
        self._published: dict[Key, _Published] = {}
        self._ended: list[Key] = []
        self._restores: dict[tuple[str, str], _Restore] = {}
        """(incarnation, idempotency key) → an operator's restore."""
        self._fenced: defaultdict[Key, set[str]] = defaultdict(set)
        """(incarnation, generation) → the machines that have reported the last position of its Raft
        log, and so must never start it again. A machine is removed if it loses its store."""
        self._reported: defaultdict[tuple[Key, int], set[str]] = defaultdict(set)
        """((incarnation, generation), epoch) → the peers that have reported the last position of
        that generation's Raft log in that epoch."""
        self._accepted: defaultdict[Key, defaultdict[Accepted, set[str]]] = defaultdict(
            lambda: defaultdict(set)
        )
        """(incarnation, number of the successor) → each accepted proposal → the peers that have
        stored it."""
        self._forced: set[Key] = set()
        """The (incarnation, generation) of each new generation that was proposed by a recovery,
        which needs no majority of the old members."""
        self._proposed_under: defaultdict[Key, list[Record]] = defaultdict(list)
        """(incarnation, generation) → the records of that generation with which a successor was
        proposed. Their lists of members define the majorities that can accept the successor."""

    # What clients and operators need to know.

    def lineage(self, incarnation: str, generation: int, begun: int) -> Lineage:
        """Return the lineage of a generation that answers a query which began at ``begun`` (µs).
        Raises Violation if the generation had been replaced before then (H5)."""
        published = self._published.get((incarnation, generation))
        if published is None:
            return _CREATED
        if published.replaced_at is not None and begun > published.replaced_at:
            what = f"generation {generation} of {incarnation} answers a query of {begun} µs"
            raise Violation("H5", f"{what}, and was replaced at {published.replaced_at}")
        return published.lineage

    def before(self, machine: Site, record: Record, writes: int) -> Position:
        """Return the position in the database's history just before its last ``writes`` log entries
        that wrote rows. If the present generation has fewer, the count continues into earlier
        generations."""
        generation = record.generation
        while True:
            indexes = sorted(self._writes(machine, record.incarnation, generation.number))
            if writes <= len(indexes):
                return Position(generation.number, indexes[-writes] - 1)
            writes -= len(indexes)
            key = record.incarnation, generation.end.generation if generation.end else 0
            if key not in self._published:
                return Position(generation.number, generation.index)
            generation = self._published[key].record.generation

    def restoring(
        self, machine: Site, incarnation: str, key: str, origin: Origin
    ) -> tuple[Origin, Callable[[bool], None]]:
        """Note that an operator requests a restore to the position ``origin``. Returns the position
        that is really restored, and a callback that checks the response. A request that repeats an
        idempotency ``key`` keeps the position of the first request."""
        order = self._restores.setdefault((incarnation, key), _Restore(origin))
        order.waiting += 1

        def responded(done: bool) -> None:
            order.waiting -= 1
            if done and not order.generation:
                raise Violation("H4", f"{machine.name} confirms a restore that nobody has stored")

        return order.origin, responded

    def _writes(self, machine: Site, incarnation: str, generation: int) -> Writes:
        published = self._published.get((incarnation, generation))
        if published is not None and published.writes is not None:
            return published.writes
        return machine.world.groups.ledger(incarnation, generation)

    def rows(self, machine: Site, origin: Origin) -> Rows | None:
        """Return the rows that a database must have if it is forked or restored from the position
        ``origin``. Returns None if that is not a position of a simulated database."""
        if not origin.history:
            return ()
        generation, index = origin.position
        published = self._published.get((origin.history, generation))
        if published is None or published.rows is None:
            return None
        return published.rows + _rows(self._writes(machine, origin.history, generation), index)

    # What nodes store, send and start.

    def accepted(self, machine: Site, row: Accepted) -> None:
        self._accepted[row.incarnation, row.successor.generation.number][row].add(machine.peer)

    def wiped(self, machine: Site) -> None:
        for machines in self._fenced.values():
            machines.discard(machine.name)

    def starts(self, machine: Site, start: Start) -> None:
        if machine.name in self._fenced.get((start.incarnation, start.generation.number), ()):
            what = f"generation {start.generation.number} of {start.internal}"
            raise Violation("H5", f"{machine.name} starts {what} after it has reported its end")

    def sent(self, machine: Site, state: NodeState, output: Effects) -> None:
        for send in output.sends:
            message = send.message
            if isinstance(message, FenceResponse):
                self._check_fence_response(machine, state, message)
            elif isinstance(message, AcceptRequest):
                self._check_proposal(machine, message)
            elif isinstance(message, CurrentResponse) and message.asleep:
                record = state.records.get(message.incarnation)
                key = message.incarnation, record.generation.number if record else 0
                if machine.name in self._fenced.get(key, ()):
                    raise Violation("H5", f"{machine.name} is fenced, and vouches for its seal")

    def _check_fence_response(
        self, machine: Site, state: NodeState, response: FenceResponse
    ) -> None:
        record = state.records.get(response.incarnation)
        if record is None:
            return
        key = record.incarnation, record.generation.number
        if any(
            process.start.incarnation == record.incarnation
            for process in machine.processes.values()
        ):
            if response.has_log:
                raise Violation("H5", f"{machine.name} reports the end of a log that may grow")
        self._fenced[key].add(machine.name)
        if response.has_log and not response.rejected:
            self._reported[key, response.promised].add(machine.peer)

    def _check_proposal(self, machine: Site, request: AcceptRequest) -> None:
        record = request.record
        key = record.incarnation, record.generation.number
        if record not in self._proposed_under[key]:
            self._proposed_under[key].append(record)
        if not request.epoch:
            self._forced.add((record.incarnation, request.successor.generation.number))
        reported = self._reported[key, request.epoch] | {machine.peer}
        if request.epoch and not _majority(reported, record):
            what = f"a successor, and only {sorted(reported)} of {record.peers} are fenced"
            raise Violation("H4", f"{machine.name} proposes {what} in epoch {request.epoch}")
        for receipt in request.successor.receipts:
            order = self._restores.get((record.incarnation, receipt.key))
            if order is not None and not order.proposed:
                order.proposed = True
                if not order.waiting:
                    raise Violation(
                        "failed-restore", f"{machine.name} proposes a restore that has failed"
                    )

    def record(self, machine: Site, record: Record) -> None:
        """Check a record that has become durable. A generation counts as published when the first
        node has stored a record of it, and all later records must describe it in the same way
        (H4)."""
        generation = record.generation
        key = record.incarnation, generation.number
        if (known := self._published.get(key)) is not None:
            if known.record.generation != generation:
                first = known.record.generation
                raise Violation("H4", f"{record.incarnation} has both {first} and {generation}")
            return
        previous = self._published.get((record.incarnation, generation.number - 1))
        if previous is not None and (record.incarnation, generation.number) in self._forced:
            raise Violation("P68", f"a recovery takes the next number, {generation.number}")
        if previous is not None:
            self._check_accepted(machine, record)
            previous.replaced_at = machine.schedule.now
        if generation.number > 1:
            self._check_origin_held(machine, record)
        if (end := generation.end) is not None:
            self._end(machine, record.incarnation, end, complete=previous is not None)
        rows = self.rows(machine, generation.origin)
        lineage = previous.lineage if previous is not None else Lineage(1, rows or ())
        # A recovery may complete a restore that was accepted, but never published.
        earlier = [
            number
            for incarnation, number in self._published
            if incarnation == record.incarnation and number < generation.number
        ]
        since = max(earlier, default=generation.number - 1)
        keys = [receipt.key for receipt in record.receipts if receipt.generation > since]
        if keys:
            lineage = Lineage(generation.number, rows or (), self._committed_rows(machine, record))
        for order in keys:
            self._check_restore(record.incarnation, order, generation)
        self._published[key] = _Published(record, lineage, rows)

    def _committed_rows(self, machine: Site, record: Record) -> frozenset[int]:
        return frozenset(
            row
            for (incarnation, _), ledger in machine.world.groups.ledgers.items()
            if incarnation == record.incarnation
            for rows in ledger.values()
            for row in rows
        )

    def _check_restore(self, incarnation: str, key: str, generation: Generation) -> None:
        if (order := self._restores.get((incarnation, key))) is None:
            return
        if order.generation:
            raise Violation(
                "restore-once", f"restore {key} began {order.generation} and {generation}"
            )
        if generation.origin != order.origin:
            raise Violation("H3", f"a restore to {order.origin} begins at {generation.origin}")
        order.generation = generation.number

    def _check_accepted(self, machine: Site, record: Record) -> None:
        """Check that a majority of the old members has accepted the generation that this record
        publishes (H4)."""
        incarnation = record.incarnation
        generation = record.generation
        accepted = self._accepted[incarnation, generation.number]
        lists = self._proposed_under[incarnation, generation.number - 1]
        # A coordinator whose own acceptance comes last publishes in the same step.
        if lists and not any(
            row.successor.generation == generation and _majority({*peers, machine.peer}, old)
            for row, peers in accepted.items()
            for old in lists
        ):
            if not any(old.only(machine.peer) for old in lists):
                raise Violation("H4", f"{machine.name} publishes {generation} without a majority")

    def _check_origin_held(self, machine: Site, record: Record) -> None:
        incarnation = record.incarnation
        generation = record.generation
        holders = [
            site.peer
            for site in machine.sites.values()
            if site.lost_data or site.disk.origin_rows(incarnation, generation) is not None
        ]
        if not generation.evicted and not _majority(holders, record):
            raise Violation("H6", f"{generation} is published, and only {holders} have its origin")

    def _end(self, machine: Site, incarnation: str, end: LogEnd, *, complete: bool) -> None:
        """Record the writes with which a generation has ended. If ``complete`` is true, also check
        that they include every committed write. The end that a recovery chooses need not include
        them all."""
        key = incarnation, end.generation
        published = self._published.get(key)
        if (
            published is None or published.end == end
        ):  # an evicted successor repeats the end before it
            return
        ledger = machine.world.groups.ledger(*key)
        published.writes = {index: rows for index, rows in ledger.items() if index <= end.index}
        for site in machine.sites.values():
            history = site.disk.histories.get(incarnation)
            if history is not None and (tail := history.tails.get(end)) is not None:
                published.writes = {
                    at: rows for at, rows in published.writes.items() if at <= tail.after
                }
                published.writes |= {
                    at: rows for at, rows in tail.writes.items() if at > tail.after
                }
        if complete:
            published.end = end
            self._ended.append(key)
            self._check_end_complete(machine, key)

    def _check_end_complete(self, machine: Site, key: Key) -> None:
        published = self._published[key]
        for index, rows in machine.world.groups.ledger(*key).items():
            if published.writes is not None and published.writes.get(index) != rows:
                what = f"{key[0]} has committed {list(rows)} at {Position(key[1], index)}"
                raise Violation("H4", f"{what}, which its end {published.end} lacks")

    def rest(self, cluster: Collection[Site], records: Collection[str]) -> None:
        """Check at the end of a run that no generation has committed anything since its end. Also
        check that each restore can be undone, because some history still has the end of the
        generation that it replaced (H4)."""
        intact = not any(site.lost_data for site in cluster)
        for key in self._ended:
            machine = next(iter(cluster))
            end = self._published[key].end
            self._check_end_complete(machine, key)
            assert end is not None
            incarnation = key[0]
            successor = self._published.get((key[0], key[1] + 1))
            if not intact or incarnation not in records or successor is None:
                continue
            if successor.lineage.first != key[1] + 1:
                continue
            histories = [site.disk.histories.get(incarnation) for site in cluster]
            archived_rows = [
                history.rows(end.position)
                for history in histories
                if history and history.holds(end.position)
            ]
            expected = self.rows(machine, Origin(incarnation, end.position))
            evicted = any(
                published.record.generation.evicted
                for (whose, _), published in self._published.items()
                if whose == incarnation
            )
            if expected is not None and expected not in archived_rows and not evicted:
                raise Violation("H4", f"no history of {incarnation} has its end {end.position}")
