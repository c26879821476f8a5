"""This node's replica of one database.

A :class:`Replica` has one part for each concern. Any code may read a part, but only the folder
that its docstring names writes it, and a few files of other layers. ``tests/test_architecture.py``
lists those files, and checks the rule. Times are in microseconds on the node's clock. A field is
volatile unless it is marked as durable.
"""

from __future__ import annotations

from typing import Final, Literal

from attrs import Factory, define, frozen

from protocol.config import Config
from protocol.effects import Decision, Problem, Start
from protocol.ids import Peer
from protocol.inputs import Cause
from protocol.state import rounds
from protocol.wire.records import Record, Seal
from protocol.wire.rows import Accepted, EpochPromise, Unstarted

STARTING: Final = ("creating", "waking")
SERVING: Final = ("active", "idle", "replacing")

Lost = Literal["", "missing", "damaged", "foreign", "unhealthy"]
ProbeFor = Literal["idle", "vote", "seal", "reach", "serve", "rebuild", "replace"]


@define
class EpochState:
    """A member's promise, and the epoch that it is requesting. :mod:`protocol.cluster` and
    :mod:`protocol.local.promises` write this part."""

    promise: EpochPromise
    """The highest epoch that this member has promised, and to whom. It is durable."""
    round: rounds.PromiseRound | None = None
    reported: int = 0
    """The highest promise that members have reported. A coordinator requests the epoch after it
    (P2)."""
    late_answers: int = 0
    """The number of epochs in a row for which live members have not responded in time."""


@define
class ProcessState:
    """The replica's rqlited process. :mod:`protocol.replica` writes this part."""

    state: str = "none"
    """A state of :mod:`protocol.charts.process`."""
    http: int = 0
    """The loopback port at which rqlited serves HTTP, once it is ready."""
    run: int = 0
    """The number that identifies this run of rqlited. Outcomes of an earlier run are ignored."""
    probe: tuple[int, ProbeFor] = (0, "idle")
    """The token and the purpose of the last probe."""
    queued: Start | None = None
    """A start that waits for readers of the sealed copy (P34), or for admission."""
    requested: bool = False
    """Whether a client has requested the start, which then has priority."""
    runs_as: int = 0
    runs_in: int = 0
    """``runs_as`` is the join stamp under which the process was started, and ``runs_in`` the
    generation."""
    spawned_at: int = 0
    """When rqlited was spawned."""
    progressed_at: int = 0
    """When rqlited was spawned, or when a member last reported progress."""
    woken_at: int = 0
    """When the last start began."""
    ready_at: int = 0
    voters: tuple[str, ...] = ()
    leader: bool = False
    size: int = 0
    """The last probe reported these three fields: the node ids of Raft's voters, whether this
    member leads, and the bytes of the database file and its WAL."""
    voters_current: bool = False
    """Whether ``voters`` was reported after the last election, and after this node's last removal
    of a voter."""
    unstarted: Unstarted | None = None
    """The member's permission to bootstrap its Raft group (P12). It is durable."""
    fetch: int = 0
    """The number that identifies the last request to fetch the origin."""
    created_at: int = 0
    """When the database's creation reached this node. It is 0 once the replica has served."""
    applied: int = 0
    """The index that rqlited had applied at the last probe."""
    election: rounds.Election | None = None
    """What this member knows of Raft's elections. It is None if the member has no process, or no
    vote."""
    failures: int = 0
    """The number of failed starts and short runs since the last good run. The backoff grows with
    it."""
    overdue: int = 0
    """How many deadlines this start has passed."""
    hung: int = 0
    """How many starts in a row have timed out. Each one doubles the time for the next."""
    unused_since: int = 0
    """When the runtime has reported that nobody needs this rqlited, or 0 if it is in use."""
    paused_at: int = 0
    """When the replica was paused, or 0. Its log cannot change while this stays the same."""
    handover_ended_at: int = 0
    """When this member's last handover ended, or 0."""
    promised_to: Peer = ""
    promised_until: int = 0
    """Until this time, the node ``promised_to`` may serve reads because this member has vouched for
    it (P80). The promise outlives the process."""
    opposed_until: dict[Peer, int] = Factory(dict[Peer, int])
    """For each member, until when this one does not vouch for it, because it has supported another
    candidate."""

    @property
    def ready(self) -> bool:
        """Whether rqlited serves. A paused one does, because any request to it resumes it."""
        return self.state == "ready"

    @property
    def runs(self) -> bool:
        """Whether rqlited is starting or ready."""
        return self.state == "starting" or self.ready

    @property
    def paused(self) -> bool:
        """Whether rqlited takes no CPU time: it is a stopped leader, or an idle follower."""
        return self.paused_at != 0


