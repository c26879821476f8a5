"""This node's replica of one database.

A :class:`Replica` has one part for each concern. Any code may read a part. It may be written only
by the modules that its docstring names, and by a few files of other layers.
``tests/test_architecture.py`` lists those files, and checks the rule. Times are in microseconds on
the node's clock. A field is volatile unless it is marked as durable.

A *wake intent* is the message that ends a hibernation.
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
"""Why a member cannot serve, or "" if it can. ``MembershipState.lost`` explains the values."""
ProbeFor = Literal["idle", "vote", "seal", "reach", "serve", "rebuild", "replace"]
"""The purpose of a probe of rqlited, which selects the handler of its result
(:func:`protocol.dispatch.outcomes.on_probed`)."""


@define
class EpochState:
    """A member's promise, and the epoch that it is requesting. :mod:`protocol.cluster` and
    :mod:`protocol.local.promises` write this part."""

    promise: EpochPromise
    """The highest epoch that this member has promised, and to whom. It is durable."""
    round: rounds.PromiseRound | None = None
    reported: int = 0
    """The highest epoch that any member has reported as promised. As a coordinator, this node
    requests an epoch above it (P2)."""
    late_answers: int = 0
    """How many of this node's requests for an epoch have timed out in a row, although a majority of
    the members was live. The timeout of the next request grows with this number."""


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
    """The token and the purpose of the last probe of rqlited's status. A result with another token
    is ignored."""
    queued: Start | None = None
    """The effect that will start rqlited, while the start waits for admission, or for the gateway
    workers to stop reading the sealed file (P34). Otherwise it is None."""
    requested: bool = False
    """Whether a client has requested the start, which then has priority."""
    runs_as: int = 0
    """The member's join stamp, which is part of its Raft node id, when rqlited was started."""
    runs_in: int = 0
    """The number of the generation in which rqlited was started."""
    spawned_at: int = 0
    """When rqlited was spawned."""
    progressed_at: int = 0
    """When rqlited was spawned, or when any member last reported that its start is making
    progress."""
    woken_at: int = 0
    """When the replica last began to start. The start may then have waited in a queue until
    ``spawned_at``."""
    rejected_by: set[Peer] = Factory(set[Peer])
    """The members whose disks have had no room for the database since ``woken_at``."""
    ready_at: int = 0
    voters: tuple[str, ...] = ()
    """The node ids of Raft's voters, as of the last probe."""
    leader: bool = False
    """Whether this member was the Raft leader at the last probe."""
    size: int = 0
    """The bytes of the database file and its WAL, as of the last probe."""
    voters_current: bool = False
    """Whether ``voters`` is up to date: rqlited has reported it after the last election, and after
    this node's last removal of a voter."""
    unstarted: Unstarted | None = None
    """The member's permission to bootstrap its Raft group (P12). It is durable."""
    fetch: int = 0
    """The ``request`` number of the last ``Fetch`` of the generation's origin. The outcomes of
    earlier fetches are ignored."""
    created_at: int = 0
    """For a new database, when this node learned of its creation. It is reset to 0 once the replica
    has begun to serve."""
    applied: int = 0
    """The index that rqlited had applied at the last probe."""
    election: rounds.Election | None = None
    """What this member knows of Raft's elections. It is None if the member has no process, or no
    vote."""
    failures: int = 0
    """How many times in a row rqlited has failed to start, or has died soon after its start. The
    backoff before the next start grows with this number."""
    overdue: int = 0
    """How many times the wake deadline has expired during the current start of rqlited."""
    hung: int = 0
    """How many starts of rqlited in a row have timed out. Each one doubles the time that the next
    start is allowed."""
    unused_since: int = 0
    """When the runtime has reported that nobody needs this rqlited, or 0 if it is in use."""
    paused_at: int = 0
    """When the replica was paused, or 0 if it is not paused. Its Raft log cannot change as long as
    this value stays the same."""
    handover_ended_at: int = 0
    """When this member's last attempt to hand over its leadership ended, or 0."""
    promised_to: Peer = ""
    promised_until: int = 0
    """This member has granted the leader on the node ``promised_to`` a read lease, and supports no
    other candidate until this time (P80). The promise still holds if rqlited exits."""
    opposed_until: dict[Peer, int] = Factory(dict[Peer, int])
    """For each member, the time until which this member grants it no read lease, because it has
    supported another candidate that may still be elected."""

    @property
    def ready(self) -> bool:
        """Whether rqlited can serve requests. A paused rqlited counts as ready, because any request
        resumes it."""
        return self.state == "ready"

    @property
    def runs(self) -> bool:
        """Whether rqlited is starting or ready."""
        return self.state == "starting" or self.ready

    @property
    def paused(self) -> bool:
        """Whether rqlited is paused, and so takes no CPU time. A paused leader has got SIGSTOP, and
        a paused follower is merely idle."""
        return self.paused_at != 0


