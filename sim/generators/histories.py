"""Scenarios with a bucket, in which databases are forked, uploaded and evicted.

Faults and clients arrive at the steps of these operations. Forks are used like their source, and
are forked again.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators import creations
from sim.generators.basic import MS
from sim.generators.durability import DATABASE
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

FORMED: Final = 5 * SECOND
ENDS: Final = 50 * SECOND
STEPS: Final = (
    "Snapshot",
    "Archive",
    "Upload",
    "Uploaded",
    "Fetch",
    "Fetched",
    "BeginGeneration",
    "eviction begun",
    "fenced",
    "reconfigured",
    "Evict",
)
"""The events of archiving, uploading, fetching and evicting at which a fault or a client may
begin."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/histories/{seed}")
    count = rng.choice((2, 3, 3, 4, 5))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    machines = Machines(
        names=names,
        count=count,
        replication_factor=3 if count >= 3 else 1,
        health_interval=2 * SECOND,
        hibernation_timeout=rng.choice((1, 3)) * SECOND,
        stop_timeout=SECOND,
        replace_after=rng.choice((0, 0, 4)) * SECOND,
        bucket=rng.random() < 0.85,
        evict_after=rng.choice((0, 1, 3, 8)) * SECOND,
    )
    databases = [DATABASE]
    faults = list[Fault]()
    for number in range(rng.choice((0, 1, 3))):
        source = rng.choice(databases)
        node = rng.choice(names)
        age = rng.choice((0, 0, 300, 9000))
        into = f"{DATABASE}{number}"
        databases.append(into)
        faults.append(Fault("fork", "database", _when(rng), node, source, age * MS, into=into))
    for _ in range(rng.choice((0, 2, 8))):
        faults.append(evolve(creations.fault(rng, names), at=_when(rng)))
    for _ in range(rng.choice((0, 6, 20))):
        faults.append(evolve(creations.lost_message(rng, names), at=_when(rng)))
    faults += [_bucket(rng) for _ in range(rng.choice((0, 1, 4)))]
    if count >= 3 and rng.random() < 0.25:
        faults.append(Fault("wipe", "disk", _when(rng), rng.choice(names)))
    clients = [Traffic(DATABASE, FORMED, names[0], FORMED + 2 * SECOND, 300 * MS, writes=0.8)]
    clients += [_client(rng, rng.choice(databases), names) for _ in range(rng.choice((2, 5, 12)))]
    return Scenario(
        "databases are forked, uploaded and evicted",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=tuple(clients),
        faults=tuple(faults),
    )


def _time(rng: Random) -> int:
    return rng.randrange(FORMED // MS, ENDS // MS) * MS


def _when(rng: Random) -> int | Moment:
    step = Moment(rng.choice(STEPS), rng.choice((1, 1, 2, 3)), rng.choice((0, 0, 2, 15, 100)) * MS)
    fixed_time = _time(rng)
    return rng.choice((step, step, fixed_time))


def _bucket(rng: Random) -> Fault:
    kind = rng.choice(("down", "slow", "unanswered"))
    lasts = rng.choice((300, 4000, 20_000)) * MS
    return Fault("bucket", kind, _when(rng), lasts=lasts, times=rng.choice((1, 3)))


def _client(rng: Random, database: str, names: tuple[str, ...]) -> Traffic:
    """Draw a client of the original database or of one of its forks. A fork's clients tend to begin
    late, because a query that precedes the fork creates an empty database under the fork's name."""
    at = _when(rng) if database == DATABASE else max(_time(rng), _time(rng))
    if rng.random() < 0.25:
        return Traffic(database, at, rng.choice(names), writes=0.0, cold=True)
    return Traffic(database, at, rng.choice(names), queries=3, writes=0.6, strong=True)
