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
from sim.plan.trial import Load, Measurement, Trial

MIB: Final = 1 << 20
NODE_MEMORY: Final = 107 * MIB
"""The resident memory of a node's own process, in bytes."""
WORKER_MEMORY: Final = 63 * MIB
"""The resident memory of a gateway worker, in bytes, including the process that validates its
statements."""
BINARY_MEMORY: Final = 21 * MIB
"""The memory for the rqlited binary, in bytes. It counts once, because all rqlited processes share
it."""
RQLITED_MEMORY: Final = 8 * MIB
"""The resident memory of one awake replica's rqlited, in bytes, without the shared binary."""
RECORD_MEMORY: Final = 6 << 10
"""The memory that every node needs for each database of the cluster, for its record in the
directory, in bytes."""
EMPTY_REPLICA: Final = 160 << 10
"""The disk space of an empty replica, in bytes. A replica needs this plus twice the size of its
data, which is both in the database file and in Raft's snapshot."""
DISK_RESERVE: Final = (256 + 64) * MIB
"""The disk space that a node needs regardless of its replicas, in bytes: the reserve that it keeps
free by default, and the files of its flight recorder."""
PORTS: Final = 999
"""The number of loopback ports in each of the default ranges for rqlited (HTTP and Raft). An awake
replica needs one port of each range."""
MAX_SIZE: Final = 10 << 30
"""The default limit on the size of one database, in bytes."""
MAX_CPU_SHARE: Final = 0.7
"""A node counts as overloaded if it uses more than this fraction of its cores, because too little
is left for a peak."""
MAX_MEDIAN_MS: Final = 250
"""A node counts as overloaded if the median latency is above this many milliseconds, because
queries are then queueing."""
WAKE_CPU: Final = 0.9
"""The CPU time, in seconds, that one wake and one hibernation take on three members together. It
was measured with ``python -m tests.bench lifecycle --rf 3`` on a slow machine."""
NOTABLE_WAKE_CORES: Final = 0.1
"""The plan gives advice on avoiding wakes only if they use at least this many cores in the whole
cluster."""
LONGEST_TIMEOUT: Final = 3600 * SECOND
"""The longest ``database.hibernation_timeout`` that the plan suggests, in µs."""

ALL: Final = "all nodes run"
"""The heading of the case in which all nodes are up."""
DEAD: Final = "one has just died"
"""The heading of the case in which one node has just died."""
REPLACED: Final = "it is replaced"
"""The heading of the case in which a dead node's replicas have moved to the other nodes."""


@frozen
class Needs:
    """The resources that the busiest node needs in one case, and the latencies and failures that
    clients saw. A latency is None if no query of that kind succeeded."""

    memory_bytes: int
    cores: float
    disk_bytes: int
    awake_replicas: int
    running_replicas: int
    """The number of awake replicas that are not paused. Paused ones need memory and a slot of
    ``database.max_databases``, but no CPU time."""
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
    measurements = {ALL: trial.measure()}
    fits = not overloaded(load, _needs(load, measurements[ALL]))
    if fits and load.nodes > 1:
        trial.lose_a_node()
        measurements[DEAD] = trial.measure(60 * SECOND)
        trial.finish()
    needs_by_case = {name: _needs(load, observed) for name, observed in measurements.items()}
    if fits and load.nodes > load.replicas > 2:
        fewer = evolve(load, nodes=load.nodes - 1)
        needs_by_case[REPLACED] = _needs(fewer, Trial(fewer).measure())
    return needs_by_case


def _needs(load: Load, measurement: Measurement) -> Needs:
    replicas = ceil(load.databases * load.replicas / load.nodes)
    memory = NODE_MEMORY + load.workers * WORKER_MEMORY + load.databases * RECORD_MEMORY
    memory += BINARY_MEMORY + measurement.processes * RQLITED_MEMORY
    return Needs(
        memory_bytes=memory,
        cores=round(measurement.cores, 2),
        disk_bytes=DISK_RESERVE + replicas * (EMPTY_REPLICA + 2 * load.size),
        awake_replicas=measurement.processes,
        running_replicas=measurement.running,
        replicas=replicas,
        wakes=len(measurement.wakes),
        wake_p50_ms=_percentile(measurement.wakes, 50),
        wake_p99_ms=_percentile(measurement.wakes, 99),
        query_p50_ms=_percentile(measurement.queries, 50),
        query_p99_ms=_percentile(measurement.queries, 99),
        queries=len(measurement.wakes) + len(measurement.queries) + measurement.failed,
        failed=measurement.failed,
    )