@define
class Readers:
    """The gateway workers that may read a hibernating replica's sealed database file (its *copy*),
    and what that file contains. This is not stored: after a restart, the node takes ``epoch`` and
    ``index`` from the record's seal at the first read."""

    epoch: int = 0
    """The epoch of the hibernation for which rqlited stopped cleanly and left the file, or 0 if
    there is no such file to read."""
    index: int = -1
    """The Raft index up to which the sealed file has all writes, or -1."""
    pristine: Seal | None = None
    """The seal of the last clean stop, as long as no rqlited has run on this replica since. An
    rqlited that is only starting does not count, so unlike ``epoch`` and ``index``, this field is
    kept when the readers are closed for that start."""
    revision: int = 1
    """The version of the workers' permissions, by which late acknowledgements are recognized."""
    closing: bool = False
    """Whether the workers' permissions have been revoked, and none has been granted since."""
    workers: set[int] = Factory(set[int])
    """The workers that have permission to read, and so may have a reader or start one."""

    def keep(self, epoch: int, index: int) -> None:
        """Note that rqlited has stopped cleanly for the hibernation of ``epoch``, and has left a
        database file with all writes up to ``index``."""
        self.epoch = epoch
        self.index = index
        self.pristine = Seal(epoch, index)

    def admit(self, worker: int) -> None:
        """Permit this worker to read the sealed file. Acknowledgements of an earlier revocation no
        longer count."""
        if self.closing:
            self.revision += 1
            self.closing = False
        self.workers.add(worker)

    def close(self) -> tuple[int, ...]:
        """Revoke all permissions to read the sealed file. Returns the workers that must be
        notified. Each stays in ``workers`` until it has acknowledged."""
        self.epoch = 0
        self.index = -1
        if not self.workers:
            return ()
        self.revision += 1
        self.closing = True
        return tuple(sorted(self.workers))

    def acknowledge(self, worker: int, revision: int, in_flight: int) -> None:
        """Note that a worker has acknowledged the revocation with this ``revision``. The worker
        no longer counts as a reader once ``in_flight``, the number of its running reads, is 0."""
        if self.closing and revision == self.revision and not in_flight:
            self.workers.discard(worker)


@define
class GateState:
    """What the gateway workers may do with the database. :mod:`protocol.local.gates` and
    :mod:`protocol.serve` write this part."""

    open: bool = False
    handover: bool = False
    """Whether the gate is closed only until the leadership has passed to another member."""
    revision: int = 0
    """Counts the changes of the gate, so that late acknowledgements are recognized."""
    acks: dict[int, int] = Factory(dict[int, int])
    """For each worker that has acknowledged the gate's latest change, the number of its queries
    that were then in flight (P30)."""
    in_flight: dict[int, int] = Factory(dict[int, int])
    """For each worker, the number of its running queries as of its last report."""
    readers: Readers = Factory(Readers)
    current: rounds.CurrentRound | None = None
    awaits_origin: bool = False
    """Whether this member has entered a sealed generation without its initial data, and the first
    attempt to fetch that is still running. Reads wait for it."""
    bypassed_until: int = 0
    """Until this time, this node routes its clients to another member that serves, and does not let
    them wait for the local rqlited to start."""


