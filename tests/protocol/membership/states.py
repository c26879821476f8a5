"""The states, messages and events that the tests of replacements and repairs have in common.

The *record* of a database lists its members. Before the leader changes them, a majority must
promise it an *epoch*, which is a ballot number as in Paxos. A member's *join stamp* is the part of
its Raft node id that changes whenever it joins with an empty directory.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import liveness
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire.records import Member, Preference, Record
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record
from tests.protocol.states import ready_node, serving_member

HEARTBEAT = limits.SECOND
"""The interval of the heartbeats. A node looks for repairs whenever it sends one."""
NEXT_EPOCH = EPOCH + 1
"""The epoch that the leader requests for its first change of the members."""
OPERATOR = -1
"""The id of an operator's request."""

# --- values ---------------------------------------------------------------------------------------


def active_record(*, wanted: int = 3, **fields: Any) -> Record:
    """Return the record of an awake database that should have ``wanted`` members."""
    return record(phase="active", preference=Preference(replicas=wanted), **fields)


def other_database(number: int, **fields: Any) -> Record:
    """Return the record of a further database. ``number`` is at least 2."""
    return record(incarnation=f"s2-{number}-00", name=f"other{number}", **fields)


def with_entry(stored: Record, entry: Member) -> Record:
    """Return the record with this entry in place of the one for the same node."""
    members = tuple(entry if old.peer == entry.peer else old for old in stored.members)
    return evolve(stored, members=members)


def node_id(name: str, *, join: int = 0) -> str:
    """Return the Raft node id of the member with this join stamp."""
    return member(name, join=join).node_id(DATABASE)


def granted_promise(*, epoch: int = NEXT_EPOCH, ready: bool = True) -> ms.PromiseResponse:
    """Return a member's promise of the epoch. ``ready`` says whether its rqlited serves."""
    status = ms.ReplicaStatus(DATABASE, epoch, "active", ready=ready)
    return ms.PromiseResponse(DATABASE, epoch, granted=True, status=status)


def join_request(name: str) -> ms.JoinRequest:
    """Return the request of a replica that has no data, and has not begun a copy."""
    return ms.JoinRequest(DATABASE, "token", member(name))


def offer(name: str, *, room: int, incarnation: str = DATABASE) -> ms.ReplacementOffer:
    """Return the offer of a node that has free slots for ``room`` more databases."""
    return ms.ReplacementOffer(incarnation, f"h{name}", room)


# --- states ---------------------------------------------------------------------------------------


def leader(stored: Record | None = None, **settings: Any) -> ScriptedNode:
    """Return p1, which serves the database and leads its Raft group. It never hibernates."""
    usual = {"health_interval": HEARTBEAT, "hibernation_timeout": 0}
    return serving_member("p1", stored or active_record(), **usual | settings)


def member_of_several(name: str, *records: Record, **settings: Any) -> ScriptedNode:
    """Return a member of all these databases. It serves those that are active, and p1 leads
    them."""
    stored = [row for database in records for row in member_rows(database)]
    node = ready_node(name, *stored, health_interval=HEARTBEAT, hibernation_timeout=0, **settings)
    for incarnation in [database.incarnation for database in records if database.phase == "active"]:
        node.rqlited_reports(
            ip.LeaderChanged, incarnation, leader=member("p1").node_id(incarnation)
        )
        node.rqlited_becomes_ready(incarnation, leader=name == "p1")
    return node


# --- events that take several inputs --------------------------------------------------------------


def look_for_repairs(node: ScriptedNode, **probe_result: Any) -> Output:
    """Wait for the node's next heartbeat, with which it looks for repairs. If it probes rqlited,
    deliver the result."""
    effects = node.advance(node.config.health_interval)
    return effects + node.probe_returns(**probe_result) if effects.actions(fx.Probe) else effects


def leader_finds_voters(node: ScriptedNode, voters: tuple[str, ...]) -> Output:
    """Let the leader find these voters in Raft's configuration. It reads the configuration after
    each election, so its rqlited is elected once more."""
    node.rqlited_reports(ip.LeaderChanged, leader=node_id(node.name))
    return look_for_repairs(node, voters=voters)


def member_loses_its_vote(node: ScriptedNode, name: str) -> Output:
    """Let the leader find that an interrupted change has removed this member from Raft's voters."""
    voters = node.replica.process.voters
    return leader_finds_voters(node, tuple(voter for voter in voters if not voter.startswith(name)))


def machine_fails(node: ScriptedNode, name: str, *, still_reached_by: str = "") -> None:
    """Let this peer go down. The live peers report that they cannot reach it either, except for the
    peer ``still_reached_by``."""
    node.peer_goes_down(name)
    reachable = tuple(sorted({node.name, *node.peers} - {name}))
    for peer in node.peers:
        if peer != still_reached_by and liveness.is_live(Turn(node.state, node.now), peer):
            node.receive_heartbeat(peer, reachable=reachable)


def machine_is_retired(node: ScriptedNode, name: str, *, still_reached_by: str = "") -> Output:
    """Let this peer fail, and an operator declare it dead. The node then looks for repairs
    at once. Returns the effects of that search."""
    machine_fails(node, name, still_reached_by=still_reached_by)
    node.step(ip.Retire, OPERATOR, name)
    return node.advance(0)
