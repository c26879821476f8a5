"""Generated clusters with more databases than Raft ports, under faults (F360, F84)."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from attrs import evolve

from protocol import limits
from protocol.limits import SECOND
from sim.generators import basic, cluster, members
from sim.rqlite.host import Host
from sim.scenario.play import play
from sim.scenario.scenario import NOBODY, Expect, Fault, Machines, Scenario, Traffic

DATABASES = tuple(f"app/d{i}" for i in range(5))


def cramped(seed: int) -> Scenario:
    scenario, rng = basic.together(seed), Random(seed)
    workload = tuple(
        evolve(traffic, database=rng.choice(DATABASES))
        for traffic in (*scenario.workload, *scenario.workload)
    )
    machines = evolve(
        scenario.machines,
        replication_factor=3,
        narrow=tuple(name for name in scenario.machines.names if rng.random() < 0.6),
        hibernation_timeout=SECOND,
    )
    return evolve(scenario, workload=workload, machines=machines).all_optional()


@pytest.mark.long
@pytest.mark.parametrize("seed", [525, 528, 545, 546, 549])
def test_F360_F84_few_ports_and_faults_end_with_all_databases_asleep(seed: int) -> None:
    outcome = play(cramped(seed))
    assert outcome.held, outcome.failure


@pytest.mark.parametrize(
    "generator", [cluster.scenario, members.scenario], ids=["cluster", "members"]
)
def test_F360_ordinary_seeds_share_ports(
    generator: Callable[[int], Scenario], monkeypatch: pytest.MonkeyPatch
) -> None:
    relayed, relay = list[int](), Host.relay

    def counted(host: Host, port: int, pid: int) -> bool:
        relayed.append(port)
        return relay(host, port, pid)

    monkeypatch.setattr(Host, "relay", counted)
    scenario = next(one for one in map(generator, range(1, 50)) if one.machines.narrow)
    outcome = play(scenario.all_optional())
    assert outcome.held, outcome.failure
    assert relayed


NODES = ("n1", "n2", "n3")
FAULTS = (
    *(("kill", target) for target in ("rqlited", "worker", "node")),
    *(("pause", target) for target in ("rqlited", "node")),
    ("crash", "machine"),
    ("partition", "both"),
    ("steal", "http"),
)


def visits(rng: Random, names: list[str], at: int, writes: float) -> list[Traffic]:
    """One query for each database, in random order, up to four at the same moment."""
    left, found = rng.sample(names, len(names)), list[Traffic]()
    while left:
        together = [left.pop() for _ in range(min(len(left), rng.randint(1, 4)))]
        found += [
            Traffic(name, at, rng.choice(NODES), writes=writes, strong=True) for name in together
        ]
        at += limits.LEAST_AWAKE + SECOND  # by then these may be evicted
    return found


@pytest.mark.long
def test_F360_twenty_raft_ports_and_five_places_serve_any_number_of_databases() -> None:
    """Each database is created with a write, woken for another under faults, and woken for a read
    after them. The simulator checks that the read has every acknowledged write."""
    count = 60
    rng, names = Random(count), [f"app/d{number}" for number in range(count)]
    creations = visits(rng, names, 2 * SECOND, writes=1.0)
    wakes = visits(rng, names, creations[-1].at + 10 * SECOND, writes=1.0)
    reads = visits(rng, names, wakes[-1].at + 60 * SECOND, writes=0.0)
    faults = [
        Fault(*rng.choice(FAULTS), at + rng.randrange(SECOND), rng.choice(NODES))
        for at in range(wakes[0].at, wakes[-1].at, 5 * SECOND)
    ]
    machines = Machines(
        NODES,
        count=len(NODES),
        replication_factor=3,
        health_interval=2 * SECOND,
        hibernation_timeout=10 * SECOND,
        max_databases=5,
        raft_ports=(7001, 7020),
    )
    outcome = play(
        Scenario(
            f"{count} databases on twenty Raft ports",
            lasts=reads[-1].at + 10 * SECOND,
            machines=machines,
            workload=(*creations, *wakes, *reads),
            faults=tuple(evolve(fault, optional=True) for fault in faults),
            # Some wakes under faults fail.
            expect=(Expect("answered", times=2 * count + count * 3 // 4),),
            final_clients=(NOBODY,),
        )
    )
    assert outcome.held, outcome.failure
    failures = [line for line in outcome.story if line.kind == "client" and "got:" in line.event]
    assert [line for line in failures if not wakes[0].at <= line.at < reads[0].at] == []
