"""Decides when a simulated world has become quiescent, so that the final checks can begin.

Waiting for a condition instead of a fixed time keeps healthy runs short. A world that never becomes
quiescent is checked when its time limit expires.

A node is *synced* once it has fetched the directory from its peers.
"""

from __future__ import annotations

from typing import Final

from protocol.cluster import digest
from protocol.limits import SECOND
from protocol.state.node import NodeState
from protocol.wire.records import enough
from sim.violation import Violation
from sim.world.machine import Machine
from sim.world.world import World

STABLE: Final = ("active", "idle", "hibernating")
LATE: Final = 1 * SECOND
"""The allowance in µs for the network's delay: a heartbeat counts as missed only when it is overdue
by more than this."""


def settled(world: World) -> bool:
    """Return whether all nodes are up and synced, see each other as live, have the same directory,
    and have no operation in progress."""
    return all(_settled(present(cluster)) for cluster in world.clusters.values())


def agreed(world: World) -> bool:
    """Return whether the nodes of each cluster have the same directory."""
    return all(map(_have_same_directory, world.clusters.values()))


def asleep(world: World) -> bool:
    """Return whether no rqlited runs, and the nodes of each cluster have the same directory."""
    machines = (machine for cluster in world.clusters.values() for machine in cluster)
    return not any(machine.processes for machine in machines) and agreed(world)


def stay_asleep(world: World) -> bool:
    """Return whether no rqlited runs, the nodes of each cluster have the same directory, and no
    node is waiting to start an rqlited."""
    states = _running_states(list(world.machines.values()))
    return asleep(world) and not any(state.awake for state in states)


def none_hangs(world: World) -> bool:
    """Return whether no rqlited is still hanging in its start because of an injected fault."""
    machines = world.machines.values()
    return not any(process.hangs for machine in machines for process in machine.processes.values())


def uploaded(world: World) -> bool:
    """Return whether no node has an upload or an eviction pending."""
    states = _running_states(list(world.machines.values()))
    return not any(state.uploads or state.evict_at for state in states)


def repairing(world: World) -> bool:
    """Return whether the members of a hibernating database are being changed (P69)."""
    return any(state.repairs for state in _running_states(list(world.machines.values())))


def waiting_for_sleepers(world: World) -> set[tuple[str, str]]:
    """Return the (node, database) pairs whose starting rqlited is waiting for a quorum, although
    enough other members have intact replicas and would only have to be woken."""
    waiting: set[tuple[str, str]] = set()
    states = _running_states(list(world.machines.values()))
    for state in states:
        for incarnation, replica in state.replicas.items():
            if not replica.starting or replica.process.state != "starting" or replica.needs_copy:
                continue
            sleepers = [state.config.peer for state in states if _sleeps_intact(state, incarnation)]
            if sleepers and enough([state.config.peer, *sleepers], replica.record):
                waiting.add((state.config.peer, replica.record.creation.internal))
    return waiting


def _sleeps_intact(state: NodeState, incarnation: str) -> bool:
    replica = state.replicas.get(incarnation)
    if replica is None or replica.needs_copy or state.syncing:
        return False
    return (replica.state, replica.process.state) == ("hibernating", "none")


def quiet(world: World) -> bool:
    """Return whether the faults have left no lasting effect that would justify more work.

    Examples are a gate closed for an aborted sleep, lost data, a replica being rebuilt, and a
    decommission in progress.
    """
    machines = world.machines.values()
    if any(machine.lost_data or machine.halted for machine in machines):
        return False
    for machine in machines:
        replicas = machine.node.engine.state.replicas if machine.node is not None else {}
        directories = [machine.disk.directory(incarnation) for incarnation in replicas]
        if any(
            directory is None or directory.marker is None or not directory.complete
            for directory in directories
        ):
            return False
        # A node whose rows are not durable yet has not sent its latest decisions.
        if not machine.disk.synced():
            return False
    replicas = [
        replica for state in _running_states(list(machines)) for replica in state.replicas.values()
    ]
    has_leftovers = any(
        replica.closing
        or replica.following
        or replica.membership.lost
        or replica.membership.joining
        for replica in replicas
    )
    return settled(world) and not has_leftovers and not _moving(_running_states(list(machines)))


