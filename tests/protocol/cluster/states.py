"""The start states and sample values that several rule tests of the cluster share."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol.wire import messages as ms
from protocol.wire.records import Record
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import (
    DATABASE,
    EPOCH,
    NODES,
    identity_row,
    member,
    record,
    store_id,
)
from tests.protocol.states import serving_member

TWO_NODES = ("p1", "p2")
JOIN_EPOCH = EPOCH + 1
"""The epoch in which the leader of an active database next admits a member."""


def syncing_node(*stored: Any, **settings: Any) -> ScriptedNode:
    """Return p1 just after a restart with these rows. It has heard from no peer yet."""
    node = ScriptedNode("p1", *stored, **settings)
    node.boot()
    return node


def joining_node(*stored: Any, **settings: Any) -> ScriptedNode:
    """Return a syncing p1 whose store is not whole, because it has never finished a sync."""
    return syncing_node(identity_row("p1", whole=False), *stored, **settings)


def leader_that_is_storing_new_members() -> ScriptedNode:
    """Return the leader p1 while it admits p3, which has lost its data. It has removed p3's old
    voter in ``JOIN_EPOCH``, and waits for p2 to store the new list of members."""
    node = serving_member("p1")
    node.receive(ms.JoinRequest(DATABASE, token="first", offer=member("p3")), sender="p3")
    node.probe_returns()
    status = ms.ReplicaStatus(DATABASE, promised=JOIN_EPOCH, state="active", ready=True)
    node.receive(ms.PromiseResponse(DATABASE, JOIN_EPOCH, granted=True, status=status), sender="p2")
    assert node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True).sent(ms.StoreMembers)
    return node


def heartbeat_sent_by(node: ScriptedNode) -> ms.Heartbeat:
    """Return the node's current heartbeat, which it sends to any peer that connects."""
    return node.step(ip.PeerConnected, "p5").sent(ms.Heartbeat)[-1]


def single_heartbeat(sender: str, **fields: Any) -> ms.Heartbeat:
    """Return a heartbeat of this peer. Unlike those of ``receive_heartbeat``, it is not repeated as
    time passes."""
    heartbeat = ms.Heartbeat(
        cluster="",
        store=store_id(sender),
        created=0,
        known=(),
        reachable=NODES,
        room=9,
        root=b"another directory",
        syncing=False,
        process="first",
        promised=3,
    )
    return evolve(heartbeat, **fields)


def sync_request(**fields: Any) -> ms.SyncRequest:
    """Return the sync request number 8 of p2, whose directory is empty. It describes p2's store as
    p1 remembers it."""
    request = ms.SyncRequest(
        number=8,
        leaves=b"",
        keys=b"",
        store="s2",
        life=1,
        process="first",
        promised=3,
        trail=(),
        whole=True,
    )
    return evolve(request, **fields)


def remote_record(**fields: Any) -> Record:
    """Return the record of a database whose members are p2, p3 and p4, so p1 has no replica."""
    return record(members=("p2", "p3", "p4"), **fields)
