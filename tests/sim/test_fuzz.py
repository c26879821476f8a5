"""The generators, the saving of failing seeds, coverage and shrinking."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest
from attrs import evolve

from protocol.limits import SECOND
from sim.generators import basic, cluster
from sim.scenario import loader, writer
from sim.scenario.play import play
from sim.scenario.scenario import Expect, Fault, Machines, Moment, OwnSettings, Scenario, Traffic
from sim.search import coverage, fuzz, shrink
from sim.world import moments
from tests.sim.command import ROOT, command

SEEDS = range(1, 301)


def test_cluster_profile_covers_realistic_sizes_timeouts_and_faults() -> None:
    sizes, replicas = Counter[int](), set[int]()
    for seed in SEEDS:
        scenario = cluster.scenario(seed)
        machines = scenario.machines
        sizes[machines.count] += 1
        replicas.add(machines.replication_factor)
        assert machines.health_interval == 10 * SECOND
        assert scenario.lasts - cluster.FORMED == 60 * SECOND
        assert (
            len([fault for fault in scenario.faults if fault.verb not in ("backup", "start")]) >= 5
        )
        assert {traffic.node for traffic in scenario.workload} == set(machines.names)
    assert min(sizes) == 3
    assert max(sizes) == 9
    assert sizes.most_common(1)[0][0] == 5
    assert replicas >= {1, 2, 3, 5}


def test_each_seed_enables_its_own_few_kinds_of_faults() -> None:
    verbs = [frozenset(fault.verb for fault in cluster.scenario(seed).faults) for seed in SEEDS]
    assert len(set(verbs)) > 100
    assert all(len(found) < len(cluster.KINDS) for found in verbs)


def test_no_seed_loses_the_disks_of_a_majority_or_more_than_one_store_by_rollback() -> None:
    for seed in SEEDS:
        scenario = cluster.scenario(seed, kinds=("disk lost", "store rolled back"))
        wiped, back = (
            {fault.node for fault in scenario.faults if fault.verb == verb}
            for verb in ("wipe", "rollback")
        )
        assert len(wiped) <= (scenario.machines.replication_factor - 1) // 2
        assert len(back) <= (0 if wiped else 1)


def test_every_fault_kind_is_enabled_by_some_seed_and_can_be_chosen_by_name() -> None:
    stories = [cluster.scenario(seed).story for seed in SEEDS]
    kinds = {kind for story in stories for kind in cluster.KINDS if kind in story}
    assert kinds == set(cluster.KINDS)
    assert cluster.scenario(1, kinds=("held",)).story == "Enabled: held."


@pytest.mark.parametrize("nodes", [2, 3, 6, 9])
def test_number_of_nodes_may_be_chosen(nodes: int) -> None:
    for seed in range(1, 30):
        assert cluster.scenario(seed, nodes).machines.names == tuple(
            f"n{i}" for i in range(1, nodes + 1)
        )
        assert basic.together(seed, nodes).machines.count == nodes
        assert fuzz.scenario(seed, "creations", nodes).machines.count == nodes


@pytest.mark.parametrize("profile", fuzz.PROFILES)
def test_generated_scenario_round_trips_through_yaml(profile: str) -> None:
    for seed in SEEDS[:4]:
        scenario = fuzz.scenario(seed, profile)
        assert loader.loads(writer.dumps(scenario)) == scenario


@pytest.mark.slow
def test_generators_wait_only_for_events_that_the_engine_has() -> None:
    """Generated faults are optional, so one that waits for a renamed decision would fail no
    seed."""
    engine = "".join(path.read_text("utf-8") for path in (ROOT / "protocol").rglob("*.py"))
    scenarios = [fuzz.scenario(seed, "all") for seed in range(1, 40 * len(fuzz.IN_TURN))]
    times = {item.at for scenario in scenarios for item in (*scenario.faults, *scenario.workload)}
    events = {at.event for at in times if isinstance(at, Moment)} - moments.EFFECTS - moments.INPUTS
    assert sorted(event for event in events if f'"{event}"' not in engine) == []


@pytest.mark.slow
def test_saved_seed_replays_with_the_same_digest() -> None:
    scenario = cluster.scenario(3)
    assert play(loader.loads(writer.dumps(scenario))).digest == play(scenario).digest


def impossible(seed: int) -> Scenario:
    """Generate a scenario that fails for every third seed, because it expects the impossible."""
    wrong = Expect("never", "database created")
    expect = (wrong,) if seed % 3 == 0 else ()
    return Scenario(
        f"seed {seed}",
        seed=seed,
        lasts=2 * SECOND,
        workload=(Traffic("a/b", SECOND),),
        faults=(Fault("slow", "disk", 0, factor=2), Fault("kill", "rqlited", 0)),
        expect=expect,
    ).all_optional()


def no_scenario(seed: int) -> Scenario:
    raise KeyError(seed)


@pytest.mark.slow
def test_failing_seed_is_shrunk_and_stored(tmp_path: Path) -> None:
    output = list[str]()
    found = fuzz.run(range(1, 8), 2, tmp_path / "failures", output.append, impossible)
    assert (
        found.done,
        [verdict.seed for verdict in sorted(found.failures, key=lambda v: v.seed)],
    ) == (7, [3, 6])
    assert sorted(path.name for path in (tmp_path / "failures").iterdir()) == [
        "seed-3.yaml",
        "seed-6.yaml",
    ]
    stored = loader.load(tmp_path / "failures" / "seed-3.yaml")
    assert (stored.faults, stored.workload) == ((), (Traffic("a/b", SECOND),))
    report = next(text for text in output if text.startswith("seed 3: "))
    assert "“database created” was never decided" in report
    replay = report.partition("replay: python -m sim ")[2].split()
    done = command(*replay)
    assert done.returncode == 1
    assert "✗ “database created” was never decided" in done.stdout
    assert output[-1].startswith("7 seeds, 2 failures, ")


def test_generator_exception_counts_as_a_failure(tmp_path: Path) -> None:
    output = list[str]()
    found = fuzz.run(range(4, 5), 1, tmp_path, output.append, no_scenario)
    assert [verdict.seed for verdict in found.failures] == [4]
    assert "the simulator itself failed: KeyError: 4 [test_fuzz.py:" in output[0]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_fuzz_command_rejects_invalid_options_and_prints_coverage(
    tmp_path: Path,
) -> None:
    assert command("fuzz", "--profile", "one", "--nodes", "3").returncode == 2
    assert command("fuzz", "--nodes", "10").returncode == 2
    single = command("fuzz", "--nodes", "1")
    assert single.returncode == 2
    assert "for a single node, use --profile one" in single.stderr
    done = command(
        "fuzz", "--seeds", "1", "--profile", "cluster", "--coverage", "--save", str(tmp_path)
    )
    assert done.returncode == 0, done.stdout
    assert "transition Lifecycle: idle --commit--> hibernating" in done.stdout
    assert "were never taken:" in done.stdout


# --- coverage ---


@pytest.mark.slow
def test_paths_taken_are_counted_and_the_others_are_listed() -> None:
    paths = Counter[str]()
    scenario = Scenario(
        "a life",
        lasts=9 * SECOND,
        workload=(Traffic("a/b", SECOND),),
        faults=(Fault("kill", "rqlited", 2 * SECOND), Fault("kill", "worker", 0)),
    )
    assert play(scenario, paths=paths).digest == play(scenario).digest, "counting changes nothing"
    assert paths["transition Lifecycle: hibernating --wake--> waking"] == 1
    assert paths["decision “database created” [P11]"] == 1
    assert paths["fault kill rqlited"] == 1
    assert "fault kill worker" not in paths, "it came before there was any"
    assert paths["input DatabaseRequest"] >= 1
    never = coverage.lines(paths)
    assert "           –  fault kill worker" in never
    assert "           –  message Heartbeat" in never
    assert paths.keys() - coverage.possible() <= {
        path for path in paths if path.startswith("decision")
    }


# --- shrinking ---


@pytest.mark.slow
def test_failing_scenario_shrinks_to_what_makes_it_fail() -> None:
    noise = tuple(
        Fault(verb, target, at * SECOND)
        for at, (verb, target) in enumerate(
            (("pause", "node"), ("slow", "disk"), ("kill", "worker"), ("crash", "machine"))
        )
    )
    clients = tuple(Traffic("a/c", at * SECOND, queries=20) for at in range(1, 6))
    guilty = Traffic("a/b", 4 * SECOND, until=6 * SECOND, every=SECOND // 2, queries=3, writes=1.0)
    scenario = Scenario(
        "it sleeps, which it should not",
        lasts=20 * SECOND,
        workload=(*clients, guilty),
        faults=noise,
        expect=(Expect("never", "hibernated", database="a/b"),),
    )
    small = shrink.shrink(scenario, lambda _: None)
    assert small.faults == ()
    assert [traffic.database for traffic in small.workload] == ["a/b"]
    assert (small.workload[0].queries, small.workload[0].every) == (1, 0)
    assert small.lasts < scenario.lasts
    assert shrink.kind_of(play(small)) == shrink.kind_of(play(scenario)) != ""


@pytest.mark.parametrize(
    ("final_clients", "own"),
    [(("n2",), ()), ((), (OwnSettings("n2", max_databases=5),))],
    ids=["final queries", "own settings"],
)
def test_shrunk_scenario_round_trips_through_yaml(
    final_clients: tuple[str, ...], own: tuple[OwnSettings, ...]
) -> None:
    made = Fault("create", "key", 2 * SECOND, node="n1", key="k7")
    scenario = Scenario(
        "a key", lasts=9 * SECOND, faults=(made,), expect=(Expect("never", "key created"),)
    )
    # The last node has to stay, although only the final queries or its own settings name it.
    machines = Machines(("n1", "n2"), count=2, replication_factor=1, own=own)
    scenario = evolve(scenario, machines=machines, final_clients=final_clients)
    small = shrink.shrink(scenario, lambda _: None)
    assert small.faults == (made,)
    assert loader.loads(writer.dumps(small)) == small


def test_passing_scenario_is_not_shrunk() -> None:
    with pytest.raises(shrink.NothingToShrink):
        shrink.shrink(evolve(impossible(1)), lambda _: None)
    done = command("shrink", "first_access")
    assert (done.returncode, done.stderr) == (2, "the scenario holds: there is nothing to shrink\n")
