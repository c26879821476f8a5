"""This node's replica of one database.

A :class:`Replica` has one part for each concern. Any code may read a part, but only the folder
that its docstring names writes it, and a few files of other layers. ``tests/test_architecture.py``
lists those files, and checks the rule. Times are in microseconds on the node's clock. A field is
volatile unless it is marked as durable.
"""

from __future__ import annotations

from collections import deque
from typing import Final, Literal

from attrs import Factory, define, frozen

from protocol import limits
from protocol.config import Config
from protocol.effects import Decision, Problem, Start
from protocol.ids import Peer
from protocol.state import rounds
from protocol.wire.records import Record, Seal
from protocol.wire.rows import Accepted, EpochPromise, RolledBack, Unstarted

STARTING: Final = ("creating", "waking")
SERVING: Final = ("active", "idle", "replacing")

Lost = Literal["", "missing", "damaged", "stale", "foreign", "unhealthy"]
ProbeFor = Literal["idle", "vote", "seal", "reach", "serve", "rebuild", "replace"]


@define
class EpochState:
    """Written in :mod:`protocol.cluster`."""

    promise: EpochPromise
    """Durable."""
    round: rounds.PromiseRound | None = None
    reported: int = 0
    """The highest promise that members have reported. A coordinator requests the next (P2)."""
    late_answers: int = 0
    """For how many epochs in a row live members have not responded in time."""


@define
class ProcessState:
    """Its rqlited. Written in :mod:`protocol.replica`."""

    state: str = "none"
    """A state of :mod:`protocol.charts.process`."""
    http: int = 0
    """The loopback port at which it serves HTTP, once it is ready."""
    run: int = 0
    """Identifies the process. Outcomes of an earlier run are ignored."""
    probe: tuple[int, ProbeFor] = (0, "idle")
    """The token and the purpose of the last probe."""
    queued: Start | None = None
    """A start that waits for readers of the sealed copy (P34), or for admission."""
    requested: bool = False
    """A client has requested the start, so it has priority."""
    runs_as: int = 0
    runs_in: int = 0
    """The join stamp under which it was started, and the generation."""
    from_seal: bool = False
    """This run has started from the sealed copy, so no other has changed the files since."""
    spawned_at: int = 0
    restore_time: int = 0
    """When its rqlited was spawned, and how long the last measured one took from then until it had
    restored its snapshot."""
    progressed_at: int = 0
    """When its rqlited was spawned, or a member last reported progress."""
    woken_at: int = 0
    """When the last start began."""
    ready_at: int = 0
    voters: tuple[str, ...] = ()
    leader: bool = False
    size: int = 0
    """As of the last probe: Raft's node ids, whether it leads, and the bytes of file and WAL."""
    unstarted: Unstarted | None = None
    """Its permission to bootstrap (P12). Durable."""
    fetch: int = 0
    """Identifies the last request to fetch the origin."""
    created_at: int = 0
    """When its creation reached this node, until it first serves. Otherwise 0."""
    applied: int = 0
    """The index that it had applied then."""
    election: rounds.Election | None = None
    """None without a process, or without a vote."""
    failures: int = 0
    """Failed starts and short runs since the last good one. The backoff grows with them."""
    overdue: int = 0
    """How many deadlines this start has passed."""
    hung: int = 0
    """How many starts in a row have timed out. Each one doubles the time for the next."""


@define
class Readers:
    """The readers of one database. Volatile: a new process takes the epoch and the index from
    the record at the first read, and does not know how old the copy is."""

    epoch: int = 0
    """The epoch of the sleep whose clean stop left the copy, or 0."""
    index: int = -1
    """The applied index of the copy."""
    current_at: int = 0
    """The copy certainly contains everything that was acknowledged until then (µs, the node's own
    clock). 0: unknown."""
    pristine: Seal | None = None
    """No rqlited has run here since the clean stop that this names, except one that is starting
    now. It outlasts the closing for that start."""
    generation: int = 1
    closing: bool = False
    workers: set[int] = Factory(set[int])
    """Workers that have permission, and so may have a reader or start one."""

    def keep(self, epoch: int, index: int, current_at: int) -> None:
        """A clean stop has left this copy."""
        self.epoch, self.index, self.current_at = epoch, index, current_at
        self.pristine = Seal(epoch, index)

    def admit(self, worker: int) -> None:
        """Permit this worker to read. Acknowledgements of an earlier closing no longer count."""
        if self.closing:
            self.generation += 1
            self.closing = False
        self.workers.add(worker)

    def close(self) -> tuple[int, ...]:
        """End all reading of the database file. Returns the workers that must be informed."""
        self.epoch, self.index, self.current_at = 0, -1, 0
        if not self.workers:
            return ()
        self.generation += 1
        self.closing = True
        return tuple(sorted(self.workers))

    def acknowledge(self, worker: int, generation: int, in_flight: int) -> None:
        """A worker has closed the copy, as ``generation`` ordered, and has ``in_flight`` readers
        left in it."""
        if self.closing and generation == self.generation and not in_flight:
            self.workers.discard(worker)


