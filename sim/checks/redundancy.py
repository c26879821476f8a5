"""Checks that every database has all its replicas at the end of a run (R44).

A replica counts by what is on its machine's disk and in Raft's configuration, and not because a
record lists it. A database may lack one only if one of these facts explains it:

- No further node could host it: each has a replica already, or is halted, retired, being
  decommissioned or full.
- A member has halted and is not retired, and ``replace_after`` says never to replace it.
- The faults have destroyed the database or the directory (:mod:`sim.checks.data_loss`).
"""

from __future__ import annotations

from collections.abc import Iterator

from protocol.local import bootstrap
from protocol.state.node import NodeState
from protocol.wire.records import Record
from sim.checks import data_loss, quiescence
from sim.violation import Violation
from sim.world.machine import Machine
from sim.world.world import World


def complete(world: World) -> bool:
    """Return whether no database lacks a replica that it could have."""
    return not any(_shortfalls(world))


def check(world: World) -> None:
    """Raise Violation if a database lacks a replica that it could have."""
    for shortfall in _shortfalls(world):
        raise Violation("redundancy", shortfall)


def _shortfalls(world: World) -> Iterator[str]:
    for cluster in world.clusters.values():
        if data_loss.directory(cluster):
            continue
        states = {
            machine.name: machine.node.engine.state
            for machine in quiescence.present(cluster)
            if machine.node is not None and machine.node.alive
        }
        records = {
            key: record for state in states.values() for key, record in state.records.items()
        }
        for record in records.values():
            internal = record.creation.internal
            if record.phase == "quarantined" or data_loss.replicas(world, cluster, internal):
                continue
            holders = [
                name
                for name, state in states.items()
                if _holds(world, world.machines[name], state, record)
            ]
            hosts = [name for name in _hosts(states, record) if name not in holders]
            if hosts and len(holders) < record.wanted - _awaited(states, record):
                yield (
                    f"{internal} has {len(holders)} of {record.wanted} replicas, on {holders}, "
                    f"although {hosts} could host one"
                )


def _holds(world: World, machine: Machine, state: NodeState, record: Record) -> bool:
    """Return whether this machine has a usable replica of the database: it could vote and serve
    queries without first copying the data from another member."""
    member = record.member(machine.peer)
    replica = state.replicas.get(record.incarnation)
    if member is None or not member.raft or replica is None or replica.needs_copy:
        return False
    generation = record.generation
    # A member whose bootstrap is pending creates its Raft directory at its first start, so it needs
    # only the origin.
    if bootstrap.pending(replica):
        history = machine.disk.history(record.incarnation)
        starts_empty = not generation.origin.history
        fetched = history.origin_rows(generation.origin) is not None
        return starts_empty or generation.evicted or fetched
    directory = machine.disk.directory(record.incarnation)
    if directory is None or directory.generation != generation.number:
        return False
    group = world.groups.of(directory)
    return group is not None and record.node_id(member) in group.voters


def _hosts(states: dict[str, NodeState], record: Record) -> list[str]:
    """Return the nodes that could host a replica. All faults are over, so each node that runs is
    healthy. Only an awake database counts against ``max_databases``."""
    return [
        name
        for name, state in states.items()
        if name not in state.retired
        and (record.counts(name) or not state.decommissioning)
        and (record.phase == "hibernating" or state.load() < state.config.max_databases)
    ]


def _awaited(states: dict[str, NodeState], record: Record) -> int:
    """Return how many members are down for good, but keep their places because ``replace_after``
    says never to replace them."""
    state = next(iter(states.values()))
    if state.config.replace_after:
        return 0
    return len({member.peer for member in record.joined} - states.keys() - state.retired)
