"""The messages and start states that the rule tests of a creation share.

The cluster has the nodes p1 to p5, and the name to be created is ``myapp/users``.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Creation, initial_record
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import member, store_id
from tests.protocol.states import ready_node

NAME = "myapp_users"
"""The internal name of ``myapp/users``."""
ATTEMPT = Attempt(2, "p1")
"""The attempt to create it, unless a test gives another one."""


def creation(
    attempt: Attempt, members: tuple[str, ...] = ("p2", "p3", "p4"), name: str = "users"
) -> Creation:
    """Return the creation that this attempt proposes. Each attempt has its own incarnation."""
    incarnation = f"{store_id(attempt.coordinator)}-{attempt.n}-00"
    entries = tuple(member(peer, store=store_id(peer)) for peer in members)
    return Creation(incarnation, "myapp", name, len(members), entries, attempt)


EXISTING = initial_record(creation(Attempt(1, "p4"), members=("p3", "p4")))
"""The record of a database that has the name already. Its members are p3 and p4."""


def create_request(
    attempt: Attempt = ATTEMPT, *, name: str = "users", replicas: int = 3, asleep: bool = False
) -> ms.CreateRequest:
    return ms.CreateRequest(attempt, "myapp", name, replicas, asleep)


def response(stance: ms.Stance, **fields: Any) -> ms.CreateResponse:
    """Return a response to ``ATTEMPT`` that has no offer."""
    return evolve(ms.CreateResponse(ATTEMPT, "myapp", "users", 3, stance), **fields)


def offer(sender: str, **fields: Any) -> ms.CreateResponse:
    """Return a response that promises the name to ``ATTEMPT``, and offers to be a member."""
    return response("denied", offer=member(sender, store=store_id(sender)), room=100, **fields)


def syncing_node(name: str, *stored: Any) -> ScriptedNode:
    """Return a node that has booted with these rows. Its peers are live, but it has not merged
    their directories yet."""
    node = ScriptedNode(name, *stored)
    node.boot()
    for peer in node.peers:
        node.receive_heartbeat(peer)
    assert node.state.syncing
    return node


def node_that_has_offered(name: str) -> ScriptedNode:
    """Return a node that has just promised the name to ``ATTEMPT``, and has sent p1 an offer."""
    node = ready_node(name)
    assert node.receive(create_request(), sender="p1").sent_one(ms.CreateResponse).offer
    return node