@define
class Readers:
    """The readers of one database's sealed copy. This state is volatile: after a restart, the node
    takes the epoch and the index from the record at the first read."""

    epoch: int = 0
    """The epoch of the sleep whose clean stop left the copy, or 0."""
    index: int = -1
    """The applied index of the copy."""
    pristine: Seal | None = None
    """The seal of the last clean stop, if no rqlited has run here since, other than one that is
    starting now. Closing the copy for that start does not clear this field."""
    generation: int = 1
    closing: bool = False
    workers: set[int] = Factory(set[int])
    """The workers that have permission to read, and so may have a reader or start one."""

    def keep(self, epoch: int, index: int) -> None:
        """Note that a clean stop has left a copy with this epoch and index."""
        self.epoch = epoch
        self.index = index
        self.pristine = Seal(epoch, index)

    def admit(self, worker: int) -> None:
        """Permit this worker to read. Acknowledgements of an earlier closing no longer count."""
        if self.closing:
            self.generation += 1
            self.closing = False
        self.workers.add(worker)

    def close(self) -> tuple[int, ...]:
        """End all reading of the database file. Returns the workers that must be informed."""
        self.epoch = 0
        self.index = -1
        if not self.workers:
            return ()
        self.generation += 1
        self.closing = True
        return tuple(sorted(self.workers))

    def acknowledge(self, worker: int, generation: int, in_flight: int) -> None:
        """Note that a worker has closed the copy, as ``generation`` ordered, and that ``in_flight``
        of its readers are still running."""
        if self.closing and generation == self.generation and not in_flight:
            self.workers.discard(worker)


@define
class GateState:
    """What the gateway workers may do with the database. :mod:`protocol.local.gates` and
    :mod:`protocol.serve` write this part."""

    open: bool = False
    handover: bool = False
    """Whether the gate is closed only until the leadership has passed to another member."""
    generation: int = 0
    acks: dict[int, int] = Factory(dict[int, int])
    """For each worker, the number of its queries in flight when it acknowledged this generation
    (P30)."""
    in_flight: dict[int, int] = Factory(dict[int, int])
    readers: Readers = Factory(Readers)
    current: rounds.CurrentRound | None = None
    bypassed_until: int = 0
    """Until this time, clients do not wait for this member's start, since another member serves
    them."""


@define
class SleepState:
    """A member's progress towards hibernation. :mod:`protocol.hibernate` and
    :mod:`protocol.local.hibernation` write this part."""

    stage: str = "awake"
    """A state of :mod:`protocol.charts.hibernation`."""
    epoch: int = 0
    """The epoch of the sleep that ``stage`` is about."""
    index: int = -1
    """The index at which this member was asked to read its contents (P34), or -1. Each transition
    resets the field, so that a late reading never counts for the next vote."""
    last_used: int = 0
    requested_until: int = 0
    idle_after: int = 0
    """Until ``requested_until``, the short idle time ``idle_after`` applies, because an eviction or
    an operator has requested a sleep."""
    evicted_here: bool = False
    """Whether this node has requested the eviction, so that its clients get the slot first."""
    compared: bool = False
    """Whether this replica's contents equal those of the others, so that the sleep can be
    sealed."""
    snapshot_index: int = -1
    """The applied index at the snapshot before the stop, or -1 if there was none (P34)."""
    wake_pending: bool = False
    """Whether a wake came after SIGTERM. If so, rqlited starts again when its exit is observed
    (P32, P41)."""
    replayed: bool = False
    """Whether this replica has replayed its log because it differed from the others, and has not
    been found equal since (P38)."""
    diverged: bool = False
    """Whether this replica still differs after the replay. If so, its data is set aside when the
    process exits (P38)."""
    conflict: bool = False
    """Whether the last comparison found no majority of equal replicas (P38)."""
    resting: bool = False
    """Whether the replica was awake when the node stopped. It then starts only for a client or for
    another member."""
    doubt: Literal["", "queried", "shared"] = ""
    """This field is set while no record confirms the member's sleep (P33). ``queried`` means that
    it has queried the other members, and ``shared`` that they have no such record either."""
    round: rounds.SleepRound | None = None
    idle: set[Peer] = Factory(set[Peer])
    """The members that have reported to this node, as their coordinator, that they are idle."""


