"""How a name becomes free again when the members of its unfinished birth are retired.

A birth that was not acknowledged is dropped (P12), also if no member is left that could do it
(F106).

A birth is *forsaken* once so many of its members are retired that the others are no majority: the
members can neither finish nor drop it any more. For a node that knows of no success it is also
*stillborn*.

A birth succeeds only with the reports of a majority of the members, and with a Raft group of all of
them (P13). So each member that is left can tell. If the retired members were no majority, its own
report was needed; if they were one, its replica shows it. The node that acknowledged a birth
remembers that, and perhaps no other node knows it. So the next creation of the name drops the birth
only after *every* known node has denied the name: then each of them takes the birth for stillborn,
or does not know it."""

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
    """Whether a forsaken birth was never acknowledged, as far as this node can tell."""
    if record.phase != "creating" or not is_orphaned(state, record.creation):
        return False
    replica = state.replicas.get(record.incarnation)
    if replica is None or not (replica.creation.joined or replica.creation.complete):
        return True
    members = record.creation.members
    finished = replica.creation.complete or (
        replica.creation.outcome is not None and replica.creation.outcome.finished
    )
    return not finished and sum(member.peer in state.retired for member in members) < majority(
        len(members)
    )


def living(state: NodeState, internal: str) -> list[Record]:
    """The living incarnations of a name, without stillborn ones."""
    return [record for record in state.living(internal) if not aborted(state, record)]


def end(turn: Turn, internal: str, denials: Mapping[Peer, CreateResponse]) -> str:
    """As the coordinator of a creation: drop the forsaken births of its name. Returns why this is
    not possible yet, or an empty text."""
    state = turn.state
    creations = {one.creation.incarnation: one.creation for one in denials.values() if one.creation}
    creations |= {record.incarnation: record.creation for record in state.living(internal)}
    found = [
        one
        for one in sorted(creations)
        if is_orphaned(state, creations[one]) and not directory.dropped(state, one)
    ]
    silent = ", ".join(peer for peer in state.known if peer not in denials)
    if found and silent:
        return (
            "the members of an earlier birth are retired, and whether it was finished "
            f"{silent} may know"
        )
    for incarnation in found:
        because = "its members are retired, and nobody has seen it finished"
        turn.decide(
            "creation aborted", None, because, "P12", database=internal, incarnation=incarnation
        )
        turn.broadcast(Dropped(incarnation))
    return ""
