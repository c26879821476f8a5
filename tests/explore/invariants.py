"""Checks the invariants that a single step can violate in an explored world.

These are ``protocol.invariants``, P20 (a dropped incarnation never returns), P31 (the votes for a
commit) and P32 (a member stops only after voting, in the same process, and promising nothing
newer). Steps also yield events, which ``tests.explore.history`` checks across nodes.

The checks share no code with the engine's guards, because the explorer disables those.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from protocol import effects as fx
from protocol import inputs as ip
from protocol.cluster import liveness
from protocol.ids import Dot, dot_of
from protocol.invariants import violations
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    Dropped,
    FenceResponse,
    Message,
    RecordUpdate,
    SleepVote,
    StoreCreation,
)
from protocol.wire.records import FIRST_GENERATION, Attempt, Generation, Record
from sim.violation import Violation


class Event(NamedTuple):
    """Something that concerns more than one node. ``epoch``, ``applied`` and ``attempt`` have a
    meaning only for some kinds."""

    what: Literal[
        "veto",
        "commit",
        "wrote",
        "proposed",
        "chosen",
        "acknowledged",
        "sealed",
        "dropped",
        "left",
        "fenced",
        "published",
    ]
    incarnation: str
    epoch: int = 0
    applied: int = -1
    name: str = ""
    attempt: Attempt = Attempt(0, "")
    generation: Generation = FIRST_GENERATION


class ReplicaBefore(NamedTuple):
    state: str
    vote: int
    promised: int
    closing: int
    epoch: int
    committed: bool


class NodeBefore(NamedTuple):
    """The part of a node's state before a step that the checks need."""

    replicas: dict[str, ReplicaBefore]
    records: dict[str, Record]
    dropped: frozenset[Dot]


def capture(state: NodeState) -> NodeBefore:
    replicas = {
        replica.incarnation: ReplicaBefore(
            replica.state,
            replica.vote,
            replica.epochs.promise.epoch,
            replica.closing,
            replica.sleep.round.epoch if replica.sleep.round else 0,
            bool(replica.sleep.round and replica.sleep.round.committed),
        )
        for replica in state.replicas.values()
    }
    return NodeBefore(replicas, dict(state.records), _dropped(state))


def _dropped(state: NodeState) -> frozenset[Dot]:
    """The creations that this node has seen but has no record of."""
    living = {record.creation.dot for record in state.records.values()}
    seen = set[Dot]()
    for row in state.context.rows():
        runs = ((1, row.upto), *zip(row.beyond[::2], row.beyond[1::2], strict=True))
        seen |= {Dot(row.store, n) for first, last in runs for n in range(first, last + 1)}
    return frozenset(seen - living)


def check_step(
    before: NodeBefore, given: ip.Input, state: NodeState, effects: fx.Effects
) -> list[Event]:
    """Return the events of a step. Raises Violation if the step alone violates an invariant."""
    me = state.config.peer
    for sentence in violations(state):
        raise Violation("invariant", f"{me}: {sentence}")
    _check_no_resurrection(before, state)
    events: list[Event] = []
    for replica in state.replicas.values():
        was = before.replicas.get(replica.incarnation)
        if was is not None:
            events += _sleep(was, given, replica, state)
    # A booting node reads its old rows: that is no news.
    for incarnation, record in () if isinstance(given, ip.Boot) else state.records.items():
        old = before.records.get(incarnation)
        if old is not None and old.generation != record.generation:
            events.append(Event("published", incarnation, generation=record.generation))
        events += [
            event._replace(generation=record.generation) for event in _written(old, record, state)
        ]
    for response in [send.message for send in effects.sends if type(send.message) is FenceResponse]:
        generation = state.records[response.incarnation].generation
        events.append(Event("fenced", response.incarnation, generation=generation))
    for request in [
        send.message for send in effects.sends if isinstance(send.message, StoreCreation)
    ]:
        creation = request.creation
        events.append(
            Event("proposed", creation.incarnation, name=creation.internal, attempt=request.attempt)
        )
    for message in effects.broadcasts:
        events += _creation_events(message)
    for action in effects.actions:  # clients may write from now on
        if isinstance(action, fx.Gate) and action.open:
            name = state.records[action.incarnation].creation.internal
            events.append(Event("acknowledged", action.incarnation, name=name))
    return events


