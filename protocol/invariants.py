"""The invariants of one node's state, which hold after every step.

They are cheap enough for the simulator and the model checker to check all the time. The invariants
that span several nodes, such as those about acknowledged writes, are in ``sim.checks.invariants``.
"""

from __future__ import annotations

from collections.abc import Iterator

from protocol import deadlines
from protocol.cluster import rollback
from protocol.local import overload
from protocol.replica import admission
from protocol.state.node import NodeState
from protocol.state.replica import Replica


def violations(state: NodeState) -> Iterator[str]:
    """Yield a sentence for each invariant that this node's state violates. The sentence names the
    number of the rule, if it has one."""
    for replica in state.replicas.values():
        for invariant in _of_replica(state, replica):
            yield f"{replica.internal} ({replica.state}): {invariant}"
    for incarnation, seeking in state.seeking.items():
        if incarnation not in state.records or not (seeking.waiters or seeking.readers):
            yield (
                f"{len(seeking.waiters)} clients wait for {incarnation} on other nodes, but a wait "
                "needs a client and a database that exists (R38)"
            )
    if back := state.retired & {*state.nodes, *state.peers, *state.exchanges}:
        yield f"{', '.join(sorted(back))} was retired, and is known again (P64)"
    if state.forwarded or state.room_waits:
        waiting = [replica.waiters for replica in state.replicas.values()]
        waiting += [queue.waiters for queue in (*state.pending.values(), *state.seeking.values())]
        waiting.append([request for request, wait in state.room_waits.items() if wait.queued])
        waiting.append([inquiry.request for inquiry in state.inquiries.values()])
        if answered := set(state.room_waits).difference(*waiting):
            yield f"requests {sorted(answered)} are answered, and still wait for a slot"
        if answered := state.forwarded.difference(*waiting):
            yield f"requests {sorted(answered)} are answered, and still marked as forwarded"
    if not state.awake <= state.replicas.keys():
        yield "a database without a replica here counts against max_databases"
    for internal, living in state.by_name.items():
        if (
            len(living) > 1
            and sum(state.records[incarnation].phase != "quarantined" for incarnation in living) > 1
        ):
            yield f"{internal} has more than one database: {', '.join(living)} (P15)"
    yield from deadlines.violations(state)


def of_database(state: NodeState, incarnation: str) -> Iterator[str]:
    """Like :func:`violations`, but check only this node's replica of one database. The simulator
    does that after each step that concerns the database."""
    replica = state.replicas.get(incarnation)
    if replica is not None:
        for invariant in _of_replica(state, replica):
            yield f"{replica.internal} ({replica.state}): {invariant}"


def _reads_retained_copy(replica: Replica) -> bool:
    """Return whether the workers that read the replica's sealed file got their permission after
    rqlited's start had begun. Such workers read the old file under another name, and not the one
    that rqlited has open. Their permission is revoked once rqlited is ready."""
    if replica.gate.readers.closing:
        return replica.process.state != "starting"
    return replica.process.state in ("starting", "stopping")


def _of_replica(state: NodeState, replica: Replica) -> Iterator[str]:
    if replica.gate.open and (not replica.serving or not replica.process.ready):
        yield f"its gate is open although its process is {replica.process.state}"
    if replica.process.paused and not (replica.process.ready and replica.process.unused_since):
        yield f"it is paused although its process is {replica.process.state}, or in use"
    if replica.vote and (replica.gate.open or replica.vote != replica.epochs.promise.epoch):
        yield (
            f"voted for {replica.vote} with the gate open or {replica.epochs.promise.epoch} "
            "promised (P30, P32)"
        )
    if replica.process.state in ("snapshotting", "stopping") and replica.gate.open:
        yield "stopping with an open gate (P30)"
    version = replica.record.version
    # A syncing node may be about to find that its store was rolled back (P62).
    if (
        version.epoch > replica.epochs.promise.epoch
        and version.writer == state.store
        and not state.syncing
    ):
        yield f"wrote epoch {version.epoch} with only {replica.epochs.promise.epoch} promised (P5)"
    # If an active member stops its process to start it again, clients wait for that start.
    serves = replica.serving and replica.process.state != "stopping"
    if replica.waiters and (serves or replica.state == "dropped"):
        yield f"{len(replica.waiters)} clients wait, although it serves or is dropped (R38)"
    if (
        replica.state == "hibernating"
        and replica.process.state == "none"
        and replica.waiters
        and not replica.sleep.wake_pending
    ):
        yield f"{len(replica.waiters)} clients wait, and no wake is under way"
    if replica.drop.epoch and (
        replica.gate.open or replica.process.state not in ("none", "stopping")
    ):
        yield f"an operator drops it, and its process is {replica.process.state} (R8)"
    if replica.ended and (replica.gate.open or replica.process.state not in ("none", "stopping")):
        yield f"its generation has ended, and its process is {replica.process.state} (H5)"
    if replica.state == "idle" and replica.closing and replica.gate.open:
        yield "a sleep is being prepared behind an open gate (P30)"
    incarnation = replica.record.creation.incarnation
    if (
        replica.gate.readers.workers
        and replica.process.queued is None
        and replica.process.state not in ("none", "requesting")
        and not _reads_retained_copy(replica)
    ):
        yield (
            f"{len(replica.gate.readers.workers)} workers may read it although its process is "
            f"{replica.process.state} (P34)"
        )
    if (replica.process.queued is not None) != (incarnation in state.queued_starts):
        yield "the replica and the node disagree on whether its start is queued"
    full = len(state.starting) >= overload.start_slots(state)
    full = full or admission.running(state) >= state.config.max_databases
    if replica.process.queued is not None and not replica.gate.readers.workers and not full:
        held = not rollback.may_start(state, replica.record)
        if not held and not admission.has_its_share(state, replica.record.creation.app):
            yield "its start is queued although nothing blocks it (P34)"
    if replica.awake != (incarnation in state.awake):
        yield f"counted as {'asleep' if replica.awake else 'awake'} against max_databases, wrongly"
    if (replica.membership.lost != "") != (incarnation in state.incomplete):
        yield "the index of incomplete replicas is wrong about it"
    if replica.troubled and not replica.awake and incarnation not in state.troubled:
        yield "it has a problem that the status would miss"
    if incarnation not in state.alike.get(replica.record.membership, ()):
        yield "it is not found among the databases with its members"
    if state.records.get(incarnation) not in (replica.record, None):
        yield "its record is not the directory's"
