"""Inputs and observations that the rule tests of elections, leases and handovers share."""

from __future__ import annotations

from protocol import inputs as ip
from protocol.wire import messages as ms
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.samples import DATABASE, member

FULL_DISK = ms.Condition("disk", "its disk is full")


def sees_leader(node: ScriptedNode, leader: str) -> Output:
    """Report that rqlited follows ``leader``, or knows no leader if that is empty."""
    node_id = member(leader).node_id(DATABASE) if leader else ""
    return node.rqlited_reports(ip.LeaderChanged, leader=node_id)


def finds_ports_open(node: ScriptedNode) -> None:
    """Report that all peers accept connections. No peer is fit to lead before that."""
    for peer in node.peers:
        node.step(ip.PortsChecked, peer, "first", ())


def vouches(node: ScriptedNode, leader: str = "p1") -> bool:
    """Request a lease for ``leader``, and return whether the node promises it."""
    return bool(node.receive(ms.LeaseRequest(node.now), sender=leader).sent(ms.LeaseResponse))


def responses(node: ScriptedNode, candidate: str, token: int = 1) -> list[ms.PreVoteResponse]:
    """Deliver a pre-vote of a candidate that knows no leader, and return the responses."""
    effects = node.receive(ms.PreVoteRequest(DATABASE, token), sender=candidate)
    return effects.sent(ms.PreVoteResponse)


def support(token: int = 1, *, naming: str = "") -> ms.PreVoteResponse:
    """Return the response of a member whose rqlited runs, and which follows ``naming``."""
    return ms.PreVoteResponse(DATABASE, token, votes=True, leader=naming)


def supports(node: ScriptedNode, candidate: str, token: int = 1) -> bool:
    """Deliver a pre-vote, and return whether the node supports it without naming a leader."""
    return support(token) in responses(node, candidate, token)
