"""Decides what the faults of a run have destroyed, and is therefore exempt from the final checks.

There are only two exemptions. Both need a lost or rolled-back disk, and neither covers a whole run:

- A cluster's directory, if its syncing nodes can never reach a majority of intact stores (P61).
- A database, if a majority of its members have lost their replicas (P54). If the database's Raft
  group has been ended for a successor (it is *fenced*), a member that has lost its promises counts
  as one of them.
"""

from __future__ import annotations

from protocol.cluster.known_nodes import majority
from protocol.ids import Peer
from protocol.state.node import NodeState
from sim.world.machine import Machine
from sim.world.world import World


def directory(cluster: list[Machine]) -> bool:
    """Return whether the faults have destroyed the cluster's directory of databases. That is so if
    some node is syncing its directory, and can never reach enough nodes with intact stores to
    finish."""
    if not any(machine.lost_data for machine in cluster):
        return False
    states = [
        machine.node.engine.state
        for machine in cluster
        if machine.node is not None and machine.node.alive
    ]
    whole = {state.config.peer for state in states if state.whole}
    new_nodes = {machine.name for machine in cluster if not machine.lost_data} - whole
    while more := {
        state.config.peer
        for state in states
        if state.config.peer not in whole and _can_finish_sync(state, whole, new_nodes)
    }:
        whole |= more
    return any(state.syncing and not _can_finish_sync(state, whole, new_nodes) for state in states)


def _can_finish_sync(state: NodeState, whole: set[Peer], fresh: set[Peer]) -> bool:
    """Return whether this node can finish syncing its directory from the peers in ``whole``, whose
    stores are complete. The peers in ``fresh`` have lost nothing, but are new, and do not count
    unless they are in ``whole``. This restates the rule P61 independently of the engine."""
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
            intact_members = sum(
                _has_replica(
                    world, machines[member.peer], record.incarnation, member.peer in original
                )
                and not (
                    record.fenced and _has_forgotten(machines[member.peer], record.incarnation)
                )
                for member in record.joined
            )
            if intact_members < record.quorum:
                return True
    return False


def _has_forgotten(machine: Machine, incarnation: str) -> bool:
    node = machine.node
    return machine.lost_data and node is not None and incarnation in node.engine.state.forgotten


def _has_replica(world: World, machine: Machine, incarnation: str, original: bool) -> bool:
    """Return whether the machine has the replica, or must have it because it is an ``original``
    member that never lost data. The result is False if its node has halted for good, or if only a
    second machine with the same peer id has the replica's files (P63)."""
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
    # A member whose Raft group has been ended never starts again, so it notices that its files are
    # missing only when it tries to read its log.
    return not (replica.fence.unreadable and _has_no_files(machine, incarnation))


def _has_no_files(machine: Machine, incarnation: str) -> bool:
    history = machine.disk.history(incarnation)
    archived = history.origins or any(log.checkpoints for log in history.logs.values())
    return machine.disk.directory(incarnation) is None and not archived