@define
class GateState:
    """What the gateway workers may do. Written in :mod:`protocol.serve`."""

    open: bool = False
    generation: int = 0
    acks: dict[int, int] = Factory(dict[int, int])
    """Worker → its queries in flight when it acknowledged this generation (P30)."""
    in_flight: dict[int, int] = Factory(dict[int, int])
    readers: Readers = Factory(Readers)
    current: rounds.CurrentRound | None = None
    bypassed_until: int = 0
    """Until then clients do not wait for this member's start, since another member serves."""


@define
class SleepState:
    """Written in :mod:`protocol.hibernate`."""

    stage: str = "awake"
    """A state of :mod:`protocol.charts.hibernation`."""
    epoch: int = 0
    """The epoch of the sleep that ``stage`` is about."""
    index: int = -1
    """The index at which it was to read its contents (P34), or -1. Each transition resets it, so
    that a late reading never counts for the next vote."""
    last_used: int = 0
    used_since_sample: bool = False
    counter: int = 0
    """rqlited's count of requests, which shows queries that bypass the gate."""
    requested_until: int = 0
    idle_after: int = 0
    """Until that time, this short idle time applies: for an eviction, or an operator's command."""
    voted_at: int = 0
    thorough: bool = False
    """The last comparison read rows instead of bytes."""
    compared: bool = False
    """Its contents equal the others', so the sleep can be sealed."""
    snapshot_index: int = -1
    """The applied index at the snapshot before the stop, or -1 if there was none (P34)."""
    slept_at: int = 0
    """When it last stopped for a sleep. 0: before this process of the node began."""
    wake_pending: bool = False
    """A wake came after SIGTERM. It starts again when the exit is observed (P32, P41)."""
    replayed: bool = False
    """It has replayed its log because it differed, and has not been found equal since (P38)."""
    diverged: bool = False
    """It still differs after that, so its data is set aside when the process exits (P38)."""
    conflict: Literal["", "suspected", "found"] = ""
    """The last comparison was inconclusive, or found no majority of equal replicas (P38)."""
    resting: bool = False
    """It was awake when the node stopped. It starts only for a client or another member."""
    doubt: Literal["", "queried", "shared"] = ""
    """No record confirms its sleep: it has queried the others; they have none either (P33)."""
    round: rounds.SleepRound | None = None
    idle: set[Peer] = Factory(set[Peer])
    """As the coordinator: the members that have reported that they are idle."""


@define
class MembershipState:
    """Written in :mod:`protocol.membership`."""

    # As a member that needs a copy of the data.
    lost: Lost = ""
    """Why it cannot serve. ``missing``: no data, or an incomplete copy. ``damaged``: rqlited
    crashes on it (P54). ``foreign``: from another major version. ``stale``: its log may
    have been rolled back, or hold a second past (P71). ``unhealthy``: its data is intact, but its
    node cannot run it (P78)."""
    joining: int = 0
    """The join stamp of an incomplete copy, or 0. Durable."""
    copied: bool = False
    """The copy is complete, and waits for its vote."""
    awaited: int = -1
    """The index that the copy must reach: what the leader had applied at the join (P54)."""
    requests: int = 0
    """Join requests sent so far. The backoff grows with them."""
    copies_set_aside: int = 0
    set_aside_at: int = 0
    """How many diverged copies it has discarded in a row, and when the last one."""
    copy_size: int = 0
    """Bytes of disk that a new copy needs, by the last probe or join order."""
    rolled_back: RolledBack | None = None
    """Durable (P71)."""

    # As the Raft leader, or as the coordinator of a hibernating database.
    stage: str = "stable"
    """A state of :mod:`protocol.charts.membership`."""
    change: rounds.Change | None = None
    """None exactly while that is ``stable``."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that have reported that they have no usable data."""
    requested_at: dict[Peer, int] = Factory(dict[Peer, int])
    """Candidate → when it last sent a join request, or when it was noticed."""
    progressed_at: int = 0
    """When a member last reported that its start or its copy advances, or 0."""
    partial_since: int = 0
    """Since when a member has had no vote in Raft, or 0."""
    offers: rounds.Backoff = Factory(rounds.Backoff)
    """No node had room for another replica."""
    returned: tuple[Peer, ...] = ()
    """The members that were back without a vote at that time."""
    repair: rounds.Backoff = Factory(rounds.Backoff)
    """Its repair during a sleep has failed."""
    refused: set[Peer] = Factory(set[Peer])
    """The nodes that could not take a copy, since the last backoff."""
    lead: rounds.Backoff = Factory(rounds.Backoff)
    """This node has stepped down (R68)."""


@define
class DropState:
    """Written in :mod:`protocol.drop`."""

    epoch: int = 0
    """The epoch in which it has prepared a drop, or 0. Durable once rqlited has exited."""
    round: rounds.DropRound | None = None
    timeouts: int = 0
    """How often the outcome of that drop was overdue."""
    unresolved: int = 0
    """The last epoch that it may have promised to another member for a drop."""


