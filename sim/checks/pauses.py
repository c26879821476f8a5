"""Checks leases (P80), and the leaders and followers of a healed world (P81).

``client_history`` checks that reads are current. But a broken promise makes a read stale only if an
election and a write follow within the lease, so leases have a check of their own. The other checks
concern liveness, which Raft's timers no longer provide, and needless work. That a leader without a
majority releases its requests is checked where it holds them, in :mod:`sim.rqlite.raft`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from protocol.limits import HEALTH_MISSES, MILLISECOND, SECOND
from sim import timings
from sim.checks import data_loss, quiescence
from sim.rqlite.member import Member
from sim.rqlite.raft import BACKOFF, Group
from sim.violation import Violation
from sim.world.client import Client
from sim.world.network import NORMAL, Conditions
from sim.world.world import World

Run = Callable[[World, int, Callable[[World], bool] | None], None]
"""Lets time pass until the given time, or until the condition holds."""
SLOW: Final = Conditions(0.0, 0.0, 150 * MILLISECOND)
"""A network in which a response takes long enough for requests to be repeated, and for queries to
suspect their leader, but not as long as a read waits for its lease."""


def watch(world: World) -> None:
    world.groups.on_elected = partial(_check_leases, world)


def _check_leases(world: World, leader: Member) -> None:
    """Check that no worker of another node has a lease for a database that has just elected a
    leader. A lost disk takes its promises along."""
    machines = world.machines.values()
    if world.twins or any(machine.lost_data for machine in machines):
        return
    for machine in machines:
        for worker in machine.workers.values() if machine.host is not leader.host else ():
            if worker.leases.holds(leader.start.incarnation):
                what = f"{leader.host.name} is elected to lead {leader.start.internal}"
                raise Violation("P80", f"{what}, while {machine.name} has a lease for it")


def check(world: World, run: Run, health_interval: int) -> None:
    """Check that each group that runs gets a leader, that all its members follow that leader and
    have its log, and that it is paused, all without a query. Then check that reads resume nothing,
    and that a write needs no election. Some repairs come with the heartbeats."""
    within = (HEALTH_MISSES + 1) * health_interval + 2 * BACKOFF
    run(world, world.schedule.now + within, lambda _: not _stuck(world))
    for what in _stuck(world):
        raise Violation("P81", what)
    if _clients(world) and quiescence.quiet(world):
        _check_reads(world, run)
        _check_writes(world, run)


def _groups(world: World) -> list[Group]:
    """Return the Raft groups that have a stopped member."""
    return [
        group
        for group in world.groups.all
        if any(member.stopped for member in group.running.values())
    ]


def _stuck(world: World) -> list[str]:
    found: list[str] = []
    for group in world.groups.all:
        members = [member for member in group.running.values() if not member.stop_reason]
        if not group.replicated or not members or not group.quorum(members[0]):
            continue
        internal = members[0].start.internal
        machine = world.machines[members[0].host.name]
        cluster = world.clusters[machine.settings.config.cluster]
        if data_loss.directory(cluster) or data_loss.replicas(world, cluster, internal):
            continue
        if fault := _fault_of(group, members):
            found.append(f"{internal} {fault}")
    return found


def _fault_of(group: Group, members: list[Member]) -> str:
    if (leader := group.leader) is None:
        return "has a connected majority, and no leader"
    for member in members:
        if group.leader_of(member) is None:
            continue
        if member.known_leader != leader.start.node_id:
            return f"is led by {leader.host.name}, and {member.host.name} does not know"
        if len(member.directory.values) < len(leader.directory.values):
            return f"is led by {leader.host.name}, and {member.host.name} stays behind"
    return "" if leader.stopped else f"is not used, and its leader {leader.host.name} runs on"


def _clients(world: World) -> list[tuple[Client, Group]]:
    """Return the clients of the paused databases that never hibernate, since a sleep would resume
    them at any time."""
    return [
        (client, group)
        for client in world.clients.values()
        if not client.machine.settings.config.hibernation_timeout
        for group in _groups(world)
        for member in list(group.running.values())[:1]
        if member.start.internal == client.internal
    ]


def _all_ended(world: World) -> bool:
    histories = world.histories.values()
    return all(len(it.begun) == it.answered + len(it.failed) for it in histories)


def _check_reads(world: World, run: Run) -> None:
    # Gateways may still use a stand-in that a query from the time of the faults has chosen, and it
    # needs rqlited.
    run(world, world.schedule.now + timings.QUERY_TIMEOUT, _all_ended)
    run(world, world.schedule.now + timings.STAND_IN_TTL, None)
    clients = _clients(world)
    groups = [group for _, group in clients]
    for conditions, kind in ((NORMAL, "first reads"), (NORMAL, "reads"), (SLOW, "slow reads")):
        before = [group.index for group in groups]
        world.network.conditions = conditions
        reads = [client.send(writes=False) for client, _ in clients]
        run(world, world.schedule.now + SECOND, None)
        world.network.conditions = NORMAL
        if failed := [read for read in reads if read.verdict != "ok"]:
            raise Violation("liveness", f"{kind} of the paused {failed[0].database} get no answer")
        # A leader's first read passes a barrier.
        if kind != "first reads" and before != [group.index for group in groups]:
            raise Violation("needless-resume", f"{kind} have gone through Raft's log")


def _check_writes(world: World, run: Run) -> None:
    clients = _clients(world)
    terms = [group.term for _, group in clients]
    writes = [client.send(writes=True) for client, _ in clients]
    run(world, world.schedule.now + SECOND, None)
    if failed := [write for write in writes if write.verdict != "ok"]:
        raise Violation("resume", f"a write to the paused {failed[0].database} still waits")
    if terms != [group.term for _, group in clients]:
        raise Violation("resume", "a write to a paused database has caused an election")