@define
class MembershipState:
    """A member's part in changes of the members. :mod:`protocol.membership`,
    :mod:`protocol.planner` and :mod:`protocol.local.membership` write most of this part."""

    # These fields are used by a member that needs a copy of the data.
    lost: Lost = ""
    """Why this member cannot serve. ``missing``: it has no data, or an incomplete copy.
    ``damaged``: rqlited crashes on the data (P54). ``foreign``: the data is from another major
    version. ``unhealthy``: the data is intact, but the node cannot run it (P78)."""
    joining: int = 0
    """The join stamp of an incomplete copy, or 0. It is durable."""
    copied: bool = False
    """Whether the copy is complete, so that the member only waits for its vote."""
    awaited: int = -1
    """The index that the copy must reach: what the leader had applied at the join (P54)."""
    requests: int = 0
    """The number of join requests sent so far. The backoff grows with it."""
    copies_set_aside: int = 0
    set_aside_at: int = 0
    """``copies_set_aside`` is how many diverged copies this member has discarded in a row, and
    ``set_aside_at`` is when it discarded the last one."""
    copy_size: int = 0
    """The bytes of disk that a new copy needs, according to the last probe or join order."""

    # These fields are used by the Raft leader's node, or by the coordinator of a hibernating
    # database.
    stage: str = "stable"
    """A state of :mod:`protocol.charts.membership`."""
    change: rounds.Change | None = None
    """The change that this node is running. It is None exactly while ``stage`` is ``stable``."""
    move: rounds.RequestedMove | None = None
    """The last request to move a replica. :func:`protocol.planner.observe.move` says whether it
    still applies."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that have reported that they have no usable data."""
    requested_at: dict[Peer, int] = Factory(dict[Peer, int])
    """For each candidate, when it last sent a join request, or else when it was noticed."""
    progressed_at: int = 0
    """When a member last reported that its start or its copy advances, or 0."""
    partial_since: int = 0
    """Since when a member has had no vote in Raft, or 0."""
    offers: rounds.Backoff = Factory(rounds.Backoff)
    """The backoff after a search in which no node had room for another replica."""
    returned: tuple[Peer, ...] = ()
    """The members that had returned without a vote at the time of that search."""
    repair: rounds.Backoff = Factory(rounds.Backoff)
    """The backoff after a failed repair of the hibernating database."""
    refused: set[Peer] = Factory(set[Peer])
    """The nodes that could not take a copy, since the last backoff."""
    handover: rounds.Backoff = Factory(rounds.Backoff)
    """The backoff after this leader has tried to hand over, because it has to leave (R68)."""


@define
class DropState:
    """A member's part in a drop. :mod:`protocol.drop` writes this part."""

    epoch: int = 0
    """The epoch in which this member has prepared a drop, or 0. It is durable once rqlited has
    exited."""
    round: rounds.DropRound | None = None
    timeouts: int = 0
    """How often the outcome of that drop was overdue."""
    unresolved: int = 0
    """The last epoch that this member may have promised to another member for a drop."""


@define
class FenceState:
    """A member's part in the end of a generation. :mod:`protocol.reconfigure` writes this part."""

    accepted: Accepted | None = None
    """The successor generation that this member has accepted. It is durable."""
    superseded: bool = False
    """Whether the record has a new generation, while the process of the old one may still run."""
    holds: bool = False
    """Whether this member has fetched the origin of the new generation."""
    unreadable: bool = False
    """Whether this member's log could not be read for the last fence."""
    waits_since: int = 0
    failure: str = ""
    """``waits_since`` is when this member was fenced, and ``failure`` is why its last attempt to
    finish the reconfiguration has failed."""


