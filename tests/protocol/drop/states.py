"""The states in which the rule tests of a drop begin. The operator's node is p4.

A member *prepares* a drop by stopping its rqlited for it, and storing that it has done so.
"""

from __future__ import annotations

from typing import Any

from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Record, Stamp, Version
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, record
from tests.protocol.states import hibernating_member, serving_member

DROP_EPOCH = EPOCH + 1
"""The epoch that p1 gets for the drop."""
OUTCOME_TIMEOUT_OF_P2 = 2 * limits.PROMISE_WINDOW + limits.RANK_DELAY
"""How long p2 waits for the outcome of a drop that it has prepared, before it tries to coordinate
that drop itself. The members try in turn, so p2 waits one ``RANK_DELAY`` longer than p1."""


def fresh_prepare(node: ScriptedNode, epoch: int = DROP_EPOCH) -> ms.PrepareDrop:
    """Return a ``PrepareDrop`` that this node obeys without first checking with the sender that the
    drop is still wanted, because its ``until`` shows that such a check has just been made."""
    return ms.PrepareDrop(DATABASE, epoch, until=node.now + limits.DROP_FRESH)


def record_written_by_p3(*, epoch: int, phase: str = "hibernating") -> Record:
    return record(phase=phase, version=Version(1, epoch, 0, writer="s3"))


def coordinator_that_prepared_a_drop(**record_fields: Any) -> ScriptedNode:
    """Return p1, which has won ``DROP_EPOCH`` for the drop of a hibernating database. It has
    prepared the drop itself, and has sent a ``PrepareDrop`` to the other members."""
    node = hibernating_member("p1")
    # p1 learns the members only now, or it would have begun to reconfigure an unusual group.
    node.receive(ms.RecordUpdate(record(stamp=Stamp(1, 4, 0), **record_fields)), sender="p2")
    node.receive(ms.DropRequest(DATABASE, until=node.now + limits.DROP_FRESH), sender="p4")
    status = ms.ReplicaStatus(DATABASE, DROP_EPOCH, "hibernating")
    for peer in ("p2", "p3"):
        node.receive(ms.PromiseResponse(DATABASE, DROP_EPOCH, True, status), sender=peer)
    assert node.replica.drop.round is not None
    return node


def member_that_is_stopping_for_a_drop(name: str) -> ScriptedNode:
    """Return a member of an active database that has obeyed p1's ``PrepareDrop`` of ``DROP_EPOCH``.
    Its rqlited has not exited yet."""
    node = serving_member(name)
    node.receive(fresh_prepare(node), sender="p1")
    assert node.replica.process.state == "stopping"
    return node


def member_that_prepared_a_drop(name: str) -> ScriptedNode:
    """Return a member that has stopped for p1's drop in ``DROP_EPOCH``, and has reported that."""
    node = member_that_is_stopping_for_a_drop(name)
    assert node.rqlited_exits("stopped").sent(ms.DropPrepared)
    return node
