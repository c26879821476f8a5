"""What a coordinator has asked other nodes, and what each has answered.

A decision counts, and other nodes learn of it, only after a majority has stored it durably: a
majority of the members under a promised epoch (P6, P12), or a majority of the known nodes under an
attempt (P11). The rounds themselves are volatile. A successor asks for an epoch, or an attempt, of
its own.
"""

from __future__ import annotations

from typing import Literal

from attrs import Factory, define

from protocol.effects import Mode, Problem
from protocol.ids import Peer
from protocol.membership.plan import Step
from protocol.wire import messages
from protocol.wire.records import Attempt, Creation, Member, Record
from protocol.wire.rows import Outcome


@define
class Lease:
    """Ports that are reserved for an offer. The lease ends with the confirm, with a failure, or
    when it expires (F2)."""

    ticket: int
    attempt: Attempt
    internal: str
    answer_to: Peer
    answer: messages.CreateResponse
    http: int = 0
    raft: int = 0


@define
class Election:
    """What one run of an rqlited knows of its leader, and the pre-vote that it takes part in
    (:mod:`protocol.replica.election`)."""

    mode: Mode = "restart"
    """How it has started, until it has campaigned or known a leader."""
    raft_running: bool = False
    """Raft is running in it."""
    leader: Peer = ""
    """The member that it follows, or itself. Empty: it knows no leader."""
    candidate: Peer = ""
    """The member to whose request it has responded, until that round ends."""
    token: int = 0
    """The candidate's number for the round."""
    check: int = 0
    """The token of the last :class:`protocol.effects.CheckLeader`."""
    responses: dict[Peer, messages.PreVoteResponse] = Factory(dict[Peer, messages.PreVoteResponse])
    rounds: int = 0
    """How often it has asked since it last knew a leader."""
    campaigned: bool = False


@define
class PromiseRound:
    """A coordinator asks the members for an epoch (P2). Volatile."""

    epoch: int
    purpose: messages.Purpose
    left: Record | None = None
    """The record with those members only that are left while the epoch is used, if a member has to
    leave for it."""
    again: bool = False
    """The epoch before it was lost for the same purpose."""
    granted: set[Peer] = Factory(set[Peer])
    rejected: set[Peer] = Factory(set[Peer])
    statuses: dict[Peer, messages.ReplicaStatus] = Factory(dict[Peer, messages.ReplicaStatus])
    """How each of these stands."""
    abstaining: dict[Peer, messages.ReplicaStatus] = Factory(dict[Peer, messages.ReplicaStatus])
    """The same of members that have answered this very question that their store is lost."""


@define
class SleepRound:
    """A coordinator prepares one sleep under one promised epoch (P30–P34). Volatile: a successor
    asks for an epoch of its own."""

    epoch: int
    votes: dict[Peer, bool] = Factory(dict[Peer, bool])
    """Voter → whether its instance leads the Raft group."""
    absent: set[Peer] = Factory(set[Peer])
    """Members that answered this very proposal that nothing of the database is or can be there."""
    sealing: bool = False
    """The leader has been asked for the seal's index."""
    committed: bool = False
    index: int = -1
    contents: dict[Peer, bytes] = Factory(dict[Peer, bytes])
    """Voters that have applied everything up to ``index`` → the digest of their copy (P34)."""
    thorough: bool = False
    """The copies differ in their bytes, so their rows are compared too."""
    reports: dict[Peer, messages.SleepReport] = Factory(dict[Peer, messages.SleepReport])


@define
class MembersRound:
    """A record with changed members. A majority of the former members is asked to store it (P6)."""

    record: Record
    back: bool = False
    """The member returns to an address where its group knew it before."""
    stored: set[Peer] = Factory(set[Peer])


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
    """This node asks the members whether the database has slept on, for clients that want its
    newest rows (P35)."""

    number: int
    begun: int
    """If enough of them say so, the copy is current as of this moment."""
    workers: set[int]
    """Those that asked before this moment."""
    later: set[int] = Factory(set[int])
    """Those that have asked since. They need another round."""
    asleep: set[Peer] = Factory(set[Peer])
    awake: set[Peer] = Factory(set[Peer])


@define
class Backoff:
    """A repair brought no copy. It is not tried again before this time, unless this node hears
    others than those (F68)."""

    until: int = 0
    live: tuple[Peer, ...] = ()
    pause: int = 0


@define
class Dropping:
    """A database that operators of this node want to drop (R8). Volatile."""

    deadline: int
    attempts: int = 0
    """How often a member was asked for it."""
    waiters: list[int] = Factory(list[int])


@define
class DropRound:
    """A member asks all members to withdraw a database that an operator drops (R8). Volatile: a
    successor asks for an epoch of its own."""

    epoch: int
    excluded: set[Peer]
    """Nodes that cannot withdraw it and need not: they are retired, or have lost their store."""
    prepared: set[Peer] = Factory(set[Peer])
    """Those that have, and whose rqlited has ended."""


@define
class OutcomeRound:
    """What becomes of a birth, and ``because``, the reason. A majority of the birth's members is
    asked to store the outcome (P12)."""

    outcome: Outcome
    because: str
    stored: set[Peer] = Factory(set[Peer])


@define
class CreationRound:
    """A coordinator makes one attempt to create a name. Volatile: a successor takes a higher
    attempt (P10)."""

    app: str
    name: str
    internal: str
    attempt: Attempt
    replication_factor: int
    begun: int
    tries: int = 1
    phase: Literal["gathering", "waiting", "storing", "founding"] = "gathering"
    requesters: set[Peer] = Factory(set[Peer])
    answers: dict[Peer, messages.CreateResponse] = Factory(dict[Peer, messages.CreateResponse])
    creation: Creation | None = None
    named: set[Peer] = Factory(set[Peer])
    """Nodes that this one has learned of from these answers, and has asked too (P11)."""
    stored: dict[Peer, int] = Factory(dict[Peer, int])
    """Who has stored the birth → the life of that store."""
    reports: dict[Peer, messages.Report] = Factory(dict[Peer, messages.Report])
    failure: messages.Report | None = None
    short: tuple[Problem, str] | None = None
    """What was missing when the nodes were last asked, while some of them still listened. They are
    asked again."""
