"""Planned stops and decommissioning (R68).

A node that shuts down announces it, and is not replaced before ``maintenance`` is over
(:mod:`protocol.dispatch.shutdown`). A node that is being decommissioned gets no new replicas, and
others take over those that it has (:mod:`protocol.planner.observe`). It keeps serving clients, and
can be retired once it is empty. Only the node itself declares either, in its heartbeats, so no two
nodes can disagree.
"""

from __future__ import annotations

from protocol.cluster import health, liveness
from protocol.ids import Peer
from protocol.inputs import Decommission
from protocol.turn import Turn
from protocol.wire.messages import DecommissionOrder


def expected(turn: Turn, peer: Peer) -> bool:
    """Return whether ``peer`` has announced a planned stop, and the time by which it wants to be
    back has not passed yet."""
    return turn.now < turn.state.away.get(peer, 0)


def is_decommissioning(turn: Turn, peer: Peer) -> bool:
    if peer == turn.me:
        return turn.state.decommissioning
    view = turn.state.peers.get(peer)
    return view is not None and view.decommissioning


def yields(turn: Turn) -> bool:
    """Return whether this node should let other members lead its databases. That is so if it is
    unhealthy or being decommissioned, because its replicas can be replaced only while they do not
    lead, and also if it is degraded or stopping."""
    is_leaving = turn.state.decommissioning or turn.state.stopping
    return is_leaving or not health.should_lead(turn, turn.me)


def on_decommission(turn: Turn, order: Decommission) -> None:
    """Pass an operator's order to begin or cancel a decommissioning to the node concerned. The
    order may be given on any node."""
    peer = order.peer
    if not liveness.is_live(turn, peer):
        detail = f"{peer} is down; if its machine is gone for good: torpor node retire {peer}"
        turn.answer(order.request, "rejected", detail)
        return
    turn.send(peer, DecommissionOrder(order.begin))
    count = turn.state.catalog.per_node[peer]
    having = f"is a member of {count} database{'' if count == 1 else 's'}"
    detail = f"{peer} {having}, and keeps {'it' if count == 1 else 'them'}"
    if order.begin:
        detail = f"{peer} {having}; torpor status says how many are left, and what they wait for"
    turn.answer(order.request, None, detail)


def on_order(turn: Turn, message: DecommissionOrder) -> None:
    """Begin or cancel the decommissioning of this node, store that, and announce it in a heartbeat.
    The operator may have given the command on any node."""
    if message.begin == turn.state.decommissioning:
        return
    turn.state.decommissioning = message.begin
    turn.write_identity()
    if message.begin:
        turn.decide("decommission started", None, "an operator takes it out of service", "R68")
    else:
        turn.decide(
            "decommission cancelled", None, "an operator wants it to keep its databases", "R68"
        )
    turn.after("heartbeat", "", 0)