def _moving(states: list[NodeState]) -> bool:
    """Return whether a node that is being decommissioned still has a replica that could move
    (R68)."""
    staying = sum(not state.decommissioning for state in states)
    return any(
        min(len(replica.record.joined), replica.record.wanted) <= staying
        for state in states
        if state.decommissioning
        for replica in state.replicas.values()
    )


def present(cluster: list[Machine]) -> list[Machine]:
    """Return the machines whose nodes have not halted permanently (P63, P64)."""
    return [machine for machine in cluster if not machine.halted]


def _running_states(cluster: list[Machine]) -> list[NodeState]:
    nodes = [machine.node for machine in cluster]
    return [
        node.engine.state
        for node in nodes
        if node is not None and node.alive and node.booted and not node.paused
    ]


def _have_same_directory(cluster: list[Machine]) -> bool:
    return len({digest.root(state) for state in _running_states(cluster)}) == 1


def _settled(cluster: list[Machine]) -> bool:
    states = _running_states(cluster)
    if len(states) < len(cluster) or not _have_same_directory(cluster):
        return False
    if not all(machine.accepting and _has_leaders(machine) for machine in cluster):
        return False
    names = frozenset(machine.name for machine in cluster)
    return all(
        _sees_all_live(state, machine.clock(), names) and _idle(state)
        for state, machine in zip(states, cluster, strict=True)
    )


def _has_leaders(machine: Machine) -> bool:
    running = machine.processes.values()
    return all(
        process.group is not None and process.group.leader_of(process) is not None
        for process in running
    )


def _sees_all_live(state: NodeState, now: int, names: frozenset[str]) -> bool:
    """Return whether this node is synced, and has a recent heartbeat from each peer which says that
    the peer is synced and reaches all nodes."""
    if state.syncing:
        return False
    for name in names:
        if name != state.config.peer:
            view = state.peers.get(name)
            if (
                view is None
                or view.last_seen < now - state.heartbeat_interval(name) - LATE
                or view.syncing
                or not names <= view.reachable
            ):
                return False
    return True


def _idle(state: NodeState) -> bool:
    if state.creations or state.pending or state.leases or state.seeking:
        return False
    if state.restoring or state.reconfigurations or state.tasks:
        return False
    return all(
        replica.state in STABLE
        and replica.process.state == ("none" if replica.state == "hibernating" else "ready")
        and replica.epochs.round is None
        and replica.sleep.round is None
        for replica in state.replicas.values()
    )


def check_dropped(world: World, cluster: list[Machine]) -> None:
    """Raise Violation if a node still has a record, a process or data of a dropped database
    (R8)."""
    name = cluster[0].settings.config.cluster
    dropped = {
        incarnation
        for (cluster_name, _database), history in world.histories.items()
        if cluster_name == name
        for incarnation in history.dropped_incarnations
    }
    for machine in present(cluster) if dropped else ():
        state = machine.node.engine.state if machine.node is not None else None
        known = (
            dropped & (state.records.keys() | state.replicas.keys()) if state is not None else ()
        )
        running = {process.start.incarnation for process in machine.processes.values()}
        on_disk = dropped & machine.disk.directories.keys()
        if state is not None:
            # The directories that the node knows as orphans go to the trash later.
            on_disk -= state.orphans.keys()
        for what, incarnations in (
            ("knows", known),
            ("runs", dropped & running),
            ("has data of", on_disk),
        ):
            if incarnations:
                raise Violation(
                    "R8", f"{machine.name} still {what} {sorted(incarnations)}, dropped"
                )
