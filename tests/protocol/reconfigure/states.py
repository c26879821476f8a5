"""The stages of a reconfiguration, as its coordinator p1 passes them, and their messages.

The coordinator is a member too. So where a step names p1 among the nodes that respond, it is p1's
own disk that finishes its work.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import (
    Generation,
    LogEnd,
    Member,
    Origin,
    Position,
    Preference,
    Record,
    Stamp,
    Version,
)
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, NODES, member, record, store_id
from tests.protocol.states import hibernating_member

NEXT_EPOCH = EPOCH + 1
END = LogEnd(generation=1, term=2, index=40)
"""The end of each member's log, unless a test gives another one."""
EARLIER = Origin(DATABASE, Position(1, 20))
RESTORE = ms.Goal(origin=EARLIER, key="restore")
FENCED = record(fenced=True)
OPERATOR = -1
"""The id of an operator's request."""

# --- values ---------------------------------------------------------------------------------------


def offer(name: str, **fields: Any) -> Member:
    """Return the entry with which this node is among the first members of a generation."""
    return evolve(member(name, store=store_id(name)), **fields)


def five_members(**fields: Any) -> Record:
    return record(members=NODES, preference=Preference(replicas=5), **fields)


def successor(*members: Member, evicted: bool = False, **fields: Any) -> Record:
    """Return the first record of generation 2, which begins with the contents at ``EARLIER``."""
    first = record(
        version=Version(2, NEXT_EPOCH, 0, "s5"),
        stamp=Stamp(2, 0, 0),
        generation=Generation(2, EARLIER, END.index, END, evicted),
    )
    return evolve(first, members=members or tuple(map(offer, MEMBERS)), **fields)


def log_report(**fields: Any) -> ms.FenceResponse:
    """Return the response of an intact member that has stopped, and has accepted no successor."""
    usual = ms.FenceResponse(DATABASE, "token", False, True, END, NEXT_EPOCH, accepted=None)
    return evolve(usual, **fields)


# --- steps ----------------------------------------------------------------------------------------


def fetch_ends(node: ScriptedNode, error: str = "") -> Output:
    """Report the outcome of the node's latest fetch."""
    return node.step(ip.Fetched, max(node.state.tasks), DATABASE, error)


def log_is_read(node: ScriptedNode, end: LogEnd | None = END) -> Output:
    return node.step(ip.LogEndRead, max(node.state.tasks), DATABASE, end)


def store_is_lost(node: ScriptedNode, *, syncs: bool = True) -> None:
    """Let the node learn that it had an earlier store. Even after its sync it does not know what it
    has promised or accepted."""
    node.receive(ms.RollbackNotice(store="", life=3, process="", promised=0), sender="p3")
    for peer in node.peers if syncs else ():
        node.sync_with(peer)
    assert node.state.syncing != syncs


def order_arrives(node: ScriptedNode, goal: ms.Goal = RESTORE) -> Output:
    """Deliver p5's confirmation that its operator still waits for this goal."""
    request = ms.RestoreRequest(DATABASE, goal, until=node.now + limits.DROP_FRESH)
    return node.receive(request, sender="p5")


def token(node: ScriptedNode) -> str:
    """Return the token that the coordinator has sent with its latest requests."""
    return node.state.reconfigurations[DATABASE].token


def nodes_prefetch(node: ScriptedNode, *peers: str, **fields: Any) -> Output:
    effects = Output()
    for peer in peers:
        if DATABASE not in node.state.reconfigurations:
            # The coordinator has given up, without waiting for the nodes that it does not need.
            break
        usual = ms.PrefetchResponse(DATABASE, token(node), offer(peer), True, awake=False)
        if peer == node.name:
            effects += fetch_ends(node, fields.get("error", ""))
        else:
            effects += node.receive(evolve(usual, **fields), sender=peer)
    return effects


def members_promise(node: ScriptedNode, *peers: str, ready: bool = False) -> Output:
    epoch = node.replica.epochs.promise.epoch
    status = ms.ReplicaStatus(DATABASE, epoch, "hibernating", ready=ready)
    response = ms.PromiseResponse(DATABASE, epoch, granted=True, status=status)
    return sum((node.receive(response, sender=peer) for peer in peers), Output())


def members_stop(node: ScriptedNode, *peers: str, **fields: Any) -> Output:
    effects = Output()
    for peer in peers:
        if peer == node.name:
            effects += log_is_read(node, fields.get("end", END))
        else:
            effects += node.receive(log_report(token=token(node), **fields), sender=peer)
    return effects


def nodes_accept(node: ScriptedNode, *peers: str, **fields: Any) -> Output:
    effects = Output()
    for peer in peers:
        usual = ms.AcceptResponse(DATABASE, token(node), False, accepted=True, holds=True)
        if peer == node.name:
            effects += fetch_ends(node, fields.get("error", ""))
        else:
            effects += node.receive(evolve(usual, **fields), sender=peer)
    return effects


# --- the coordinator ------------------------------------------------------------------------------


def preparing(stored: Record | None = None, goal: ms.Goal = RESTORE) -> ScriptedNode:
    """Return p1, which has requested the prefetch from all nodes concerned."""
    node = hibernating_member("p1", stored)
    assert order_arrives(node, goal).sent(ms.PrefetchRequest)
    return node


def promising(stored: Record | None = None, goal: ms.Goal = RESTORE) -> ScriptedNode:
    """Return p1, which has requested ``NEXT_EPOCH``, and has only its own promise."""
    node = preparing(stored, goal)
    peers = sorted({*node.record.peers, *goal.members})
    assert nodes_prefetch(node, *peers).sent(ms.PromiseRequest)
    return node


def fencing(stored: Record | None = None, goal: ms.Goal = RESTORE) -> ScriptedNode:
    """Return p1, which has fenced the record, and waits for the ends of all logs."""
    node = promising(stored, goal)
    assert members_promise(node, *node.record.peers[1:]).sent(ms.FenceRequest)
    return node


def accepting(stored: Record | None = None, goal: ms.Goal = RESTORE) -> ScriptedNode:
    """Return p1, which has proposed a successor after all members have stopped."""
    node = fencing(stored, goal)
    assert members_stop(node, *node.record.peers).sent(ms.AcceptRequest)
    return node
