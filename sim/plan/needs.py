"""Derives each node's requirements from a load, and the settings that an operator must change.

Latencies, process counts and CPU use come from a simulated trial. Memory and disk are sums of
figures that were measured on real nodes (specs/guide/capacity.md).
"""

from __future__ import annotations

from collections.abc import Iterator
from math import ceil
from typing import Final

from attrs import evolve, frozen

from protocol.config import Config
from protocol.limits import SECOND, SLOT_MEMORY
from protocol.replica.admission import slots_for
from sim.plan.trial import Load, Seen, Trial

MIB: Final = 1 << 20
NODE: Final = 107 * MIB
WORKER: Final = 63 * MIB
"""The memory of a gateway worker includes the process that validates its statements."""
PROGRAM: Final = 21 * MIB
"""The pages of the rqlited binary, which all its processes share."""
RQLITED: Final = 8 * MIB
RECORD: Final = 6 << 10
"""``NODE``, ``WORKER``, ``RQLITED`` and ``RECORD`` are the resident memory, in bytes, of a node, a
gateway worker, an awake replica, and a directory record."""
EMPTY_REPLICA: Final = 160 << 10
"""The disk space of an empty replica, in bytes. A replica's data is added to this twice, because it
is in the database file and in Raft's snapshot."""
DISK_RESERVE: Final = (256 + 64) * MIB
"""The space that a node keeps free on its disk by default, plus that of its flight recorder."""
PORTS: Final = 999
"""How many loopback ports each of the default ranges has."""
MAX_SIZE: Final = 10 << 30
"""The default limit on the size of one database, in bytes."""
BUSY: Final = 0.7
"""A node that uses more than this fraction of its cores has too little left for a peak."""
SLOW: Final = 250
"""A median latency above this many milliseconds means that queries are queueing."""
WAKE_CPU: Final = 0.9
"""The seconds of CPU time that a wake and a hibernation take on three members together, by
the ledger of ``python -m tests.bench lifecycle --rf 3`` on a slow machine."""
NOTABLE: Final = 0.1
"""The plan says how to avoid wakes if they take at least this many cores of the cluster."""
LONGEST_TIMEOUT: Final = 3600 * SECOND
"""The plan suggests no longer timeout than this."""

ALL: Final = "all nodes run"
DEAD: Final = "one has just died"
REPLACED: Final = "it is replaced"


@frozen
class Needs:
    """The requirements of the busiest node. A latency is None if no such query succeeded."""

    memory_bytes: int
    cores: float
    disk_bytes: int
    awake_replicas: int
    running_replicas: int
    """The awake replicas that are not paused. The others take memory and a slot, but no CPU."""
    replicas: int
    wakes: int
    wake_p50_ms: float | None
    wake_p99_ms: float | None
    query_p50_ms: float | None
    query_p99_ms: float | None
    queries: int
    failed: int


def of(load: Load) -> dict[str, Needs]:
    """Simulate a load, and return the requirements for each case. The case ``ALL`` is always there.
    If the load fits, there may be two more: ``DEAD`` is the first minute after one of several nodes
    has died, and ``REPLACED`` is the time after its replicas have moved to the other nodes."""
    trial = Trial(load)
    seen = {ALL: trial.measure()}
    fits = not overloaded(load, _needs(load, seen[ALL]))
    if fits and load.nodes > 1:
        trial.lose_a_node()
        seen[DEAD] = trial.measure(60 * SECOND)
        trial.finish()
    found = {name: _needs(load, observed) for name, observed in seen.items()}
    if fits and load.nodes > load.replicas > 2:
        fewer = evolve(load, nodes=load.nodes - 1)
        found[REPLACED] = _needs(fewer, Trial(fewer).measure())
    return found