@define
class SleepState:
    """A member's progress towards hibernation. :mod:`protocol.hibernate` and
    :mod:`protocol.local.hibernation` write this part."""

    stage: str = "awake"
    """A state of :mod:`protocol.charts.hibernation`."""
    epoch: int = 0
    """The epoch of the hibernation in which this member takes part, unless ``stage`` is
    ``awake``."""
    index: int = -1
    """The Raft index at which the coordinator has requested a digest of this replica (P34), or -1.
    Each change of ``stage`` resets the field, so that a late digest never counts for the next
    hibernation."""
    last_used: int = 0
    requested_until: int = 0
    idle_after: int = 0
    """Until ``requested_until``, the database hibernates once it has been unused for this shorter
    time (µs), because a full node or an operator has requested an early hibernation."""
    evicted_here: bool = False
    """Whether this node has requested the early hibernation, because it needs the database's slot.
    If so, it retries its waiting clients as soon as the hibernation is committed."""
    compared: bool = False
    """Whether this replica has been found equal to the others for the current hibernation. Only
    then does it take a snapshot before it stops, as a seal requires."""
    snapshot_index: int = -1
    """The applied Raft index of the snapshot that rqlited took before it stopped for the
    hibernation, or -1 if it took none (P34)."""
    wake_pending: bool = False
    """Whether a wake came after SIGTERM. If so, rqlited starts again when its exit is observed
    (P32, P41)."""
    replayed: bool = False
    """Whether this replica has replayed its log because it differed from the others, and has not
    been found equal since (P38)."""
    diverged: bool = False
    """Whether this replica still differs from the others although it has replayed its log. If so,
    its data is set aside when rqlited exits (P38)."""
    conflict: bool = False
    """Whether the replicas differed at their last comparison, and no majority of them had the same
    data (P38)."""
    resting: bool = False
    """Whether the replica was awake when the node's previous process ended, and has not been
    started since. It starts only when a client or another member needs it."""
    doubt: Literal["", "queried", "shared"] = ""
    """How far this member has got in checking a hibernation for which it has stopped, but which the
    database's record does not show (P33). ``queried`` means that it has queried the other members,
    and ``shared`` that another member has no such record either."""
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
    """While this member's copy of the data is incomplete, the join stamp in the Raft node id under
    which it copies. Otherwise it is 0. It is durable."""
    copied: bool = False
    """Whether this member has completed its copy as a non-voter, and now only waits to become a
    voter."""
    awaited: int = -1
    """The Raft index that this member must apply before its copy is complete. It is the leader's
    applied index at the time of the join (P54)."""
    requests: int = 0
    """How many join requests this member has sent so far. The pause before the next one grows with
    this number."""
    copies_set_aside: int = 0
    """How many times in a row this member has discarded its replica because it differed from the
    others."""
    set_aside_at: int = 0
    """When this member last discarded its replica because it differed from the others."""
    copy_size: int = 0
    """The bytes of disk that a new copy needs, according to the last probe or join order."""

    # These fields are used by the Raft leader's node, or by the coordinator of a hibernating
    # database.
    stage: str = "stable"
    """A state of :mod:`protocol.charts.membership`."""
    change: rounds.Change | None = None
    """The change of members that this node is running. It is None exactly while ``stage`` is
    ``stable``."""
    move: rounds.RequestedMove | None = None
    """The last request of a follower to have its replica moved to another node.
    :func:`protocol.planner.observe.move` says whether it still applies."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that have reported that they have no usable data."""
    requested_at: dict[Peer, int] = Factory(dict[Peer, int])
    """For each node that is about to join, when it last sent a join request, or else when this node
    first saw it as a candidate. A candidate that is silent for too long is replaced."""
    progressed_at: int = 0
    """When a member last reported that its start or its copy advances, or 0."""
    partial_since: int = 0
    """Since when some member in the record has been missing from Raft's voters, or 0 if all are
    voters."""
    offers: rounds.Backoff = Factory(rounds.Backoff)
    """The backoff after a search in which no node had room for another replica."""
    returned: tuple[Peer, ...] = ()
    """The members that were back, but had lost their Raft vote, when the last search for room
    failed. Any other member that returns does not wait for the backoff in ``offers``."""
    repair: rounds.Backoff = Factory(rounds.Backoff)
    """The backoff after a failed repair of the hibernating database."""
    refused: set[Peer] = Factory(set[Peer])
    """The nodes that have refused to take a replica in the current attempts to repair the
    hibernating database. The set is cleared when a backoff begins."""
    handover: rounds.Backoff = Factory(rounds.Backoff)
    """The backoff between this member's attempts to hand over its leadership, which it must do
    before it can be removed from the database (R68)."""


@define
class DropState:
    """A member's part in a drop. :mod:`protocol.drop` writes this part."""

    epoch: int = 0
    """The epoch in which this member has prepared a drop, or 0. It is durable once rqlited has
    exited."""
    round: rounds.DropRound | None = None
    timeouts: int = 0
    """How many times this member's wait for the outcome of the prepared drop has timed out."""
    unresolved: int = 0
    """The last epoch that this member may have promised to the coordinator of a drop, or 0. Until a
    record of this or a later epoch is written, that drop could still take effect."""


