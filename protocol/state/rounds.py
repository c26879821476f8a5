"""A coordinator's requests in flight, and the responses so far.

A decision takes effect, and is announced, only after a majority has stored it durably: of the
members under a promised epoch (P6), or of the known nodes under an attempt (P11). So all
rounds can be volatile: a successor takes a higher epoch or attempt.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from attrs import Factory, define, frozen

from protocol.effects import Problem
from protocol.ids import Peer
from protocol.inputs import CreateFrom, FollowerState
from protocol.wire import messages
from protocol.wire.records import Attempt, Creation, Member, Position, Record


@define
class Lease:
    """A slot that is reserved for an offer, until the record, a failure, or a timeout."""

    attempt: Attempt
    internal: str
    answer: messages.CreateResponse
    begun: int = 0


@frozen
class ElectionRound:
    """One candidate's pre-vote and campaign, as one member sees them."""

    candidate: Peer
    token: int
    """The candidate's number for the round. A supporter has 0 once the campaign has begun."""
    began: int
    until: int
    check: int = 0
    """The token of the :class:`protocol.effects.CheckLeader` that is under way, or 0."""
    responses: Mapping[Peer, messages.PreVoteResponse] = Factory(
        dict[Peer, messages.PreVoteResponse]
    )
    """The last response of each member. Only the candidate has them."""


@define
class ElectionBackoff:
    """What a member has tried since it was last sure of its leader."""

    rounds: int = 0
    unanswered_rounds: int = 0
    """How many rounds in a row no majority has responded to."""
    next_round_at: int = 0
    doublings: int = 0
    """How often the timeouts have doubled."""
    needs_longer: bool = False
    """Whether they double if the present round fails. That is so after a campaign or a late
    response. Mere silence doubles nothing, or a group would recover slowly from a partition."""


@define
class Leadership:
    """What a leader knows of its followers, for one term."""

    vouched: dict[Peer, int] = Factory(dict[Peer, int])
    """For each follower, the time of the last request for a lease that it has granted."""
    follower_check: FollowerCheck | None = None
    followers: dict[Peer, FollowerState] = Factory(dict[Peer, FollowerState])
    """The result of the last check."""


@define
class Handover:
    """A leader's attempt to pass its leadership on (:mod:`protocol.replica.handover`)."""

    peers: tuple[Peer, ...]
    """The members that may take over, the best first."""
    forced: bool
    began: int
    until: int
    """When the gate opens again, if no leader has been elected by then."""
    drained_at: int = 0
    """When the last query has ended, or was no longer waited for. It is 0 until then."""
    invited: set[Peer] = Factory(set[Peer])
    """The members whose pre-vote has been requested."""
    successor: Peer = ""
    """The member whose pre-vote the leader has supported, or empty."""


@define
class Election:
    """One run's part in Raft's elections (:mod:`protocol.replica.election`)."""

    joins: bool = False
    """Whether this run has started by joining."""
    state: str = "starting"
    """A state of :mod:`protocol.charts.election`."""
    leader: Peer = ""
    """The member that rqlited follows, or its own node if it leads. It is empty if rqlited knows
    no leader."""
    since: int = 0
    leaders_seen: int = 0
    """When rqlited has last reported a leader, and how often it has done so."""
    suspects: bool = False
    """Whether this member believes that ``leader`` has gone, and so repeats its pre-votes."""
    invited_until: int = 0
    """Until this time, ``leader`` wants this member to succeed it. It is 0 if it never has."""
    backoff: ElectionBackoff = Factory(ElectionBackoff)
    round: ElectionRound | None = None
    leadership: Leadership | None = None
    """Each transition replaces ``round`` and ``leadership``. Only a leader has the latter."""


@frozen
class FollowerCheck:
    """A :class:`protocol.effects.CheckFollowers` that is under way."""

    token: int
    began: int
    timeout: int
    peers: tuple[Peer, ...]


@define
class PromiseRound:
    """A coordinator's request for an epoch, like Paxos's prepare phase (P2)."""

    epoch: int
    purpose: messages.Purpose
    left: Record | None = None
    """If a member has to leave in this epoch, this is the record with only the remaining
    members."""
    again: bool = False
    """Whether the previous epoch was requested for the same purpose, and lost."""
    granted: set[Peer] = Factory(set[Peer])
    rejected: set[Peer] = Factory(set[Peer])
    statuses: dict[Peer, messages.ReplicaStatus] = Factory(dict[Peer, messages.ReplicaStatus])
    abstaining: dict[Peer, messages.ReplicaStatus] = Factory(dict[Peer, messages.ReplicaStatus])
    """Members that responded in this round that their store is lost. They are not in
    ``statuses``."""


