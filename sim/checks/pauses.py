"""Checks read leases (P80), and the leaders and followers after all faults have ended (P81).

``client_history`` checks that reads are current. But a follower that breaks its promise not to vote
during a lease makes a read stale only if an election and a write follow within the lease, so leases
have a check of their own. The other checks concern liveness, which Raft does not provide here
because its timers are off, and needless work. That a leader without a majority releases its
requests is checked where it holds them, in :mod:`sim.rqlite.raft`.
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
"""A function that runs the simulated world until the given time in µs, or until the condition holds
if there is one."""
SLOW: Final = Conditions(0.0, 0.0, 150 * MILLISECOND)
"""Network conditions in which a message takes up to 150 ms. That is slow enough for requests to be
repeated, and for queries to suspect their leader, but shorter than a read waits for its lease."""


def watch(world: World) -> None:
    world.groups.on_elected = partial(_check_leases, world)


def _check_leases(world: World, leader: Member) -> None:
    """Check that when ``leader`` is elected, no gateway worker on another machine still has a read
    lease for its database. This is skipped if a disk was lost or a peer id is used twice, because
    the promises behind a lease may then be lost."""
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
    and that a write needs no election. The time allowed grows with ``health_interval`` (µs),
    because some repairs are triggered by the nodes' heartbeats."""
    within = (HEALTH_MISSES + 1) * health_interval + 2 * BACKOFF
    run(world, world.schedule.now + within, lambda _: not _problems(world))
    for what in _problems(world):
        raise Violation("P81", what)
    if _clients(world) and quiescence.quiet(world):
        _check_reads(world, run)
        _check_writes(world, run)


def _paused_groups(world: World) -> list[Group]:
    """Return the Raft groups in which a node has paused its rqlited with SIGSTOP."""
    return [
        group
        for group in world.groups.all
        if any(member.stopped for member in group.running.values())
    ]


def _problems(world: World) -> list[str]:
    problems: list[str] = []
    for group in world.groups.all:
        members = [member for member in group.running.values() if not member.stop_reason]
        if not group.replicated or not members or not group.quorum(members[0]):
            continue
        internal = members[0].start.internal
        machine = world.machines[members[0].host.name]
        cluster = world.clusters[machine.settings.config.cluster]
        if data_loss.directory(cluster) or data_loss.replicas(world, cluster, internal):
            continue
        if problem := _problem_of(group, members):
            problems.append(f"{internal} {problem}")
    return problems


def _problem_of(group: Group, members: list[Member]) -> str:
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
    """Return each client of a paused database, with that database's Raft group. Clients whose node
    hibernates idle databases are left out, because a hibernation could resume the group at any
    time."""
    return [
        (client, group)
        for client in world.clients.values()
        if not client.machine.settings.config.hibernation_timeout
        for group in _paused_groups(world)
        for member in list(group.running.values())[:1]
        if member.start.internal == client.internal
    ]


def _all_ended(world: World) -> bool:
    histories = world.histories.values()
    return all(len(it.begun) == it.answered + len(it.failed) for it in histories)


def _check_reads(world: World, run: Run) -> None:
    # Wait until the gateways have forgotten any follower that stood in for the leader during the
    # faults, because reads on such a follower go through the Raft log.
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
        # A new leader's first read always goes through the log, so it is exempt.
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
