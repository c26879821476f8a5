"""Computes from this node's view whether each database has all its replicas, and measures the
node's use of memory, CPU and disk.

The metrics, the console and ``torpor databases`` all count replicas here, so they agree (R62). Only
a member knows that its own replica is incomplete. The metrics query no other node, so they discount
only this node's incomplete replicas.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Container, Mapping
from pathlib import Path
from typing import Any, Literal, get_args

from attrs import Factory, define

from protocol.cluster import maintenance
from protocol.report import advice, views
from protocol.serve import room
from protocol.state.catalog import size_of
from protocol.state.node import NodeState
from protocol.turn import Turn
from protocol.wire.records import Phase, Record
from runtime.common.machine.processes import Resources
from runtime.node.services.local_node import live

Health = Literal["healthy", "degraded", "unavailable"]
"""A database is healthy if it has all its replicas, degraded if it lacks some, and unavailable if
it has no quorum."""


def cut_off(state: NodeState, now: int) -> set[str]:
    """Return the peer ids of the nodes that are unhealthy because a firewall blocks their Raft
    traffic, so that their replicas miss writes (P78)."""
    return {view.peer for view in views.peers(state, now) if view.unhealthy == "raft-ports"}


def replicas(record: Record, peers: Container[str], apart: Container[str]) -> tuple[int, Health]:
    """Return how many of a database's replicas are on the nodes ``peers``, and the health that
    follows from that number. A node in ``apart`` is cut off from Raft traffic, so its replica
    counts only if the database is meant to have just one."""
    usable = [
        member.peer for member in record.joined if record.wanted == 1 or member.peer not in apart
    ]
    count = sum([peer in peers for peer in usable])
    if count >= record.wanted or record.phase == "quarantined":
        return count, "healthy"
    return count, "degraded" if count >= record.quorum else "unavailable"


def forgotten(state: NodeState) -> set[str]:
    """Return the quarantined databases that list this node as a member, but of which it has no
    replica. A quarantined database has lost its name to another and never wakes, so the replica is
    never restored."""
    return {
        incarnation
        for group in state.catalog.groups("quarantined")
        if state.config.peer in group.example.peers
        for incarnation in group.records
        if incarnation not in state.replicas
    }


def failing(state: NodeState) -> set[str]:
    """Return the incarnations whose rqlited failed the last time that this node started it."""
    replicas = (state.replicas[key] for key in state.awake | state.troubled)
    failed = (
        replica for replica in replicas if replica.error and replica.problem == "instance-failed"
    )
    return {replica.incarnation for replica in failed if replica.state != "quarantined"}


def _unhealthy(state: NodeState, now: int, peers: set[str]) -> dict[Health, set[str]]:
    """Return the incarnations that are degraded, and those that are unavailable, if only the
    replicas on ``peers`` count. No other node is queried."""
    lacking = advice.lacking(state)
    others = peers - {state.config.peer}
    apart = cut_off(state, now)
    by_health: dict[Health, set[str]] = {"degraded": set(), "unavailable": set()}
    for group in state.catalog.groups():
        lacking_here = group.records.keys() & lacking
        if (health := replicas(group.example, peers, apart)[1]) != "healthy":
            by_health[health] |= group.records.keys() - lacking_here
        if lacking_here and (health := replicas(group.example, others, apart)[1]) != "healthy":
            by_health[health] |= lacking_here
    return by_health


def unfinished(state: NodeState, now: int) -> set[str]:
    """Return the incarnations that still need a repair or a move: they lack a replica, or have one
    on a node that is being decommissioned."""
    turn = Turn(state, now)
    staying = {peer for peer in live(state, now) if not maintenance.is_decommissioning(turn, peer)}
    return set[str]().union(*_unhealthy(state, now, staying).values())


def of_cluster(state: NodeState, now: int) -> dict[str, Any]:
    """Return the metrics that come from the engine's state, by name: the counts of databases,
    replicas, repairs and peers."""
    peers = live(state, now)
    phases = {phase: size_of(state.catalog.groups(phase)) for phase in get_args(Phase)}
    healths = {health: len(keys) for health, keys in _unhealthy(state, now, peers).items()}
    awake = [state.replicas[incarnation] for incarnation in state.awake]
    repaired = {
        replica.incarnation
        for replica in awake
        if replica.membership.change or replica.membership.joining
    }
    return {
        "databases": phases,
        "databases_underreplicated": healths["degraded"] + healths["unavailable"],
        "databases_without_quorum": healths["unavailable"],
        "databases_in_conflict": phases["quarantined"]
        + sum(bool(state.replicas[key].sleep.conflict) for key in state.awake | state.troubled),
        "repairs_in_progress": len(repaired | state.repairs.keys()),
        "replicas_replacing": sum(replica.state == "replacing" for replica in awake),
        "starts_waiting": len(state.queued_starts) + len(room.queue(state)),
        "replicas": len(state.replicas),
        "replicas_awake": state.load(),
        "replicas_paused": views.paused(state),
        "replicas_awake_limit": state.config.max_databases,
        "peers_known": len(state.known),
        "peers_live": len(peers),
    }


@define
class Consumption:
    """Measures the CPU time of the node and its rqlited processes, the memory of those processes,
    and the free disk space."""

    data_dir: Path
    rqliteds: Callable[[], Mapping[str, Resources]]
    """Returns the resources that each running rqlited uses, by incarnation."""
    _seen: dict[str, float] = Factory(dict[str, float])
    """The CPU seconds of each rqlited at the last sample, by incarnation."""
    _cpu: float = 0.0
    """The total CPU seconds of all rqlited processes so far, including those that have ended."""

    def sample(self) -> dict[str, float]:
        """Measure the node's use of memory, CPU and disk for the metrics. The CPU time never falls,
        even when a process ends."""
        running = self.rqliteds()
        disk = shutil.disk_usage(self.data_dir)
        for incarnation, process in running.items():
            before = self._seen.get(incarnation, 0.0)
            # If the CPU time has fallen, this is a new process, and all of its time counts.
            self._cpu += process.cpu - before if process.cpu >= before else process.cpu
        self._seen = {incarnation: process.cpu for incarnation, process in running.items()}
        return {
            "rqlited_resident_memory_bytes": sum(process.rss for process in running.values()),
            "rqlited_cpu_seconds": self._cpu,
            "node_cpu_seconds": time.process_time(),
            "disk_free_bytes": disk.free,
            "disk_size_bytes": disk.total,
        }
