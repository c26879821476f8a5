"""Decides what the faults of a run have destroyed, and is therefore exempt from the final checks.

There are only two exemptions. Both need a lost or rolled-back disk, and neither covers a whole run:

- A cluster's directory, if its syncing nodes can never reach a majority of intact stores (P61).
- A database, if a majority of its members have lost their replicas (P54). In a fenced generation,
  a member that has lost its promises counts as one of them.
"""

from __future__ import annotations

from protocol.cluster.known_nodes import majority
from protocol.ids import Peer
from protocol.state.node import NodeState
from sim.world.machine import Machine
from sim.world.world import World


def directory(cluster: list[Machine]) -> bool:
    """Return whether the cluster's directory is lost. It is lost if some node is syncing and can
    never finish, whatever it receives."""
    if not any(machine.lost_data for machine in cluster):
        return False
    states = [
        machine.node.engine.state
        for machine in cluster
        if machine.node is not None and machine.node.alive
    ]
    whole = {state.config.peer for state in states if state.whole}
    fresh = {machine.name for machine in cluster if not machine.lost_data} - whole
    while more := {
        state.config.peer
        for state in states
        if state.config.peer not in whole and _can_finish_sync(state, whole, fresh)
    }:
        whole |= more
    return any(state.syncing and not _can_finish_sync(state, whole, fresh) for state in states)


def _can_finish_sync(state: NodeState, whole: set[Peer], fresh: set[Peer]) -> bool:
    """Return whether this node can finish its sync with the stores in ``whole``. This is the rule
    of P61, restated independently of the engine."""
    others = {
        peer
        for peer, row in state.nodes.items()
        if row.joined and (peer in whole or peer not in fresh)
    }
    needed = majority(len(others) + 1) - 1 if state.whole else majority(len(others))
    return len(whole & others) >= needed


def replicas(world: World, cluster: list[Machine], internal: str) -> bool:
    """Return whether the database is lost, because too few of its members have their replicas to
    form a majority."""
    machines = {machine.name: machine for machine in cluster}
    for machine in cluster:
        if machine.node is None or not machine.node.alive:
            continue
        for record in machine.node.engine.state.living(internal):
            original = {member.peer for member in record.creation.members if member.raft}
            left = sum(
                _has(world, machines[member.peer], record.incarnation, member.peer in original)
                and not (
                    record.fenced and _has_forgotten(machines[member.peer], record.incarnation)
                )
                for member in record.joined
            )
            if left < record.quorum:
                return True
    return False


def _has_forgotten(machine: Machine, incarnation: str) -> bool:
    node = machine.node
    return machine.lost_data and node is not None and incarnation in node.engine.state.forgotten


def _has(world: World, machine: Machine, incarnation: str, original: bool) -> bool:
    """Return whether the machine has the replica, or must have it because it is an original member
    that never lost data. A retired node does not count, nor does the disk of a duplicate process
    (P63)."""
    twin = world.twins.get(machine.name)
    if machine.halted or (
        twin is not None
        and twin.disk.directory(incarnation)
        and not machine.disk.directory(incarnation)
    ):
        return False
    if original and not machine.lost_data:
        return True
    replica = (
        machine.node.engine.state.replicas.get(incarnation) if machine.node is not None else None
    )
    if replica is None or replica.membership.lost:
        return False
    # A fenced member never starts again, so it finds its files missing only when it reads its log.
    return not (replica.fence.unreadable and _has_no_files(machine, incarnation))


def _has_no_files(machine: Machine, incarnation: str) -> bool:
    history = machine.disk.history(incarnation)
    archived = history.origins or any(log.checkpoints for log in history.logs.values())
    return machine.disk.directory(incarnation) is None and not archived