@define
class FenceState:
    """Written in :mod:`protocol.reconfigure`."""

    accepted: Accepted | None = None
    """Durable."""
    superseded: bool = False
    """The record has a new generation, and the process of the old one may still run."""
    holds: bool = False
    """It has fetched the origin of that generation."""
    unreadable: bool = False
    """Its log could not be read for the last fence."""
    waits_since: int = 0
    failure: str = ""
    """Since when it is fenced, and why its last attempt to finish has failed."""


@frozen
class Decided:
    """A decision, and when it was made (µs on the node's clock)."""

    at: int
    decision: Decision


@define
class Replica:
    """One database of which this node is a member."""

    record: Record
    """Durable."""
    state: str
    """A state of :mod:`protocol.charts.lifecycle`."""
    epochs: EpochState
    process: ProcessState = Factory(ProcessState)
    gate: GateState = Factory(GateState)
    sleep: SleepState = Factory(SleepState)
    membership: MembershipState = Factory(MembershipState)
    drop: DropState = Factory(DropState)
    fence: FenceState = Factory(FenceState)
    waiters: list[int] = Factory(list[int])
    """Requests that wait until it serves."""
    problem: Problem = "instance-failed"
    error: str = ""
    """Its last failure, for these requests and for the status."""
    decisions: deque[Decided] = Factory(lambda: deque(maxlen=limits.DECISIONS_KEPT))

    @property
    def incarnation(self) -> str:
        return self.record.creation.incarnation

    @property
    def internal(self) -> str:
        return self.record.creation.internal

    @property
    def starting(self) -> bool:
        return self.state in STARTING

    @property
    def serving(self) -> bool:
        return self.state in SERVING

    @property
    def awake(self) -> bool:
        """It has a process, or is about to have one."""
        return self.process.state != "none" or self.state not in (
            "hibernating",
            "quarantined",
            "dropping",
            "fenced",
        )

    @property
    def steady(self) -> bool:
        """It serves, and no sleep is being prepared."""
        busy = self.closing or self.following or self.sleep.round is not None
        return self.serving and self.process.state == "ready" and not busy

    @property
    def leads(self) -> bool:
        """Its rqlited leads, by its last log line. ``process.leader`` may be many seconds older."""
        election = self.process.election
        return self.process.state == "ready" and election is not None and election.leads

    @property
    def ended(self) -> bool:
        """The generation that it belongs to must not run any more (H5). A quarantine stops it
        anyway, and must not keep it from being dropped."""
        return (self.record.fenced or self.fence.superseded) and self.record.phase != "quarantined"

    @property
    def discard(self) -> bool:
        """Its data is given up as soon as its process has exited."""
        return self.state == "dropped"

    @property
    def closing(self) -> int:
        """The epoch of the proposal that has closed the gate, or 0."""
        return self.sleep.epoch if self.sleep.stage in ("closing", "voted") else 0

    @property
    def vote(self) -> int:
        """The epoch for which this very process has voted, while that vote counts; otherwise 0."""
        return self.sleep.epoch if self.sleep.stage == "voted" else 0

    @property
    def following(self) -> int:
        """The epoch of the recorded sleep for which the gate is closing, or 0 (P33)."""
        return self.sleep.epoch if self.sleep.stage == "following" else 0

    @property
    def stopping(self) -> int:
        """The epoch of the sleep for which it stops or has stopped, or 0."""
        return self.sleep.epoch if self.sleep.stage == "stopping" else 0

    @property
    def sleep_epoch(self) -> int:
        """The epoch that a wake must name: that of its stop, or else that of the record (P40)."""
        return self.stopping or self.record.version.epoch

    @property
    def drop_stored(self) -> bool:
        """Only after the exit: if the node died before, its rqlited would go on serving."""
        return self.drop.epoch > 0 and self.process.state == "none"

    @property
    def needs_copy(self) -> bool:
        """It has no usable data, and others may have. It starts only when the leader admits it
        (P54). If there is only one other member, that one cannot lead once this one has a vote,
        so this one continues the copy that it has begun. A candidate beside two members has no
        vote, and cannot start without them."""
        stamps, joining = [member.join for member in self.record.joined], self.membership.joining
        begun = joining != 0 and joining in stamps and not self.membership.copied
        alone = len(self.record.members) == 1 or (begun and len(stamps) == 2)
        return self.membership.lost in ("missing", "damaged", "stale") and not alone

    @property
    def requests_copy(self) -> bool:
        """It sends join requests."""
        return self.needs_copy and self.process.state == "requesting"

    @property
    def troubled(self) -> bool:
        """The status may report it, or it differs from other replicas with the same members."""
        own = self.membership
        repaired = own.absent or own.requested_at or own.offers.live
        return bool(self.error or self.sleep.conflict or own.lost or own.rolled_back or repaired)

    def sleeps_after(self, config: Config) -> int:
        """Its idle time before hibernation (µs); 0 means never."""
        return config.sleeps_after(self.record)
