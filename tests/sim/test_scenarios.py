"""Scenarios are deterministic, and the command reports their outcome and any mistakes in them."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from attrs import evolve

from protocol.limits import SECOND
from sim import bench
from sim.scenario import loader, report, writer
from sim.scenario.play import play
from sim.search import determinism
from sim.world.trace import NoTrace
from tests.sim.command import ROOT, command, in_new_process

SEVERAL = (
    "create",
    "concurrent_create",
    "create_coordinator_dies",
    "stale_directory_first_access",
    "paused_coordinator",
    "sleep_with_dead_member",
    "wake_with_wiped_member",
    "late_joiner",
    "all_restart",
    "two_founders",
    "failover",
    "failover_without_spare_node",
)
"""The main scenarios of several nodes. The others are regression tests, whose faults may have no
visible effect on a correct engine."""


@pytest.mark.slow
def test_digest_is_the_same_in_every_process_with_any_hash_seed_from_any_directory(
    tmp_path: Path,
) -> None:
    arguments = ("scenario", "failover.yaml", "--json")
    here = json.loads(command(*arguments).stdout)
    assert here["held"]
    assert json.loads(in_new_process(*arguments, cwd=tmp_path).stdout) == here


@pytest.mark.slow
def test_failover_shows_the_whole_lifecycle_on_one_screen() -> None:
    done = command("scenario", "failover.yaml")
    assert done.returncode == 0, done.stdout
    lines = done.stdout.splitlines()
    assert len(lines) <= 45
    assert max(map(len, lines)) <= 100

    rows = [line.split()[1:5] for line in lines if re.match(r" +[\d.]+s ", line)]
    states = {cell.rstrip("*") for row in rows for cell in row}
    assert states >= {"creating", "active", "idle", "hibernating", "waking", "replacing"}
    crash = [row[0] for row in rows].index("down")
    assert rows[crash - 1] == ["active*", "active", "active", "-"]
    assert [cell.rstrip("*") for cell in rows[-1]] == ["down", "active", "active", "active"]
    assert "  ✓ node n1 was down at the end" in lines
    assert "  ✓ the replica of myapp/users on n4 was active at the end" in lines


def test_any_scenario_can_show_states_without_a_change_to_its_run() -> None:
    scenario = loader.load(loader.find("sleep_and_wake"))
    outcome = play(loader.loads(writer.dumps(evolve(scenario, show="states"))))
    assert outcome.digest == play(scenario).digest
    assert "only the files remain" in "\n".join(report.lines(outcome))
    violated = evolve(outcome, broken="a violation")
    assert "sleep committed" in "\n".join(report.lines(violated)), "the decisions explain it"


def test_story_gives_each_decision_with_its_reason_and_invariant_and_the_verdict() -> None:
    done = command("scenario", "sleep_and_wake")
    assert done.returncode == 0
    assert "sleep committed — every member voted for it [P31]" in done.stdout
    assert "client" in done.stdout
    assert "✓ every query to myapp/users was answered" in done.stdout
    assert "verdict: held" in done.stdout


def test_scenario_whose_expectation_does_not_hold_says_what_it_found_and_exits_1(
    tmp_path: Path,
) -> None:
    wrong = tmp_path / "wrong.yaml"
    wrong.write_text(
        "title: wrong\nlasts: 3s\nworkload:\n  - {database: a/b, at: 1s}\nexpect:\n"
        "  - {state: hibernating, database: a/b}\n  - {never: database created}\n"
    )
    done = command("scenario", str(wrong))
    assert done.returncode == 1
    assert "✗ every replica of a/b was hibernating at the end (found: active)" in done.stdout
    assert "✗ “database created” was never decided" in done.stdout
    assert "verdict: FAILED" in done.stdout


def test_until_option_skips_the_final_checks_and_traces_can_be_compared(tmp_path: Path) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    done = command("scenario", "failover", "--until", "2s", "--trace", str(one))
    assert done.returncode == 0
    assert "stopped at 2.000 s" in done.stdout
    assert (
        command(
            "scenario", "failover", "--until", "2s", "--seed", "5", "--trace", str(other)
        ).returncode
        == 0
    )
    same, different = command("diff", str(one), str(one)), command("diff", str(one), str(other))
    assert (same.returncode, same.stdout) == (0, "the traces are the same\n")
    assert different.returncode == 1
    assert "the traces diverge at line" in different.stdout


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("", "1: the file is empty"),
        ("title: x\nfaluts: []\n", "2: unknown key 'faluts'; there are digest, expect, faults"),
        ("seed: 1\n", "1: a scenario needs a `title`"),
        ("title: x\nlasts: soon\n", "2: expected a duration such as 250ms, 3s or 1m, got 'soon'"),
        (
            "title: x\nworkload:\n  - {database: a/b, at: 1s}\n  - {database: A/b, at: 1s}\n",
            "4: 'A/b': the application",
        ),
        (
            "title: x\nworkload:\n  - {database: b, at: 1s}\n",
            "3: 'b': expected application/database",
        ),
        (
            "title: x\nfaults:\n  - {kill: disk, at: 1s}\n",
            "3: expected one of rqlited, worker, node, got 'disk'",
        ),
        ("title: x\nfaults:\n  - {at: 1s}\n", "3: a fault needs `at` and one of kill"),
        (
            "title: x\nfaults:\n  - {kill: node, at: {event: Sleep}}\n",
            "3: no input or effect is called 'Sleep'",
        ),
        ("title: x\nexpect:\n  - {sate: active}\n", "3: unknown key 'sate'"),
        (
            "title: x\nworkload:\n  - {database: a/b, at: 1s, node: n7}\n",
            "1: no node is called 'n7'; there are n1",
        ),
        (
            "title: x\nworkload:\n  - {database: a/b, at: 1s, at: 2s}\n",
            "3: key 'at' appears twice",
        ),
        ("title: [x\n", "2: not YAML"),
    ],
)
def test_mistake_in_a_scenario_is_one_line_with_file_and_line(
    tmp_path: Path, text: str, output: str
) -> None:
    path = tmp_path / "bad.yaml"
    path.write_text(text)
    with pytest.raises(loader.ScenarioError) as raised:
        loader.load(path)
    assert str(raised.value).startswith(f"{path}:{output}")
    assert "\n" not in str(raised.value)


def test_unknown_scenario_lists_the_known_ones() -> None:
    done = command("scenario", "failovr")
    assert done.returncode == 2
    assert done.stderr.startswith("failovr: no such scenario; there are ")
    assert "failover" in done.stderr


def test_two_scenarios_of_one_name_are_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loader, "SCENARIOS", tmp_path)
    for subject in ("drop", "wake"):
        (tmp_path / subject).mkdir()
    (tmp_path / "drop" / "late.yaml").touch()
    assert loader.find("late") == loader.find("late.yaml") == tmp_path / "drop" / "late.yaml"
    (tmp_path / "wake" / "late.yaml").touch()
    with pytest.raises(
        loader.ScenarioError, match=r"wake/late.yaml: .*drop/late.yaml has the same"
    ):
        loader.find("late")


def test_pinned_digest_is_checked_against_the_run() -> None:
    scenario = loader.load(loader.find("first_access"))
    digest = play(scenario).digest
    assert play(evolve(scenario, digest=digest)).held
    wrong = play(evolve(scenario, digest="0" * 32))
    assert not wrong.held
    assert str(wrong.findings[-1]) == f"✗ the digest is {'0' * 32} ({digest})"


@pytest.mark.long
def test_R63_benchmark_reports_its_figures_and_thresholds_as_json(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bench, "LASTS", 2 * SECOND)
    monkeypatch.setattr(bench, "SEEDS", 2)
    best = bench.best(1)
    document = bench.as_json(best)
    assert json.loads(json.dumps(document)) == document
    cluster = document["figures"]["clusters"]
    assert cluster.keys() >= {
        "value",
        "unit",
        "accepted",
        "held",
        "seeds_per_s",
        "events",
        "digest",
    }
    assert cluster["held"] == (cluster["value"] >= bench.ACCEPTED)
    assert (
        f"{cluster['value']:,} events/s on one core (accepted: ≥ 100,000)" in bench.lines(best)[0]
    )


@pytest.mark.long
def test_processes_with_different_hash_seeds_produce_identical_traces() -> None:
    done = command("same", "create")
    assert (done.returncode, done.stdout) == (0, "both processes produced identical traces\n")


@pytest.mark.long
def test_hash_dependent_behaviour_is_shown_at_the_first_differing_event(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    leak = tmp_path / "sitecustomize.py"  # Every new Python process imports this file.
    leak.write_text(
        "import sim.world.network\n"
        "sim.world.network.NORMAL = sim.world.network.Conditions(slowest=1000 + hash('a text') % 1000)\n"
        "real = sim.world.network.Network.__init__\n"
        "def init(self, *rest):\n"
        "    real(self, *rest)\n"
        "    self.conditions = sim.world.network.NORMAL\n"
        "sim.world.network.Network.__init__ = init\n"
    )
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{ROOT}")
    divergence = determinism.divergence(loader.find("create"))
    assert divergence is not None
    assert divergence.startswith("the traces diverge at line ")
    assert "\n- " in divergence
    assert "\n+ " in divergence


@pytest.mark.long
@pytest.mark.parametrize("name", SEVERAL)
def test_cluster_scenario_fails_without_its_clients_or_any_one_of_its_faults(
    name: str,
) -> None:
    """This shows that the expectations of the scenario can fail, and that they depend on its
    clients and on each of its faults."""
    scenario = loader.load(loader.find(name))
    assert scenario.machines.count >= 3
    without = [evolve(scenario, workload=(), lasts=scenario.end)]
    for number in range(len(scenario.faults)):
        fewer = scenario.faults[:number] + scenario.faults[number + 1 :]
        without.append(evolve(scenario, faults=fewer, lasts=scenario.end))
    for other in without:
        assert play(other, NoTrace(), fail_fast=True).detected, (
            f"it holds with {len(other.faults)} faults and {len(other.workload)} clients"
        )