def _percentile(waits: list[int], percent: int) -> float | None:
    return sorted(waits)[ceil(len(waits) * percent / 100) - 1] / 1000 if waits else None


def overloaded(load: Load, needs: Needs) -> bool:
    queued = (needs.query_p50_ms or 0) > MAX_MEDIAN_MS
    return queued or needs.failed > needs.queries / 100 or needs.cores > MAX_CPU_SHARE * load.cores


def advice(load: Load, needs_by_case: dict[str, Needs]) -> Iterator[str]:
    """Yield sentences of advice for the operator, beginning with whether the load fits."""
    if overloaded(load, needs_by_case[ALL]):
        if needs_by_case[ALL].cores > MAX_CPU_SHARE * load.cores:
            yield "This does not fit: the cores are too busy. Try more --cores or --nodes."
        else:
            yield "This does not fit: one process cannot keep up, although cores are free."
            yield "Try more --workers or --nodes, or a longer --sleep-after for fewer wakes."
        yield "Under overload the figures show what the nodes managed, not what they would need."
        yield from _fewer_wakes(load, needs_by_case)
        return
    if (REPLACED in needs_by_case and overloaded(load, needs_by_case[REPLACED])) or (
        DEAD in needs_by_case and needs_by_case[DEAD].cores > MAX_CPU_SHARE * load.cores
    ):
        yield "This fits only while all nodes run. Try more --cores or --nodes."
    else:
        yield "This fits."
    if load.replicas < 3:
        lost = f"{needs_by_case[ALL].replicas:,} of {load.databases:,} databases"
        yield f"If a node dies, {lost} are unavailable. With 3 replicas none would be."
    elif load.nodes == load.replicas:
        yield "If a node dies, all databases stay available, but no other node can take its place."
    else:
        yield "If a node dies, all databases stay available, and the other nodes take its place."
    awake = max(needs.awake_replicas for needs in needs_by_case.values())
    replicas = max(needs.replicas for needs in needs_by_case.values())
    # A node that has a slot for each of its replicas keeps none free.
    slots = min(slots_for(awake), replicas)
    if slots > Config("").max_databases:
        yield f"Set database.max_databases to at least {slots}."
    if load.size >= MAX_SIZE:
        yield f"Set database.max_size to more than {ceil(load.size / (1 << 30))}GiB."
    if slots > PORTS:
        yield f"Widen both port ranges of the section database to more than {slots} ports."
    yield from _fewer_wakes(load, needs_by_case)


def _fewer_wakes(load: Load, needs_by_case: dict[str, Needs]) -> Iterator[str]:
    """Yield advice on the settings that would keep all databases awake, if wakes use enough CPU
    time to matter. Clients visit all databases in turn, so the hibernation timeout must exceed the
    whole time between two visits."""
    cores = WAKE_CPU * load.replicas / 3 * SECOND / load.between_visits
    idle_time = load.databases * load.between_visits - load.visit
    if cores < NOTABLE_WAKE_CORES or not load.sleep_after < idle_time < LONGEST_TIMEOUT:
        return
    minutes = idle_time // (60 * SECOND) + 1
    replicas = max(needs.replicas for needs in needs_by_case.values())
    awake = max(needs.awake_replicas for needs in needs_by_case.values())
    yield f"Wakes take about {cores:.2f} cores of the whole cluster. To avoid them:"
    yield f"  set database.hibernation_timeout to {minutes}m,"
    yield f"  give each node {replicas:,} slots or more (database.max_databases),"
    yield f"  and add {max(0, replicas - awake) * SLOT_MEMORY // MIB:,} MiB of memory to each."
