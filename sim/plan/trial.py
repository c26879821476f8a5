"""Runs one load on the real engine, on machines with a limited number of cores.

Clients visit one hibernating database after another, at the rate that keeps the requested number
awake. A visit begins with a write, which waits for the wake. All other queries go to the databases
being visited, through any running node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import cycle
from typing import Final

from attrs import Factory, define, frozen

from protocol.ids import DatabaseName
from protocol.limits import SECOND
from sim import timings
from sim.checks.invariants import Checks
from sim.scenario import preload
from sim.scenario.play import settings
from sim.scenario.scenario import Machines
from sim.world.query import Query, QueryClient
from sim.world.world import World

FORMING: Final = 25 * SECOND
"""The time at which the load begins, in µs. By then the nodes have exchanged two heartbeats, and
formed the cluster."""
WAKES: Final = 100
QUERIES: Final = 40_000
MEASURED_FOR: Final = (10 * SECOND, 600 * SECOND)
"""The shortest and the longest time for a measurement. Within these limits, a load is measured for
as long as ``WAKES`` wakes or ``QUERIES`` queries take, whichever is shorter."""


@frozen
class Load:
    """The load to simulate on the whole cluster, and the machines that serve it. Times are in
    µs."""

    databases: int
    awake: int
    queries: int
    """The number of queries per second, to all databases together."""
    writes: float
    """The share of the queries that write."""
    visit: int
    """How long clients keep using a database after they have woken it."""
    sleep_after: int
    """The hibernation timeout."""
    size: int
    """The size of each database, in bytes."""
    nodes: int
    replicas: int
    cores: int
    workers: int

    @property
    def between_visits(self) -> int:
        """The time between the beginnings of two visits, in µs, that keeps ``awake`` databases
        awake."""
        return (self.visit + self.sleep_after) // self.awake


@define
class Measurement:
    """The results of one period of measurement. A query counts in the period in which it ends.
    Latencies are in µs."""

    cores: float = 0.0
    """The mean number of cores in use on the busiest node."""
    processes: int = 0
    """The highest number of rqlited processes that one node had at one time."""
    running: int = 0
    """The highest number of rqlited processes that one node had at one time, not counting paused
    ones."""
    wakes: list[int] = Factory(list[int])
    """The latency of each successful query that had to wake its database."""
    queries: list[int] = Factory(list[int])
    """The latency of each other successful query."""
    failed: int = 0


@define
class _Stopwatch:
    """A wrapper around a query's client, which also calls ``note`` when the query ends, so that its
    latency is recorded."""

    client: QueryClient
    database: tuple[str, str]
    note: Callable[[Query], None]

    def ended(self, query: Query, rows: list[int], count: int) -> None:
        self.client.ended(query, rows, count)
        self.note(query)


class Trial:
    """A simulated cluster in which as many databases are awake as the load specifies. No setting
    limits the number of awake replicas, so the trial shows how many are needed."""

    def __init__(self, load: Load) -> None:
        machines = Machines(
            names=tuple(f"n{number + 1}" for number in range(load.nodes)),
            count=load.nodes,
            replication_factor=load.replicas,
            workers=load.workers,
            hibernation_timeout=load.sleep_after,
            max_databases=load.databases,
            cores=load.cores,
        )
        by_machine = {name: settings(machines, name) for name in machines.names}
        self._load = load
        self._world = world = World(1, by_machine, Checks(), keep_story=False)
        self._schedule = world.schedule
        self._rng = world.streams["workload"]
        self._running = list(world.machines.values())
        self._next = cycle(self._rng.sample(range(load.databases), load.databases))
        self._visited: list[tuple[int, Query]] = []
        """The databases that clients are using now. Each entry has the database's number, and the
        query that began its visit."""
        self._last = 0
        """The number of the database that was used last. Queries go to it when no visit's first
        query has ended yet."""
        self._measurement = Measurement()
        self._stopped = False
        preload.put(world, self._running, load.databases)
        world.start()
        self._schedule.at(FORMING, self._plan_visit)
        self._schedule.run(FORMING + load.visit + load.sleep_after)
        if load.queries:
            self._query()

    def measure(self, longest: int = MEASURED_FOR[1]) -> Measurement:
        """Run the load for one period of at most ``longest`` µs, and return what was measured in
        it."""
        load = self._load
        schedule = self._schedule
        enough = min(WAKES * load.between_visits, QUERIES * SECOND // max(1, load.queries))
        seconds = max(MEASURED_FOR[0], min(enough, longest)) // SECOND
        measurement = self._measurement = Measurement()
        before = self._cpu_used()
        for _ in range(seconds):
            schedule.run(schedule.now + SECOND)
            for machine in self._running:
                processes = machine.processes.values()
                measurement.processes = max(measurement.processes, len(processes))
                measurement.running = max(
                    measurement.running, sum(not process.unused for process in processes)
                )
        used = [now - then for now, then in zip(self._cpu_used(), before, strict=True)]
        measurement.cores = max(used) / (seconds * SECOND)
        return measurement

    def lose_a_node(self) -> None:
        """Crash the first machine, whose node usually coordinates. The crash happens at the start
        of the next :meth:`measure`, so that the queries that it makes fail count in that period."""
        self._schedule.after(0, self._running.pop(0).crash)

    def finish(self) -> None:
        """Stop the load. Pending queries count towards the last measurement."""
        self._stopped = True
        self._schedule.run(self._schedule.now + timings.QUERY_TIMEOUT)

    def _cpu_used(self) -> list[float]:
        """Return the CPU time that each running machine has used so far, in µs."""
        return [machine.host.cpu.used() for machine in self._running if machine.host.cpu]

    def _plan_visit(self) -> None:
        if not self._stopped:
            between = self._load.between_visits
            self._schedule.after(self._rng.randrange(between), self._visit)
            self._schedule.after(between, self._plan_visit)

    def _visit(self) -> None:
        """Begin to use the next database, with a write that wakes it. Also schedule a few queries,
        so that the database stays awake for the whole visit even if no other query goes to it."""
        if self._stopped:
            return
        load = self._load
        number = next(self._next)
        internal = DatabaseName.internal_of(preload.APP, f"d{number}")
        awake = any(machine.running(internal) for machine in self._running)
        visit = number, self._send(number, writes=True, wakes=not awake)
        for after in range(load.visit, 0, -load.sleep_after // 2):
            self._schedule.after(after, self._use, number)
        self._visited.append(visit)
        self._schedule.after(load.visit, self._visited.remove, visit)

    def _query(self) -> None:
        if self._stopped:
            return
        served = [number for number, first in self._visited if first.over]
        self._use(self._rng.choice(served or [self._last]))
        pause = self._rng.expovariate(self._load.queries) * SECOND
        self._schedule.after(round(pause), self._query)

    def _use(self, number: int) -> None:
        self._last = number
        if not self._stopped:
            self._send(number, writes=self._rng.random() < self._load.writes)

    def _send(self, number: int, *, writes: bool, wakes: bool = False) -> Query:
        client = self._world.client(self._rng.choice(self._running), preload.APP, f"d{number}")
        query = client.send(writes)
        query.client = _Stopwatch(client, client.database, partial(self._note, wakes))
        return query

    def _note(self, wakes: bool, query: Query) -> None:
        measurement = self._measurement
        if query.verdict == "ok":
            (measurement.wakes if wakes else measurement.queries).append(
                self._schedule.now - query.begun
            )
        else:
            measurement.failed += 1
