"""A coordinator's requests in flight, and the responses so far.

A decision takes effect, and is announced, only after a majority has stored it durably: of the
members under a promised epoch (P6), or of the known nodes under an attempt (P11). So all
rounds can be volatile: a successor takes a higher epoch or attempt.
"""

from __future__ import annotations

from typing import Literal

from attrs import Factory, define, frozen

from protocol.effects import Problem
from protocol.ids import Peer
from protocol.inputs import CreateFrom
from protocol.wire import messages
from protocol.wire.records import Attempt, Creation, Member, Position, Record


@define
class Lease:
    """A slot that is reserved for an offer, until the record, a failure, or a timeout."""

    attempt: Attempt
    internal: str
    answer: messages.CreateResponse
    begun: int = 0


@define
class Election:
    """What one run knows of its leader, and its pre-vote (:mod:`protocol.replica.election`)."""

    joins: bool = False
    """It has started by joining, and has not known a leader yet."""
    raft_running: bool = False
    leader: Peer = ""
    """The member that it follows, or itself. Empty: it knows no leader."""
    leads: bool = False
    candidate: Peer = ""
    """The member to whose request it has responded, until that round ends."""
    token: int = 0
    """The candidate's number for the round."""
    check: int = 0
    """The token of the last :class:`protocol.effects.CheckLeader`."""
    responses: dict[Peer, messages.PreVoteResponse] = Factory(dict[Peer, messages.PreVoteResponse])
    rounds: int = 0
    """Its pre-votes since it last knew a leader."""
    campaigned: bool = False


@define
class PromiseRound:
    """A coordinator's request for an epoch, like Paxos's prepare phase (P2)."""

    epoch: int
    purpose: messages.Purpose
    left: Record | None = None
    """If a member has to leave in this epoch: the record with only the remaining members."""
    again: bool = False
    """The epoch before it was lost for the same purpose."""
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
    """Voter → whether it is the Raft leader."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that responded in this round that they have no replica, and can have none."""
    sealing: bool = False
    """The seal's index has been requested from the leader."""
    committed: bool = False
    index: int = -1
    contents: dict[Peer, bytes] = Factory(dict[Peer, bytes])
    """Voters that have applied everything up to ``index`` → the digest of their data (P34)."""
    thorough: bool = False
    """The files differ in their bytes, so their rows are compared too."""
    reports: dict[Peer, messages.SleepReport] = Factory(dict[Peer, messages.SleepReport])


@frozen
class Step:
    """One change of a database's members, as :mod:`protocol.planner.plan` decides it.

    ``kind`` is one of:

    - ``admit``: ``joiner`` gets a slot, perhaps that of ``leaver``, and joins the Raft group.
    - ``purge``: Raft has voters that the record does not list (P52).
    - ``remove``: ``leaver`` is one member too many.
    - ``step down``: this leader has to leave, and cannot remove its own vote.
    - ``recruit``: a slot is free; request offers from the other nodes.
    - ``nominate``: write the candidates into the record, without ``leaver``."""

    kind: Literal["admit", "purge", "remove", "step down", "recruit", "nominate"]
    members: tuple[Member, ...]
    """The members after the step."""
    remove_voters: tuple[str, ...] = ()
    """These leave Raft's configuration before any record omits them (P51, P53)."""
    quorum_of: Record | None = None
    """Most of its members must be ready, or clients would wait. None: the current ones."""
    joiner: Member | None = None
    leaver: Peer = ""


@define
class Change:
    """One step of the planner, while the Raft leader's node runs it."""

    request: Member | None = None
    token: str = ""
    """The replica that has sent a join request, if any, and the token of that request."""
    offers: dict[Peer, messages.ReplacementOffer] | None = None
    """None: no offers were requested."""
    step: Step | None = None
    epoch: int = 0
    applied: int = 0
    """The leader's applied index after the voters were removed."""
    record: Record | None = None
    stored: set[Peer] = Factory(set[Peer])
    """The new list of members, and who has stored it (P6)."""
    order: messages.JoinOrder | None = None


@define
class CurrentRound:
    """Confirms with the members that the database is still asleep, for current reads (P35)."""

    number: int
    begun: int
    """If a quorum confirms, the sealed copy is current as of this time."""
    workers: set[int]
    """Those whose request came before that time."""
    later: set[int] = Factory(set[int])
    """Those whose request came since. They need another round."""
    asleep: set[Peer] = Factory(set[Peer])
    awake: set[Peer] = Factory(set[Peer])


@define
class Backoff:
    """After a failed repair: no retry before ``until``, unless the ``live`` nodes change."""

    until: int = 0
    live: tuple[Peer, ...] = ()
    pause: int = 0


@define
class UploadRound:
    """The comparison of one replica's log with the bucket."""

    through: Position
    """This node's history reaches it, so it is committed."""
    end: Position | None = None
    """The log has no later write. None: it has not been read since rqlited started or stopped."""
    request: int = 0
    """Identifies the reading that is under way, or 0."""
    due: bool = False
    """It has waited for the members before it, so the upload follows that reading at once."""
    running: bool = False
    """An upload is under way."""
    unsettled: bool = False
    """The bucket has ``through``, and does not reach ``end``."""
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
    """The nodes that were given a lease to begin it."""
    failure: messages.RestoreFailed | None = None
    """It is the answer once those leases have expired."""


@define
class ReconfigurationRound:
    """A coordinator's attempt to end the generation of ``record`` (H4)."""

    record: Record
    goal: messages.Goal
    requester: Peer
    """The node at which an operator waits, or empty."""
    until: int
    """The operator is known to wait until then."""
    interrupts: bool = False
    """It stops the database if that is awake."""
    stage: str = "preparing"
    """A state of :mod:`protocol.charts.reconfiguration`."""
    token: str = ""
    deadline: int = 0
    requests: dict[Peer, messages.Message] = Factory(dict[Peer, messages.Message])
    responses: dict[Peer, messages.Message] = Factory(dict[Peer, messages.Message])
    """These four belong to the current stage."""
    progressed: bool = False
    """A member has reported that it is at work."""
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
    """Nodes that cannot withdraw it and need not: they are retired, or have lost their store."""
    prepared: set[Peer] = Factory(set[Peer])
    """Those that have, and whose rqlited has ended."""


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
    """Who has stored the creation → the life of that store."""
    order: CreateFrom | None = None
    """The operator's command, until it is answered."""
    minted: set[str] = Factory(set[str])
    """The incarnations that its attempts have proposed for that command."""
    fetched: dict[Peer, str] = Factory(dict[Peer, str])
    """Members that have tried to fetch the origin → their error, or nothing."""
    short: tuple[Problem, str] | None = None
    """The shortage of the last try, which is repeated because some nodes were still syncing."""
