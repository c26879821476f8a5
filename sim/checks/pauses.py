"""Checks the promises of paused members, and the paused databases of a healed world (P80).

``client_history`` checks that their reads are current, as it does for all reads. But a broken
promise makes a read stale only if an election and a write follow within the lease, so it has a
check of its own. The other checks concern liveness and needless work.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from protocol.limits import MILLISECOND, PAUSE_LEASE, SECOND
from sim import timings
from sim.checks import data_loss, quiescence
from sim.rqlite.raft import Group
from sim.violation import Violation
from sim.world.client import Client
from sim.world.machine import Machine
from sim.world.network import NORMAL, Conditions
from sim.world.site import Site
from sim.world.world import World

Run = Callable[[World, int, Callable[[World], bool] | None], None]
"""Lets time pass until the given time, or until the condition holds."""
SLOW: Final = Conditions(0.0, 0.0, 150 * MILLISECOND)
"""A network in which a response takes long enough for requests to be repeated, and for queries to
suspect their leader, but not as long as the leader's lease."""
RESUMED_WITHIN: Final = 900 * MILLISECOND
"""A write has its resume within this time, which is too short for Raft's own timer."""


def check_promise(member: Site, incarnation: str, how: str) -> None:
    """Check that no paused leader would still confirm reads with this member's confirmation, now
    that the member starts, continues or kills its rqlited. A lost disk takes the promise along."""
    for site in () if member.lost_data else member.sites.values():
        if not isinstance(site, Machine) or site.node is None or not site.node.alive:
            continue
        replica = site.node.engine.state.replicas.get(incarnation)
        if replica is None or replica.process.state != "paused":
            continue
        pause = replica.process.pause
        assert pause is not None
        confirmed_at = pause.confirmed.get(member.peer)
        if confirmed_at and not pause.order and site.clock() <= confirmed_at + PAUSE_LEASE:
            what = f"{member.name} {how} the rqlited of {replica.internal}"
            raise Violation("P80", f"{what}, while {site.name} relies on its promise")


def check(world: World, run: Run, health_interval: int) -> None:
    """Check that no member is stuck in a pause, that reads and slowness resume nothing, and that a
    write does. The repairs come with the heartbeats, so they get the time of three."""
    run(world, world.schedule.now + 3 * health_interval, lambda _: not _stuck(world))
    for what in _stuck(world):
        raise Violation("stuck-pause", what)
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
    for group in _groups(world):
        members = list(group.running.values())
        internal, machine = members[0].start.internal, world.machines[members[0].host.name]
        cluster = world.clusters[machine.settings.config.cluster]
        lost = data_loss.directory(cluster) or data_loss.replicas(world, cluster, internal)
        if not (lost or quiescence.is_paused(group)):
            states = [
                f"{member.host.name} "
                + (f"is stopped at {member.directory.log_end}" if member.stopped else "runs")
                for member in members
            ]
            found.append(f"{internal}: {', '.join(states)}")
    return found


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
    return all(it.attempted == it.answered + len(it.failed) for it in histories)


def _check_reads(world: World, run: Run) -> None:
    # Gateways may still use a stand-in that a query from the time of the faults has chosen, and it
    # needs rqlited.
    run(world, world.schedule.now + timings.QUERY_TIMEOUT, _all_ended)
    run(world, world.schedule.now + timings.STAND_IN_TTL, None)
    clients = _clients(world)
    members = [member for _, group in clients for member in group.running.values()]
    before = [member.directory.log_end for member in members]
    for conditions, kind in ((NORMAL, "reads"), (SLOW, "slow reads")):
        world.network.conditions = conditions
        reads = [
            client.send(writes=False, strong=strong)
            for client, _ in clients
            for strong in (False, True)
        ]
        run(world, world.schedule.now + SECOND, None)
        world.network.conditions = NORMAL
        for member, end in zip(members, before, strict=True):
            if not member.stopped or member.directory.log_end != end:
                raise Violation("needless-resume", f"{kind} have resumed {member.start.internal}")
        if failed := [read for read in reads if read.verdict != "ok"]:
            raise Violation("liveness", f"{kind} of the paused {failed[0].database} get no answer")


def _check_writes(world: World, run: Run) -> None:
    writes = [client.send(writes=True) for client, _ in _clients(world)]
    run(world, world.schedule.now + RESUMED_WITHIN, None)
    if failed := [write for write in writes if write.verdict != "ok"]:
        raise Violation("resume", f"a write to the paused {failed[0].database} still waits")
