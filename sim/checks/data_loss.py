"""Finds what is lost for good after the faults, from the states of the nodes.

Everything that the laws promise must work again. There are only two exceptions, and each excuses
one thing, never a whole run:

- A cluster whose directory is lost (P61). Its nodes listen and can never reach a majority of whole
  stores; an operator has to found it again, or retire what is gone.
- A database of which a majority of the members lost their replicas (P54).

Both count only where a disk was lost or put back.
"""

from __future__ import annotations

from protocol.cluster.known_nodes import majority
from protocol.ids import Peer
from protocol.state.node import NodeState
from sim.world.machine import Machine
from sim.world.world import World


def directory(cluster: list[Machine]) -> bool:
    """Whether some node listens, and will never stop listening, whatever it receives."""
    if not any(machine.lost_data for machine in cluster):
        return False
    states = [
        machine.node.engine.state
        for machine in cluster
        if machine.node is not None and machine.node.alive
    ]
    whole = {state.config.peer for state in states if state.whole}
    fresh = {one.name for one in cluster if not one.lost_data} - whole
    while more := {
        one.config.peer
        for one in states
        if one.config.peer not in whole and _can_finish_sync(one, whole, fresh)
    }:
        whole |= more
    return any(state.syncing and not _can_finish_sync(state, whole, fresh) for state in states)


def _can_finish_sync(state: NodeState, whole: set[Peer], fresh: set[Peer]) -> bool:
    """Whether this node can stop listening, by the words of P61."""
    others = {
        peer
        for peer, row in state.nodes.items()
        if row.joined and (peer in whole or peer not in fresh)
    }
    needed = majority(len(others) + 1) - 1 if state.whole else majority(len(others))
    return len(whole & others) >= needed


def replicas(world: World, cluster: list[Machine], internal: str) -> bool:
    """Whether a majority of the database's members no longer has its replica."""
    machines = {machine.name: machine for machine in cluster}
    for machine in cluster:
        if machine.node is None or not machine.node.alive:
            continue
        for record in machine.node.engine.state.living(internal):
            original = {member.peer for member in record.creation.members if member.raft}
            left = sum(
                _has(world, machines[one.peer], record.incarnation, one.peer in original)
                for one in record.joined
            )
            if left < record.quorum:
                return True
    return False


def _has(world: World, machine: Machine, incarnation: str, original: bool) -> bool:
    """Whether the machine has the replica, or was there at the birth and has never lost anything,
    and so must have it. Nothing comes back from a retired node, nor from the disk of a second
    process under its peer id (P63)."""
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
    return replica is not None and not replica.membership.lost