def _needs(load: Load, seen: Seen) -> Needs:
    replicas = ceil(load.databases * load.replicas / load.nodes)
    memory = NODE + load.workers * WORKER + load.databases * RECORD
    memory += PROGRAM + seen.processes * RQLITED
    return Needs(
        memory_bytes=memory,
        cores=round(seen.cores, 2),
        disk_bytes=DISK_RESERVE + replicas * (EMPTY_REPLICA + 2 * load.size),
        awake_replicas=seen.processes,
        running_replicas=seen.running,
        replicas=replicas,
        wakes=len(seen.wakes),
        wake_p50_ms=_percentile(seen.wakes, 50),
        wake_p99_ms=_percentile(seen.wakes, 99),
        query_p50_ms=_percentile(seen.queries, 50),
        query_p99_ms=_percentile(seen.queries, 99),
        queries=len(seen.wakes) + len(seen.queries) + seen.failed,
        failed=seen.failed,
    )


def _percentile(waits: list[int], percent: int) -> float | None:
    return sorted(waits)[ceil(len(waits) * percent / 100) - 1] / 1000 if waits else None


def overloaded(load: Load, needs: Needs) -> bool:
    queued = (needs.query_p50_ms or 0) > SLOW
    return queued or needs.failed > needs.queries / 100 or needs.cores > BUSY * load.cores


def advice(load: Load, found: dict[str, Needs]) -> Iterator[str]:
    """Yield sentences of advice for the operator, beginning with whether the load fits."""
    if overloaded(load, found[ALL]):
        if found[ALL].cores > BUSY * load.cores:
            yield "This does not fit: the cores are too busy. Try more --cores or --nodes."
        else:
            yield "This does not fit: one process cannot keep up, although cores are free."
            yield "Try more --workers or --nodes, or a longer --sleep-after for fewer wakes."
        yield "Under overload the figures show what the nodes managed, not what they would need."
        yield from _fewer_wakes(load, found)
        return
    if (REPLACED in found and overloaded(load, found[REPLACED])) or (
        DEAD in found and found[DEAD].cores > BUSY * load.cores
    ):
        yield "This fits only while all nodes run. Try more --cores or --nodes."
    else:
        yield "This fits."
    if load.replicas < 3:
        still = f"{found[ALL].replicas:,} of {load.databases:,} databases"
        yield f"If a node dies, {still} are unavailable. With 3 replicas none would be."
    elif load.nodes == load.replicas:
        yield "If a node dies, all databases stay available, but no other node can take its place."
    else:
        yield "If a node dies, all databases stay available, and the other nodes take its place."
    awake = max(needs.awake_replicas for needs in found.values())
    replicas = max(needs.replicas for needs in found.values())
    # A node that has a slot for each of its replicas keeps none free.
    slots = min(slots_for(awake), replicas)
    if slots > Config("").max_databases:
        yield f"Set database.max_databases to at least {slots}."
    if load.size >= MAX_SIZE:
        yield f"Set database.max_size to more than {ceil(load.size / (1 << 30))}GiB."
    if slots > PORTS:
        yield f"Widen both port ranges of the section database to more than {slots} ports."
    yield from _fewer_wakes(load, found)


def _fewer_wakes(load: Load, found: dict[str, Needs]) -> Iterator[str]:
    """Say which settings would end the wakes, if that would pay. The clients visit all databases in
    turn, so a longer timeout saves nothing until it covers the whole time between two visits."""
    cores = WAKE_CPU * load.replicas / 3 * SECOND / load.between_visits
    unused = load.databases * load.between_visits - load.visit
    if cores < NOTABLE or not load.sleep_after < unused < LONGEST_TIMEOUT:
        return
    minutes = unused // (60 * SECOND) + 1
    replicas = max(needs.replicas for needs in found.values())
    awake = max(needs.awake_replicas for needs in found.values())
    yield f"Wakes take about {cores:.2f} cores of the whole cluster. To avoid them:"
    yield f"  set database.hibernation_timeout to {minutes}m,"
    yield f"  give each node {replicas:,} slots or more (database.max_databases),"
    yield f"  and add {max(0, replicas - awake) * SLOT_MEMORY // MIB:,} MiB of memory to each."
