"""The state of the operations that are under way on a node: the requests that each has sent, and
the responses so far.

None of this is stored. A decision takes effect, and is announced, only after a majority has stored
it durably: a majority of the members under a promised epoch (P6), or of the known nodes under an
attempt at a creation (P11). So if a coordinator crashes, the next one simply takes a higher epoch
or attempt.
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
    """A slot of ``max_databases`` that this node has reserved for a new database, which it has
    offered to host in ``answer``. The slot is released when the database's record arrives, the
    creation fails, or the reservation times out."""

    attempt: Attempt
    internal: str
    answer: messages.CreateResponse
    begun: int = 0


@frozen
class ElectionRound:
    """One candidate's pre-vote and campaign, as one member sees them."""

    candidate: Peer
    token: int
    """The number by which the candidate identifies this pre-vote. On a member that supports it,
    this is 0 once the candidate has begun its Raft election."""
    began: int
    until: int
    check: int = 0
    """The token of the :class:`protocol.effects.CheckLeader` that is under way, or 0."""
    responses: Mapping[Peer, messages.PreVoteResponse] = Factory(
        dict[Peer, messages.PreVoteResponse]
    )
    """The last response of each member to the pre-vote. This is empty unless this member is the
    candidate."""


@define
class ElectionBackoff:
    """A member's failed attempts at an election since it last had a leader that it trusted. They
    decide when its next pre-vote begins, and how long its timeouts are."""

    rounds: int = 0
    unanswered_rounds: int = 0
    """How many of this member's pre-votes in a row have got no responses from a majority."""
    next_round_at: int = 0
    doublings: int = 0
    """How many times the timeouts of this member's pre-votes and campaigns have doubled."""
    needs_longer: bool = False
    """Whether the timeouts double if the present round fails. They do after a campaign, or after a
    response that came too late. They do not if responses are merely missing, because the group
    would then be slow to recover from a partition."""


@define
class Leadership:
    """What a leader knows of its followers, for one term."""

    vouched: dict[Peer, int] = Factory(dict[Peer, int])
    """For each follower, when this leader sent the latest request for a read lease that the
    follower has granted."""
    follower_check: FollowerCheck | None = None
    followers: dict[Peer, FollowerState] = Factory(dict[Peer, FollowerState])
    """The state of each follower at the last check of their logs and terms."""


@define
class Handover:
    """A leader's attempt to pass its leadership on (:mod:`protocol.replica.handover`)."""

    peers: tuple[Peer, ...]
    """The members that may take over, the best first."""
    forced: bool
    """Whether the handover goes on even if a transaction does not end in time, which rolls it
    back."""
    began: int
    until: int
    """When the gate opens again, if no leader has been elected by then."""
    drained_at: int = 0
    """When the last query behind the closed gate ended, or a forced handover stopped waiting for
    it. It is 0 until then."""
    invited: set[Peer] = Factory(set[Peer])
    """The members that this leader has requested to hold a pre-vote, in order to take over."""
    successor: Peer = ""
    """The member whose pre-vote the leader has supported, or empty."""


@define
class Election:
    """What a member knows about Raft's elections during one run of its rqlited
    (:mod:`protocol.replica.election`)."""

    joins: bool = False
    """Whether this rqlited was started to join the Raft group, or to continue an incomplete
    copy."""
    state: str = "starting"
    """A state of :mod:`protocol.charts.election`."""
    leader: Peer = ""
    """The peer id of the leader that the local rqlited has reported, which may be this node. It is
    empty if rqlited knows no leader."""
    since: int = 0
    """When the local rqlited last reported a leader."""
    leaders_seen: int = 0
    """How many times the local rqlited has reported a leader since its start."""
    suspects: bool = False
    """Whether this member believes that ``leader`` has failed or stepped down, and so keeps holding
    pre-votes."""
    invited_until: int = 0
    """If the leader has requested this member to take over, the time until which that request is
    valid. Otherwise it is 0."""
    backoff: ElectionBackoff = Factory(ElectionBackoff)
    round: ElectionRound | None = None
    leadership: Leadership | None = None
    """What this member knows of its followers, or None unless it leads. This field and ``round``
    are replaced at each change of ``state``."""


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
    """If the epoch is for a change of members, a record with the members that must have a running
    quorum during that change, such as those that remain after a removal. None stands for the
    current members."""
    again: bool = False
    """Whether this is the second request for the same operation, because the members have rejected
    the previous epoch."""
    granted: set[Peer] = Factory(set[Peer])
    rejected: set[Peer] = Factory(set[Peer])
    statuses: dict[Peer, messages.ReplicaStatus] = Factory(dict[Peer, messages.ReplicaStatus])
    abstaining: dict[Peer, messages.ReplicaStatus] = Factory(dict[Peer, messages.ReplicaStatus])
    """The members that have neither granted nor rejected the epoch, because they have lost their
    stores. Their statuses are here, and not in ``statuses``."""