@define
class SleepRound:
    """One hibernation, under one promised epoch (P30–P34)."""

    epoch: int
    votes: dict[Peer, bool] = Factory(dict[Peer, bool])
    """For each member that has voted, whether it is the Raft leader."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that responded in this round that they have no replica, and can have none."""
    sealing: bool = False
    """Whether the seal's index has been requested from the leader."""
    committed: bool = False
    index: int = -1
    contents: dict[Peer, bytes] = Factory(dict[Peer, bytes])
    """For each voter that has applied everything up to ``index``, the digest of its data (P34)."""
    reports: dict[Peer, messages.SleepReport] = Factory(dict[Peer, messages.SleepReport])


@frozen
class Step:
    """One change of a database's members, as :mod:`protocol.planner.steps` decides it.

    ``kind`` is one of:

    - ``admit``: ``joiner`` gets a slot, perhaps that of ``leaver``, and joins the Raft group.
    - ``purge``: Raft has voters that the record does not list (P52).
    - ``remove``: ``leaver`` is one member too many.
    - ``hand over``: this leader has to leave, and cannot remove its own vote.
    - ``recruit``: a slot is free; request offers from the other nodes.
    - ``nominate``: write the candidates into the record, without ``leaver``."""

    kind: Literal["admit", "purge", "remove", "hand over", "recruit", "nominate"]
    members: tuple[Member, ...]
    """The members after the step."""
    remove_voters: tuple[str, ...] = ()
    """The node ids that leave Raft's configuration. They do so before any record omits them (P51,
    P53)."""
    quorum_of: Record | None = None
    """Most members of this record must be ready, or clients would wait. None stands for the current
    members."""
    joiner: Member | None = None
    leaver: Peer = ""


@define
class Change:
    """One step of the planner, while the Raft leader's node runs it."""

    request: Member | None = None
    token: str = ""
    """The replica that has sent a join request, if any, and the token of that request."""
    offers: dict[Peer, messages.ReplacementOffer] | None = None
    """The offers received so far, or None if no offers were requested."""
    step: Step | None = None
    epoch: int = 0
    applied: int = 0
    """The leader's applied index after the voters were removed."""
    record: Record | None = None
    stored: set[Peer] = Factory(set[Peer])
    """``record`` has the new list of members, and ``stored`` names the members that have stored it
    (P6)."""
    order: messages.JoinOrder | None = None


@define
class CurrentRound:
    """Confirms with the members that the database is still asleep, for current reads (P35)."""

    number: int
    begun: int
    """If a quorum confirms, the sealed copy is current as of this time."""
    workers: set[int]
    """The workers whose request came before ``begun``."""
    later: set[int] = Factory(set[int])
    """The workers whose request came after ``begun``. They need another round."""
    asleep: set[Peer] = Factory(set[Peer])
    awake: set[Peer] = Factory(set[Peer])


@define
class Backoff:
    """The pause after a failed repair. There is no retry before ``until``, unless the ``live``
    nodes change."""

    until: int = 0
    live: tuple[Peer, ...] = ()
    pause: int = 0


@frozen
class RequestedMove:
    """A follower's request that a new replica on ``target`` replaces it."""

    source: Member
    target: Peer
    at: int


@define
class AwakePeriod:
    """Since when this node has seen a database awake, and the backoffs of its balancing."""

    since: int
    move: Backoff = Factory(Backoff)
    handover: Backoff = Factory(Backoff)


@define
class Balance:
    """The state of :mod:`protocol.balance.rebalance_awake`."""

    periods: dict[str, AwakePeriod] = Factory(dict[str, AwakePeriod])
    """All awake databases of the cluster, by incarnation."""
    long_running: list[str] | None = None
    """Those that have been awake for ``rebalance_after``, or None while nothing may move."""
    paused_until: int = 0
    requested: str = ""
    requested_until: int = 0
    """The database whose move this node has last requested, and when that request expires."""