@frozen
class Decided:
    """A decision, and when it was made (µs on the node's clock)."""

    at: int
    decision: Decision


@define
class Replica:
    """One database of which this node is a member."""

    record: Record
    """The newest record of the database that this node knows. It is durable."""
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
    """The requests that wait until the replica serves."""
    problem: Problem = "instance-failed"
    error: str = ""
    """``problem`` and ``error`` describe the replica's last failure, for the waiting requests and
    for the status."""
    error_cause: Cause | None = None
    """If that failure was the exit of a starting rqlited, its cause."""
    error_is_late: bool = False
    """``error`` already says that the wake has missed its deadline."""
    decisions: tuple[Decided, ...] = ()
    """The last few, for operators. An empty deque would take 760 bytes for each database."""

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
        """Whether the replica has a process, or is about to have one."""
        return self.process.state != "none" or self.state not in (
            "hibernating",
            "quarantined",
            "dropping",
            "fenced",
        )

    @property
    def steady(self) -> bool:
        """Whether the replica serves, and no sleep is being prepared."""
        busy = self.closing or self.following or self.sleep.round is not None
        return self.serving and self.process.ready and not busy

    @property
    def leads(self) -> bool:
        """Whether the local rqlited leads, according to its last log line. ``process.leader`` may
        be many seconds older."""
        election = self.process.election
        return self.process.ready and election is not None and election.state == "leading"

    @property
    def ended(self) -> bool:
        """Whether the replica's generation must not run any more (H5). This is false in a
        quarantine, which stops the replica anyway and must not keep the database from being
        dropped."""
        return (self.record.fenced or self.fence.superseded) and self.record.phase != "quarantined"

    @property
    def discard(self) -> bool:
        """Whether the replica's data is given up as soon as its process has exited."""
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
        """The epoch of the sleep for which this member is stopping or has stopped, or 0."""
        return self.sleep.epoch if self.sleep.stage == "stopping" else 0

    @property
    def sleep_epoch(self) -> int:
        """The epoch that a wake must name: that of its stop, or else that of the record (P40)."""
        return self.stopping or self.record.version.epoch

    @property
    def drop_stored(self) -> bool:
        """Whether the prepared drop is durable. It is stored only after rqlited has exited, because
        if the node died before that, its rqlited would go on serving."""
        return self.drop.epoch > 0 and self.process.state == "none"

    @property
    def needs_copy(self) -> bool:
        """Whether this member has no usable data, while others may have. Such a member starts only
        when the leader admits it (P54). There is one exception: if the database has only one other
        member, that member cannot lead alone once this one has a vote, so this one continues the
        copy that it has begun. A candidate beside two members has no vote, and cannot start without
        them."""
        stamps = [member.join for member in self.record.joined]
        joining = self.membership.joining
        begun = joining != 0 and joining in stamps and not self.membership.copied
        alone = len(self.record.members) == 1 or (begun and len(stamps) == 2)
        return self.membership.lost in ("missing", "damaged") and not alone

    @property
    def requests_copy(self) -> bool:
        """Whether this member is sending join requests."""
        return self.needs_copy and self.process.state == "requesting"

    @property
    def troubled(self) -> bool:
        """Whether the status may have to report this replica, or it differs from other replicas
        with the same members."""
        own = self.membership
        repaired = own.absent or own.requested_at or own.offers.live
        return bool(self.error or self.sleep.conflict or own.lost or repaired)

    def sleeps_after(self, config: Config) -> int:
        """Return the database's idle time before hibernation (µs). 0 means that it never
        hibernates."""
        return config.sleeps_after(self.record)

    def is_wanted(self, config: Config, now: int) -> bool:
        """Return whether clients or its settings keep this replica awake. An unused one may stay
        awake too, because its node lags or its wake would be slow."""
        timeout = self.sleeps_after(config)
        return not timeout or now < self.sleep.last_used + timeout

    def clear_error(self) -> None:
        self.error = ""
        self.error_cause = None
        self.error_is_late = False
