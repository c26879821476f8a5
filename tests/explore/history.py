"""Checks the invariants that span several nodes in an explored world.

They depend on earlier events that no node has to remember, so the history is part of the state.

- P1: only one node acts in an epoch.
- P10, P11, no-empty-twin: a name has one creation, and so has an attempt.
- R8: only an operator drops a database.
- P31: there is no commit after a veto.
- P34: a seal describes all replicas correctly.
- P35: a copy that is declared current has every write acknowledged before the read.
- P51: a list of members omits no voter.
- final-drop: no write is acknowledged after a drop was announced.
- H4: a generation has one successor, and its end has every acknowledged write.
- H5: a member that has reported its end starts it no more.
"""

from __future__ import annotations

from typing import NamedTuple

from protocol.wire.records import Attempt, Generation
from sim.violation import Violation
from tests.explore.group import AWAKE, NOTHING, Group
from tests.explore.invariants import Event


class History(NamedTuple):
    operations: frozenset[tuple[str, int, int]] = frozenset()
    """(incarnation, epoch, the node that acted in it)."""
    vetoes: frozenset[tuple[int, str, int]] = frozenset()
    chosen: frozenset[tuple[str, str]] = frozenset()
    """(name, incarnation): a majority of the known nodes had stored this creation."""
    acknowledged: frozenset[tuple[str, str]] = frozenset()
    dropped: frozenset[str] = frozenset()
    drop_requested: frozenset[str] = frozenset()
    ran: frozenset[str] = frozenset()
    """The node ids under which an rqlited was started."""
    proposed: frozenset[tuple[str, Attempt, str]] = frozenset()
    """(name, attempt, the incarnation that was proposed for it)."""
    wanted: frozenset[tuple[int, int, int]] = frozenset()
    """(node, the generation and the acknowledged writes of it that a client there has to see)."""
    fenced: frozenset[tuple[int, str, int]] = frozenset()
    """(node, incarnation, the generation whose end it has reported)."""
    successors: frozenset[tuple[str, Generation]] = frozenset()


def record_event(
    history: History, node: int, peers: tuple[str, ...], event: Event, group: Group
) -> History:
    """Add an event of ``node`` to the history. Raises Violation if the event is not allowed."""
    me, incarnation, epoch = peers[node], event.incarnation, event.epoch
    match event.what:
        case "veto":
            history = history._replace(vetoes=history.vetoes | {(node, incarnation, epoch)})
        case "commit" | "wrote":
            if event.what == "commit" and (node, incarnation, epoch) in history.vetoes:
                raise Violation(
                    "P31", f"{me} commits the sleep of epoch {epoch} after a veto that it received"
                )
            for whose, when, who in sorted(history.operations):
                if (whose, when) == (incarnation, epoch) and who != node:
                    raise Violation("P1", f"both {peers[who]} and {me} act under epoch {epoch}")
            history = history._replace(operations=history.operations | {(incarnation, epoch, node)})
        case "proposed":
            for name, attempt, other in sorted(history.proposed):
                if (name, attempt) == (event.name, event.attempt) and other != incarnation:
                    raise Violation(
                        "P11",
                        f"{me} uses attempt {attempt.n} for {incarnation}, and it made {other}",
                    )
            history = history._replace(
                proposed=history.proposed | {(event.name, event.attempt, incarnation)}
            )
        case "chosen" | "acknowledged":
            for name, other in sorted(history.chosen):
                if name == event.name and other != incarnation and other not in history.dropped:
                    made = f"{me} has a majority for {incarnation}"
                    if (name, other) in history.acknowledged:
                        raise Violation(
                            "no-empty-twin",
                            f"{made}, an empty database, and {other} of that name lives",
                        )
                    raise Violation("P10", f"{made}, and {other} of that name has had one before")
            history = history._replace(chosen=history.chosen | {(event.name, incarnation)})
            if event.what == "acknowledged":
                history = history._replace(
                    acknowledged=history.acknowledged | {(event.name, incarnation)}
                )
        case "dropped":
            if (
                any(whose == incarnation for _, whose in history.acknowledged)
                and incarnation not in history.dropped | history.drop_requested
            ):
                raise Violation(
                    "R8", f"{me} drops {incarnation}, and no operator has requested that"
                )
            history = history._replace(dropped=history.dropped | {incarnation})
        case "left":
            if peers.index(event.name) in group.voters:
                raise Violation(
                    "P51", f"{me} writes a list without {event.name}, which still votes"
                )
        case "fenced":
            fenced = node, incarnation, event.generation.number
            history = history._replace(fenced=history.fenced | {fenced})
        case "published":
            _published(history, me, event, group)
            successors = history.successors | {(incarnation, event.generation)}
            history = history._replace(successors=successors)
        case "sealed":
            _sealed(group, peers, event)
    return history


def _published(history: History, me: str, event: Event, before: Group) -> None:
    new = event.generation
    for incarnation, other in history.successors:
        if (incarnation, other.number) == (event.incarnation, new.number) and other != new:
            origins = f"{new.origin.position}, and another node at {other.origin.position}"
            raise Violation("H4", f"{me} begins generation {new.number} at {origins}")
    if new.end is not None and (new.end.index if new.end.term else 0) < before.log:
        raise Violation("H4", f"{me} ends a generation at {new.end}, after {before.log} writes")


def newest(history: History, incarnation: str) -> int:
    """The highest generation that any node has stored."""
    return max(
        (successor.number for whose, successor in history.successors if whose == incarnation),
        default=1,
    )


def written(history: History, peer: str, group: Group) -> None:
    """The rqlited of this node acknowledges a write."""
    incarnation = group.incarnation
    if group.generation < newest(history, incarnation):
        raise Violation("H4", f"{peer} acknowledges a write after the end of its generation")
    if incarnation in history.dropped:
        raise Violation(
            "final-drop", f"{peer} acknowledges a write to {incarnation}, which was dropped"
        )


def called_current(history: History, node: int, peers: tuple[str, ...], group: Group) -> None:
    """Check a sealed copy that this node has declared current (P35)."""
    # During a start the copy is the one that the start began with.
    has = group.applied[node] if group.rested[node] == AWAKE else group.rested[node]
    if group.generation > 1 and group.applied[node] == NOTHING:
        has = 0  # The node reads its origin file, which has no write of this generation.
    for reporter, generation, log in history.wanted:
        if reporter == node and group.generation < generation:
            raise Violation("H5", f"{peers[node]} declares the copy of an ended generation current")
        if reporter == node and group.generation == generation and has < log:
            raise Violation(
                "P35",
                f"{peers[node]} declares its copy current: it has {max(has, 0)} of {log} writes",
            )


def _sealed(group: Group, peers: tuple[str, ...], event: Event) -> None:
    """At a seal, all stopped replicas are equal, checkpointed, and have every write (P34)."""
    rested = {peers[node]: group.rested[node] for node in sorted(group.voters)}
    for peer, index in rested.items():
        if index not in (AWAKE, event.applied):
            found = "is incomplete without its WAL" if index == NOTHING else f"goes up to {index}"
            raise Violation(
                "P34",
                f"epoch {event.epoch} is sealed at {event.applied}, and {peer}'s replica {found}",
            )
    if AWAKE not in rested.values() and event.applied != group.log:
        raise Violation(
            "P34", f"sealed at {event.applied}, and writes up to {group.log} were acknowledged"
        )