def _creation_events(message: Message) -> list[Event]:
    """The events in a broadcast about a creation. Stored records cannot be used: a node that
    resumes a creation writes the same ones."""
    match message:
        case Dropped():
            return [Event("dropped", message.incarnation)]
        case RecordUpdate(record) if record.version[:2] == (1, 1):
            return [Event("chosen", record.incarnation, 1, name=record.creation.internal)]
        case _:
            return []


def _check_no_resurrection(before: NodeBefore, state: NodeState) -> None:
    for incarnation in state.records:
        if incarnation not in before.records and dot_of(incarnation) in before.dropped:
            raise Violation(
                "P20", f"{state.config.peer} had seen {incarnation} dropped, and it is back"
            )


def _sleep(was: ReplicaBefore, given: ip.Input, replica: Replica, state: NodeState) -> list[Event]:
    me, epoch = state.config.peer, replica.sleep.round.epoch if replica.sleep.round else was.epoch
    events: list[Event] = []
    message: Any = given.message if isinstance(given, ip.Received) else None
    if (
        isinstance(message, SleepVote)
        and not message.granted
        and message.incarnation == replica.incarnation
    ):
        if message.epoch == was.epoch and not was.committed:
            events.append(Event("veto", replica.incarnation, message.epoch))
    commits = (
        replica.sleep.round is not None and replica.sleep.round.committed and not was.committed
    )
    if was.closing and not replica.closing and replica.state != "hibernating" and not commits:
        # If a commit happened in the same step, it came first: a coordinator's own veto ends its
        # round at once.
        events.append(Event("veto", replica.incarnation, was.closing))
    if replica.sleep.round is not None and commits:
        votes, members = replica.sleep.round.votes, replica.record.peers
        turn = Turn(state, given.now)
        responded = replica.sleep.round.absent | votes.keys()
        missing = [
            peer for peer in members if peer not in responded and liveness.is_live(turn, peer)
        ]
        if 2 * len(votes) <= len(members) or not any(votes.values()) or missing:
            raise Violation(
                "P31",
                f"{me} commits the sleep of epoch {epoch} with the votes of {sorted(votes)} only",
            )
        events.append(Event("commit", replica.incarnation, epoch))
    obeys = replica.stopping and was.state == "idle" and replica.state == "hibernating"
    if (
        obeys and replica.record.version.epoch < replica.stopping
    ):  # it stops because of a commit, not of a record
        if was.vote != replica.stopping:
            because = (
                f"this process had voted for {was.vote}"
                if was.vote
                else "this process had not voted for it"
            )
            raise Violation(
                "P32", f"{me} stops on the commit of epoch {replica.stopping}: {because}"
            )
        if replica.epochs.promise.epoch != replica.stopping:
            raise Violation(
                "P32",
                f"{me} stops in {replica.stopping}, promised {replica.epochs.promise.epoch}",
            )
    return events


def _written(was: Record | None, record: Record, state: NodeState) -> list[Event]:
    """The events of a record that this node itself has changed after the creation."""
    if (
        was == record
        or record.version.writer != state.store
        or (was and was.version == record.version)
    ):
        return []
    incarnation, epoch = record.incarnation, record.version.epoch
    if epoch == 1:
        return []
    events: list[Event] = [Event("wrote", incarnation, epoch)]
    stayed = was is not None and was.generation == record.generation
    left = [
        member.peer
        for member in (was.joined if was and stayed else ())
        if record.member(member.peer) is None
    ]
    events += [Event("left", incarnation, epoch, name=peer) for peer in left]
    if record.phase == "active":
        events.append(Event("acknowledged", incarnation, epoch, name=record.creation.internal))
    # The seal of a generation's first record describes no stop, but the generation's origin.
    if stayed and record.seal is not None and record.seal.epoch == epoch:
        events.append(Event("sealed", incarnation, epoch, record.seal.applied))
    return events