@define
class SleepRound:
    """A coordinator's attempt to hibernate a database, under one promised epoch (P30–P34)."""

    epoch: int
    votes: dict[Peer, bool] = Factory(dict[Peer, bool])
    """For each member that has voted, whether it is the Raft leader."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that responded in this round that they have no replica, and can have none."""
    sealing: bool = False
    """Whether the votes suffice, and the leader has been requested to make the strong read that
    gives the Raft index of the seal."""
    committed: bool = False
    index: int = -1
    contents: dict[Peer, bytes] = Factory(dict[Peer, bytes])
    """For each voter that has applied everything up to ``index``, the digest of its data (P34)."""
    reports: dict[Peer, messages.SleepReport] = Factory(dict[Peer, messages.SleepReport])


@frozen
class Step:
    """One change of a database's members, as :mod:`protocol.planner.steps` decides it.

    ``kind`` is one of:

    - ``admit``: ``joiner`` gets a place in the list of members, perhaps that of ``leaver``, and
      joins the Raft group.
    - ``purge``: remove the voters from Raft that the record does not list (P52).
    - ``remove``: remove ``leaver``, because the database has too many members.
    - ``hand over``: pass the leadership on, because the leader has to leave, and cannot remove
      itself.
    - ``recruit``: request offers from the other nodes, because the database needs another member.
    - ``nominate``: write the candidates into the record, without ``leaver``."""

    kind: Literal["admit", "purge", "remove", "hand over", "recruit", "nominate"]
    members: tuple[Member, ...]
    """The members after the step."""
    remove_voters: tuple[str, ...] = ()
    """The node ids that the step removes from Raft's configuration. That happens before any record
    omits their members (P51, P53)."""
    quorum_of: Record | None = None
    """A record of whose members a majority must be ready before the step begins, because clients
    would otherwise have to wait. None stands for the current members."""
    joiner: Member | None = None
    leaver: Peer = ""


@define
class Change:
    """The progress of one :class:`Step` that changes an awake database's members, on the node of
    its Raft leader."""

    request: Member | None = None
    token: str = ""
    """If a join request has caused this change, ``request`` is the member that sent it, and this is
    the request's token."""
    offers: dict[Peer, messages.ReplacementOffer] | None = None
    """The other nodes' offers to take a new replica, as far as they have arrived, or None if no
    offers were requested."""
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
    """One round of requests, in which a member confirms with a majority that the database still
    hibernates, so that its sealed file may be read (P35)."""

    number: int
    begun: int
    """When the round began. If a majority confirms, the sealed file had every write at this
    time."""
    workers: set[int]
    """The gateway workers that requested to read before the round began. They may read if it
    succeeds."""
    later: set[int] = Factory(set[int])
    """The gateway workers that requested to read after the round began. They need another round,
    because the responses to this one may be older than their requests."""
    asleep: set[Peer] = Factory(set[Peer])
    awake: set[Peer] = Factory(set[Peer])


@define
class Backoff:
    """The wait after a failed attempt, such as a repair. The next attempt is not made before
    ``until``, unless the available nodes no longer are those in ``live``. ``pause`` is the length
    of this wait (µs)."""

    until: int = 0
    live: tuple[Peer, ...] = ()
    pause: int = 0


@frozen
class RequestedMove:
    """The request of the follower ``source`` to be replaced by a new replica on the node
    ``target``, and when that request arrived."""

    source: Member
    target: Peer
    at: int


@define
class AwakePeriod:
    """Since when this node has seen a database awake. The backoffs delay the next attempt to
    balance the load by moving the database's replica, or by handing over its leadership."""

    since: int
    move: Backoff = Factory(Backoff)
    handover: Backoff = Factory(Backoff)