@define
class FenceState:
    """A member's part in the end of a generation. :mod:`protocol.reconfigure` writes this part."""

    accepted: Accepted | None = None
    """The successor generation that this member has accepted. It is durable."""
    superseded: bool = False
    """Whether the record already has a new generation, while the replica has not switched to it
    yet, because the old generation's rqlited may still be running."""
    holds: bool = False
    """Whether this member already has the initial data of the new generation, because it fetched
    that when it accepted the generation."""
    unreadable: bool = False
    """Whether this member could not read its Raft log when a coordinator last requested the end of
    it. If so, the member does not count for the reconfiguration's majority."""
    waits_since: int = 0
    """When this member learned that its generation had ended, and began to wait for the next
    one."""
    failure: str = ""
    """Why this member's last attempt to coordinate the reconfiguration has failed, or empty."""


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
    """If the replica's last failure was that its rqlited exited during the start, the cause of that
    exit."""
    error_is_late: bool = False
    """Whether the text in ``error`` already says that the wake has missed its deadline, so that
    this is not added a second time."""
    decisions: tuple[Decided, ...] = ()
    """The engine's last few decisions about this database, which operators can inspect. This is a
    tuple because even an empty deque would take 760 bytes for each database."""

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
        """Whether the local rqlited is ready and is the Raft leader, according to its latest report
        of a leader. ``process.leader`` comes from the last probe, and may be many seconds older."""
        election = self.process.election
        return self.process.ready and election is not None and election.state == "leading"

    @property
    def ended(self) -> bool:
        """Whether a reconfiguration has ended the replica's generation, so that its rqlited must
        not run any more (H5). This is false for a quarantined database, which is stopped anyway,
        and whose drop would otherwise be blocked."""
        return (self.record.fenced or self.fence.superseded) and self.record.phase != "quarantined"

    @property
    def discard(self) -> bool:
        """Whether the replica is removed as soon as its rqlited has exited, because the database
        was dropped or this node is no longer a member."""
        return self.state == "dropped"

    @property
    def closing(self) -> int:
        """The epoch of the proposed hibernation for which this member has closed its gate, or 0."""
        return self.sleep.epoch if self.sleep.stage in ("closing", "voted") else 0

    @property
    def vote(self) -> int:
        """The epoch of the hibernation for which this member has voted, or 0 if it has no valid
        vote. A vote is void after a restart, or after the promise of a higher epoch."""
        return self.sleep.epoch if self.sleep.stage == "voted" else 0

    @property
    def following(self) -> int:
        """The epoch of a hibernation that was decided without this member's vote, and for which it
        has closed its gate in order to stop too (P33). Otherwise it is 0."""
        return self.sleep.epoch if self.sleep.stage == "following" else 0

    @property
    def stopping(self) -> int:
        """The epoch of the sleep for which this member is stopping or has stopped, or 0."""
        return self.sleep.epoch if self.sleep.stage == "stopping" else 0

    @property
    def sleep_epoch(self) -> int:
        """The epoch that a wake intent must name to wake this replica (P40). It is that of the
        hibernation for which the replica has stopped, or else that of the database's record."""
        return self.stopping or self.record.version.epoch

    @property
    def drop_stored(self) -> bool:
        """Whether this member has prepared a drop, and must have that in its store. The row is
        written only after rqlited has exited, because if the node died before that, its rqlited
        would go on serving."""
        return self.drop.epoch > 0 and self.process.state == "none"

    @property
    def needs_copy(self) -> bool:
        """Whether this member has no usable data, and so must wait until the leader admits it and
        sends it a copy (P54).

        That is false if it is the only member. It is also false if the database has just one other
        member, and this one is already a voter with an incomplete copy. The other member cannot
        lead alone then, so this one starts, and continues its copy. A candidate beside two members
        has no vote, and cannot start without them."""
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
        """Whether this replica has a problem of its own, which its list of members does not show:
        an error, differing or lost data, or a repair that is pending. The status and the repairs
        have to examine such a replica individually."""
        membership = self.membership
        in_repair = membership.absent or membership.requested_at or membership.offers.live
        return bool(self.error or self.sleep.conflict or membership.lost or in_repair)

    def sleeps_after(self, config: Config) -> int:
        """Return the database's idle time before hibernation (µs). 0 means that it never
        hibernates."""
        return config.sleeps_after(self.record)

    def is_wanted(self, config: Config, now: int) -> bool:
        """Return whether the database has been used within its hibernation timeout, or never
        hibernates. If not, it may still be awake, because its node lags or because it is large."""
        timeout = self.sleeps_after(config)
        return not timeout or now < self.sleep.last_used + timeout

    def clear_error(self) -> None:
        self.error = ""
        self.error_cause = None
        self.error_is_late = False
