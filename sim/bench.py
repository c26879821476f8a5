"""Measures the simulator's speed on one core, with codec, digest and all checks enabled.

An event is one scheduled call, such as a message's arrival or a timer, including the engine step
that it causes. Time is CPU time, from generating a seed to its verdict. There are two workloads.
*clusters* plays generated scenarios with faults, which is what the fuzzer runs most. *alone* has
independent nodes whose databases keep sleeping and waking.
"""

from __future__ import annotations

import gc
import hashlib
import time
from typing import Any, Final

from attrs import frozen

from protocol.limits import MILLISECOND, SECOND
from sim.checks.invariants import Checks
from sim.generators import cluster
from sim.scenario.play import play, settings
from sim.scenario.scenario import Machines, Traffic
from sim.scenario.workload import Workload
from sim.world.world import World

NODES: Final = 5
SEEDS: Final = 40
"""How many generated scenarios one round of the *clusters* workload plays."""
MACHINES: Final = 8
DATABASES: Final = 40
"""The number of databases on each machine in the *alone* workload."""
LASTS: Final = 120 * SECOND
ROUNDS: Final = 5
ACCEPTED: Final = 100_000
"""The speed that the simulator should reach in the *clusters* workload, in events per second on one
idle core."""


@frozen
class Measured:
    """The result of one round of one workload. ``seconds`` is the CPU time that the round took, and
    ``simulated`` is the simulated time that it covered. Both are in seconds."""

    seeds: int
    events: int
    simulated: float
    seconds: float
    digest: str

    @property
    def events_per_s(self) -> int:
        return round(self.events / self.seconds)

    @property
    def seeds_per_s(self) -> float:
        return round(self.seeds / self.seconds, 1)

    @property
    def simulated_per_real(self) -> float:
        return round(self.simulated / self.seconds, 1)


def clusters(seed: int) -> Measured:
    """Measure one round of the *clusters* workload, which plays the generated scenarios of
    ``SEEDS`` consecutive seeds, beginning with ``seed``."""
    gc.collect()
    begun = time.process_time()
    events = now = 0
    digests = hashlib.blake2b(digest_size=16)
    for run_seed in range(seed, seed + SEEDS):
        outcome = play(cluster.scenario(run_seed, NODES))
        events += outcome.events
        now += outcome.now
        digests.update(outcome.digest.encode())
    return Measured(SEEDS, events, now / SECOND, time.process_time() - begun, digests.hexdigest())


def world(seed: int) -> World:
    """Build and start the simulated world of the *alone* workload. Its nodes are independent. Their
    clients query a database for ten seconds, and then pause long enough for it to hibernate."""
    machines = Machines(hibernation_timeout=5 * SECOND)
    built = World(
        seed,
        {f"n{i}": settings(machines, f"n{i}") for i in range(MACHINES)},
        Checks(),
        keep_story=False,
    )
    rng = built.streams["bench"]
    traffic: list[Traffic] = []
    for node in built.machines:
        for number in range(DATABASES):
            at = rng.randrange(1, 20_000) * MILLISECOND
            every = rng.choice((25, 50, 100, 200, 400)) * MILLISECOND
            while at < LASTS:
                until = at + 10 * SECOND
                traffic.append(Traffic(f"bench/d{number}", at, node, until, every, writes=0.3))
                at = until + rng.randrange(7_000, 30_000) * MILLISECOND
    Workload(built, tuple(traffic))
    built.start()
    return built


def alone(seed: int) -> Measured:
    gc.collect()
    begun = time.process_time()
    built = world(seed)
    while built.schedule.now < LASTS:
        built.schedule.run(built.schedule.now + 10 * SECOND)
        built.scan()
    digest = built.trace.digest()
    return Measured(1, built.schedule.events, LASTS / SECOND, time.process_time() - begun, digest)


def best(seed: int) -> dict[str, Measured]:
    """Run each workload ``ROUNDS`` times, and return its fastest round, by the workload's name. The
    workloads alternate, so that a passing load on the host does not slow down all rounds of one."""
    rounds = [
        {workload.__name__: workload(seed) for workload in (clusters, alone)} for _ in range(ROUNDS)
    ]
    for workload in rounds[0]:
        assert len({results[workload].digest for results in rounds}) == 1, (
            "rounds of one seed differ"
        )
    return {
        workload: max(
            (results[workload] for results in rounds), key=lambda result: result.events_per_s
        )
        for workload in rounds[0]
    }


def as_json(results: dict[str, Measured]) -> dict[str, Any]:
    """Return the result in the JSON format that all benchmarks share."""
    clustered = results["clusters"]
    independent = results["alone"]
    return {
        "bench": "sim",
        "figures": {
            "clusters": {
                "value": clustered.events_per_s,
                "unit": "events/s",
                "accepted": f"≥ {ACCEPTED}",
                "accepted_of": "value",
                "held": clustered.events_per_s >= ACCEPTED,
                "seeds_per_s": clustered.seeds_per_s,
                "events": clustered.events,
                "seeds": clustered.seeds,
                "simulated_per_real": clustered.simulated_per_real,
                "digest": clustered.digest,
            },
            "alone": {
                "value": independent.events_per_s,
                "unit": "events/s",
                "events": independent.events,
                "digest": independent.digest,
            },
        },
    }


def lines(results: dict[str, Measured]) -> list[str]:
    clustered = results["clusters"]
    independent = results["alone"]
    return [
        (
            f"{clustered.events_per_s:,} events/s on one core (accepted: ≥ {ACCEPTED:,}), with "
            "codec, digest, invariants and clients' history on"
        ),
        (
            f"{clustered.seeds_per_s} seeds/s: {NODES} nodes, heartbeats every 10 s, at least "
            f"{cluster.MIN_FAULTS} faults in 60 s, then a healed world"
        ),
        (
            f"{clustered.events:,} events in {clustered.seeds} seeds, "
            f"{clustered.simulated_per_real:,.0f} times faster than real time; digest "
            f"{clustered.digest}"
        ),
        (
            f"{independent.events_per_s:,} events/s with {MACHINES} independent nodes, "
            f"{DATABASES} databases each; digest {independent.digest}"
        ),
    ]
