"""The states in which many rule tests begin. Each is reached by the engine's real inputs.

The database has the members p1, p2 and p3, unless a test gives another record. Among the live
members, the first coordinates. All five nodes are live.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Record
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member, member_rows, record

SLEEP_EPOCH = EPOCH + 1
"""The epoch in which an active database next tries to hibernate."""


def ready_node(name: str, *stored: Any, **settings: Any) -> ScriptedNode:
    """Return a node that has booted with these rows, and has synced with its peers."""
    node = ScriptedNode(name, *stored, **settings)
    node.boot_and_sync()
    return node


def hibernating_member(name: str, stored: Record | None = None, **settings: Any) -> ScriptedNode:
    """Return a member of a database that has hibernated since ``EPOCH``."""
    return ready_node(name, *member_rows(stored or record()), **settings)


def waking_member(name: str, stored: Record | None = None, **settings: Any) -> ScriptedNode:
    """Return a member whose rqlited is starting, because a client of p5 needs the database. The
    member has fenced the epoch after that of the record."""
    node = hibernating_member(name, stored, **settings)
    node.receive(ms.WakeIntent(node.record.incarnation, node.record.version.epoch), sender="p5")
    assert node.replica.process.state == "starting"
    return node


def serving_member(
    name: str, stored: Record | None = None, *, leader: str = "p1", **settings: Any
) -> ScriptedNode:
    """Return a member of an active database, just after a wake. Its rqlited is ready, and its gate
    is open. The member has promised the record's epoch, by default ``EPOCH``, to the first member.
    ``leader`` leads the Raft group."""
    active = stored or record(phase="active")
    database = active.incarnation
    epoch = active.version.epoch
    asleep = evolve(active, phase="hibernating", version=active.version._replace(epoch=epoch - 2))
    node = waking_member(name, asleep, **settings)
    node.rqlited_reports(ip.LeaderChanged, leader=member(leader).node_id(database))
    node.rqlited_becomes_ready(leader=name == leader)
    node.worker_acks_gate()
    # The first member gets an epoch, and records in it that the database is active.
    coordinator, *others = active.peers
    if name == coordinator:
        status = ms.ReplicaStatus(database, epoch, "active", ready=True)
        for peer in others:
            node.receive(ms.PromiseResponse(database, epoch, True, status), sender=peer)
    else:
        node.receive(ms.PromiseRequest(database, epoch, "wake", active.stamp), sender=coordinator)
        node.receive(ms.RecordUpdate(active), sender=coordinator)
    assert (node.record.phase, node.record.version.epoch) == ("active", epoch)
    return node


def idle_member(
    name: str, stored: Record | None = None, *, leader: str = "p1", **settings: Any
) -> ScriptedNode:
    """Return a serving member that has had no query for the hibernation timeout, and is idle. It
    has not heard yet that any other member is idle."""
    node = serving_member(name, stored, leader=leader, **settings)
    node.advance(node.config.hibernation_timeout)
    node.probe_returns()
    assert node.replica.state == "idle"
    return node


def draining_member(name: str, **settings: Any) -> ScriptedNode:
    """Return a member to which p1 has proposed a sleep in ``SLEEP_EPOCH``. The member has closed its
    gate, and waits for its worker's acknowledgement."""
    node = idle_member(name, **settings)
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", node.record.stamp), sender="p1")
    node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p1")
    assert node.replica.sleep.stage == "closing"
    return node


def member_that_voted_to_sleep(name: str, **settings: Any) -> ScriptedNode:
    """Return a member that has voted for p1's proposal of a sleep in ``SLEEP_EPOCH``."""
    node = draining_member(name, **settings)
    node.worker_acks_gate()
    assert node.probe_returns().sent_one(ms.SleepVote).granted
    return node


def handle_timers_late(node: ScriptedNode) -> None:
    """Make the node lag, by letting it miss several deadlines. That takes about a second."""
    for _ in range(6):
        node.worker_reports_queries()
        node.now = node.engine.deadline + limits.LAG_COUNTED
        node.step(ip.Tick)
    assert node.state.lag >= limits.LAG