@define
class Balance:
    """What a node needs to balance awake replicas and leaders across the cluster
    (:mod:`protocol.balance.rebalance_awake`)."""

    periods: dict[str, AwakePeriod] = Factory(dict[str, AwakePeriod])
    """All awake databases of the cluster, by incarnation."""
    long_running: list[str] | None = None
    """The incarnations of the databases that have been awake for ``rebalance_after``. It is None
    until the cluster has been healthy for that long too, and nothing is moved meanwhile."""
    paused_until: int = 0
    requested: str = ""
    requested_until: int = 0
    """``requested`` is the last database whose replica this node has requested to give away, and
    this is when that request expires."""


@define
class UploadRound:
    """The progress in checking that the bucket has all writes of one replica's log, and in
    uploading those that it lacks."""

    through: Position
    """The position up to which this node has archived the log in its history. All writes up to it
    are therefore committed."""
    end: Position | None = None
    """The position after which the log has no write. It is None if the log has not been read since
    rqlited started or stopped."""
    request: int = 0
    """The ``request`` number of the ``Archive`` effect that is reading the log, or 0 if none is
    under way."""
    due: bool = False
    """Whether this member has already waited its turn among the members, so that it uploads as soon
    as the log has been read."""
    running: bool = False
    """Whether an upload is under way."""
    unsettled: bool = False
    """Whether the bucket has all writes up to ``through``, but lacks later ones up to ``end``.
    Those are not known to be committed, so the database has to be woken to find out."""
    backoff: int = 0
    """The pause before the next attempt (µs), or 0 if no attempt has failed."""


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
    """The nodes to which this node has confirmed that the operator still waits. Each may begin the
    reconfiguration until that confirmation expires."""
    failure: messages.RestoreFailed | None = None
    """The failure that a coordinator has reported. The operator is answered only once all
    confirmations to ``coordinators`` have expired, because one of them could still begin."""


@define
class ReconfigurationRound:
    """A coordinator's attempt to end the generation of ``record`` (H4)."""

    record: Record
    goal: messages.Goal
    requester: Peer
    """The node at which an operator waits for this restore or recovery. It is empty if the cluster
    has begun the reconfiguration by itself."""
    until: int
    """The time until which the operator is known to wait."""
    interrupts: bool = False
    """Whether the reconfiguration stops the database if it is awake. If not, it is given up in that
    case."""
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
    """The next generation is not published before this time, because a member that has not
    confirmed its stop may still serve reads under a lease. It is 0 if there is no need to wait."""
    unfenced: dict[Peer, str] = Factory(dict[Peer, str])
    """The members that have not confirmed their stop, each with the token of the ``FenceRequest``
    that it was sent. Once all have confirmed, ``not_before`` no longer applies."""


@define
class Task:
    """This node's work on one request from the coordinator of a reconfiguration, until it has
    responded."""

    incarnation: str
    coordinator: Peer
    message: messages.PrefetchRequest | messages.FenceRequest | messages.AcceptRequest
    waits: Literal["fetch", "generation", "exit", "log"] = "fetch"
    """What the task waits for: the fetch of the next generation's data (``fetch``) or of the
    current generation's origin (``generation``), the exit of rqlited, or the reading of its log."""
    number: int = 0
    """If ``waits`` is ``generation``, the number of the generation whose origin the task
    fetches."""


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
    """A coordinator's attempt to create a database of this name (P10)."""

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
    """The nodes that the coordinator did not know until a response listed them, and to which it has
    then sent its request too (P11)."""
    stored: dict[Peer, int] = Factory(dict[Peer, int])
    """The nodes that have stored the creation, each with the ``life`` number of its store. A node's
    confirmation no longer counts if it has lost that store since."""
    order: CreateFrom | None = None
    """The operator's command for which the database is created, or None if no operator waits for
    this attempt."""
    minted: set[str] = Factory(set[str])
    """The ids of the incarnations that this and the earlier attempts have proposed for the
    operator's command. The command has succeeded if any of them is created, even by another
    coordinator."""
    fetched: dict[Peer, str] = Factory(dict[Peer, str])
    """For each member that has tried to fetch the database's initial contents, its error, or an
    empty string if it has succeeded."""
    short: tuple[Problem, str] | None = None
    """The error of an attempt that had too few responses or offers, and is retried because some
    nodes were still syncing. It is reported if the deadline passes."""
    may_mint: bool = True
    """Whether this attempt may propose a new incarnation. If the lookup of a name has begun the
    attempt, it may only complete a creation that some nodes have already stored."""
