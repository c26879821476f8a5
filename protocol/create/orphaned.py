"""Frees a name whose unfinished creation has lost its members.

An unacknowledged creation must be aborted (P12), even if no member is left to do it (F106). It is
*orphaned* once the members that are not retired are no majority, and so can decide nothing.

Success takes the reports of a majority, and a Raft group of all members (P13). So each remaining
member can rule it out: if the retired ones were no majority, its own report was needed; if they
were one, its replica shows it. But the node that acknowledged the creation may be the only one that
knows. So the next creation of the name aborts it only after *every* known node has denied the name,
which means that each considers it aborted, or does not know it."""

from __future__ import annotations

from collections.abc import Mapping

from protocol.cluster import directory
from protocol.cluster.known_nodes import majority
from protocol.ids import Peer
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.messages import CreateResponse, Dropped
from protocol.wire.records import Creation, Record


def is_orphaned(state: NodeState, creation: Creation) -> bool:
    """Whether the members that are left are no majority."""
    left = [member for member in creation.members if member.peer not in state.retired]
    return len(left) < majority(len(creation.members))


def aborted(state: NodeState, record: Record) -> bool:
    """Whether an orphaned creation was never acknowledged, as far as this node knows."""
    if record.phase != "creating" or not is_orphaned(state, record.creation):
        return False
    replica = state.replicas.get(record.incarnation)
    if replica is None or not (replica.creation.joined or replica.creation.complete):
        return True
    members = record.creation.members
    finished = replica.creation.complete or (
        replica.creation.outcome is not None and replica.creation.outcome.finished
    )
    retired = sum(member.peer in state.retired for member in members)
    return not finished and retired < majority(len(members))


def living(state: NodeState, internal: str) -> list[Record]:
    """The live incarnations of a name, without aborted ones."""
    return [record for record in state.living(internal) if not aborted(state, record)]


def end(turn: Turn, internal: str, denials: Mapping[Peer, CreateResponse]) -> str:
    """As a coordinator, abort the name's orphaned creations. Returns what prevents that, or ""."""
    state = turn.state
    creations = {one.creation.incarnation: one.creation for one in denials.values() if one.creation}
    creations |= {record.incarnation: record.creation for record in state.living(internal)}
    found = [
        one
        for one in sorted(creations)
        if is_orphaned(state, creations[one]) and not directory.dropped(state, one)
    ]
    missing = ", ".join(peer for peer in state.known if peer not in denials)
    if found and missing:
        return f"the members of an earlier creation are retired, and {missing} may know its outcome"
    for incarnation in found:
        because = "its members are retired, and nobody has seen it finished"
        turn.decide(
            "creation aborted", None, because, "P12", database=internal, incarnation=incarnation
        )
        turn.broadcast(Dropped(incarnation))
    return ""