@define
class UploadRound:
    """The comparison of one replica's log with the bucket."""

    through: Position
    """A position that this node's history reaches, and that is therefore committed."""
    end: Position | None = None
    """The position after which the log has no write. It is None if the log has not been read since
    rqlited started or stopped."""
    request: int = 0
    """The number that identifies the reading of the log that is under way, or 0."""
    due: bool = False
    """Whether this member has already waited for the members before it, so that the upload follows
    the reading at once."""
    running: bool = False
    """Whether an upload is under way."""
    unsettled: bool = False
    """Whether the bucket has ``through``, but does not reach ``end``."""
    backoff: int = 0
    """The pause after the last failure (µs), or 0."""


@define
class Dropping:
    """A drop that operators have requested at this node (R8)."""

    deadline: int
    attempts: int = 0
    waiters: list[int] = Factory(list[int])


@define
class Restoring:
    """A restore or recovery that operators have requested at this node."""

    incarnation: str
    goal: messages.Goal
    deadline: int
    attempts: int = 0
    waiters: list[int] = Factory(list[int])
    coordinators: set[Peer] = Factory(set[Peer])
    """The nodes that were given a lease to begin the reconfiguration."""
    failure: messages.RestoreFailed | None = None
    """A failure that becomes the operator's answer once those leases have expired."""


@define
class ReconfigurationRound:
    """A coordinator's attempt to end the generation of ``record`` (H4)."""

    record: Record
    goal: messages.Goal
    requester: Peer
    """The node at which an operator waits, or empty."""
    until: int
    """The time until which the operator is known to wait."""
    interrupts: bool = False
    """Whether the reconfiguration stops the database if it is awake."""
    stage: str = "preparing"
    """A state of :mod:`protocol.charts.reconfiguration`."""
    token: str = ""
    deadline: int = 0
    requests: dict[Peer, messages.Message] = Factory(dict[Peer, messages.Message])
    responses: dict[Peer, messages.Message] = Factory(dict[Peer, messages.Message])
    """``token``, ``deadline``, ``requests`` and ``responses`` belong to the current stage."""
    progressed: bool = False
    """Whether a member has reported that it is still at work."""
    retries: int = 0
    offers: dict[Peer, Member] = Factory(dict[Peer, Member])
    epoch: int = 0
    successor: Record | None = None
    not_before: int = 0
    """When the lease of a leader that is not fenced has expired, or 0."""
    unfenced: dict[Peer, str] = Factory(dict[Peer, str])
    """The members that are the cause of that wait, each with the token of its request to stop."""


@define
class Task:
    """A node's work on one request of a reconfiguration."""

    incarnation: str
    coordinator: Peer
    message: messages.PrefetchRequest | messages.FenceRequest | messages.AcceptRequest
    waits: Literal["fetch", "generation", "exit", "log"] = "fetch"
    number: int = 0
    """The generation whose origin it fetches."""


@define
class DropRound:
    """The prepare phase of a drop, at the member that coordinates it (R8)."""

    epoch: int
    excluded: set[Peer]
    """The nodes that cannot prepare the drop and need not, because they are retired or have lost
    their store."""
    prepared: set[Peer] = Factory(set[Peer])
    """The members that have prepared the drop, and whose rqlited has ended."""


@define
class CreationRound:
    """A coordinator's attempt to create a name (P10)."""

    app: str
    name: str
    internal: str
    attempt: Attempt
    replication_factor: int
    begun: int
    tries: int = 1
    phase: Literal["gathering", "waiting", "fetching", "storing", "outbid"] = "gathering"
    requesters: set[Peer] = Factory(set[Peer])
    answers: dict[Peer, messages.CreateResponse] = Factory(dict[Peer, messages.CreateResponse])
    creation: Creation | None = None
    named: set[Peer] = Factory(set[Peer])
    """Nodes that the responses have made known, and that got the request too (P11)."""
    stored: dict[Peer, int] = Factory(dict[Peer, int])
    """For each node that has stored the creation, the life of that node's store."""
    order: CreateFrom | None = None
    """The operator's command, until it is answered."""
    minted: set[str] = Factory(set[str])
    """The incarnations that this round's attempts have proposed for the operator's command."""
    fetched: dict[Peer, str] = Factory(dict[Peer, str])
    """For each member that has tried to fetch the origin, its error, or an empty string."""
    short: tuple[Problem, str] | None = None
    """The shortage of the last try, which is repeated because some nodes were still syncing."""
    may_mint: bool = True
    """Whether the round may propose a new creation. That of a lookup only finishes a stored one."""
