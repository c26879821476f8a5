"""``torpor plan`` reports what the simulated nodes needed, and what to change (R64)."""

from __future__ import annotations

import json
from typing import Any

import pytest

from protocol.config import Config
from runtime.common.settings.load import load
from sim import timings
from sim.__main__ import main
from sim.plan import needs, trial

SMALL = "--databases 20 --awake 50% --queries 50/s --visit 10s --sleep-after 10s"
"""The load that specs/guide/capacity.md compares with real nodes."""


@pytest.fixture
def plan(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(trial, "WAKES", 8)
    monkeypatch.setattr(trial, "QUERIES", 1000)
    monkeypatch.setattr(trial, "MEASURED_FOR", (3_000_000, 60_000_000))

    def answer(options: str) -> Any:
        assert main(["plan", "--json", *SMALL.split(), *options.split()]) == 0
        return json.loads(capsys.readouterr().out)

    return answer


@pytest.mark.slow
def test_R64_capacity_plan_is_close_to_the_measured_needs_of_real_nodes(plan: Any) -> None:
    answer = plan("--size 12KiB")
    usual = answer["needs"][needs.ALL]
    assert usual["cores"] == pytest.approx(0.37, rel=0.2)
    # The processes had 500 MiB resident, which counts the shared program 11 times instead of once.
    assert usual["memory_bytes"] == pytest.approx((500 - 10 * 21) << 20, rel=0.1)
    assert 60 < usual["wake_p50_ms"] < usual["wake_p99_ms"] < 500
    assert usual["queries"] == pytest.approx(50 * 16, rel=0.15)
    assert usual["failed"] == 0
    assert answer["advice"][0] == "This fits."
    assert "no other node can take its place" in answer["advice"][1]


@pytest.mark.slow
def test_R64_plan_needs_more_per_node_once_a_node_is_replaced(plan: Any) -> None:
    found = plan("--nodes 4 --size 1GiB")["needs"]
    before, after = found[needs.ALL], found[needs.REPLACED]
    assert (before["replicas"], after["replicas"]) == (15, 20)
    assert (before["disk_bytes"] >> 30, after["disk_bytes"] >> 30) == (30, 40)
    assert before["cores"] < after["cores"]


@pytest.mark.slow
def test_R64_plan_reports_failed_queries_for_a_dead_node_with_one_replica(plan: Any) -> None:
    answer = plan("--nodes 2")
    assert answer["needs"][needs.ALL]["failed"] == 0 < answer["needs"][needs.DEAD]["failed"]
    assert "10 of 20 databases are unavailable" in answer["advice"][1]


@pytest.mark.slow
def test_R64_following_the_plans_overload_advice_makes_the_load_fit(plan: Any) -> None:
    busy = "--nodes 1 --queries 1500/s"
    assert "more --cores" in plan(f"{busy} --cores 1")["advice"][0]
    assert "more --workers" in plan(f"{busy} --cores 4")["advice"][1]
    assert plan(f"{busy} --cores 4 --workers 2")["advice"][0] == "This fits."


@pytest.mark.slow
def test_R64_paused_databases_need_memory_and_slots_but_no_cpu(plan: Any) -> None:
    answer = plan("--databases 240 --queries 2/s --visit 10s --sleep-after 3m")
    usual = answer["needs"][needs.ALL]
    assert usual["running_replicas"] < 20 < 110 < usual["awake_replicas"]
    assert usual["cores"] < usual["awake_replicas"] * timings.IDLE_SHARE / 3
    assert usual["memory_bytes"] > usual["awake_replicas"] * needs.RQLITED_MEMORY
    assert answer["advice"][2].startswith("Set database.max_databases to at least 1")


@pytest.mark.slow
def test_R64_plan_names_the_timeout_and_the_memory_that_would_end_the_wakes(plan: Any) -> None:
    answer = plan("--queries 1/s")
    asleep = 20 - max(case["awake_replicas"] for case in answer["needs"].values())
    assert answer["advice"][2:] == [
        "Wakes take about 0.45 cores of the whole cluster. To avoid them:",
        "  set database.hibernation_timeout to 1m,",
        "  give each node 20 slots or more (database.max_databases),",
        f"  and add {10 * asleep} MiB of memory to each.",
    ]
    assert not plan("--queries 1/s --awake 10%")["advice"][2:], "so few wakes do not matter"


@pytest.mark.slow
def test_R64_settings_that_are_too_small_are_named(plan: Any) -> None:
    advice = plan("--nodes 1 --databases 1100 --awake 10% --cores 8 --sleep-after 1m")["advice"]
    assert advice[2].startswith("Set database.max_databases to at least 1")
    assert "ports" not in " ".join(advice), "hibernating databases hold no ports"
    large = plan("--databases 3 --queries 1/s --size 500GiB")["advice"]
    assert large[-1] == "Set database.max_size to more than 500GiB."
    real = load(None).database
    assert real.max_size == needs.MAX_SIZE
    assert real.max_databases == Config("").max_databases
    assert real.port_range_http_end - real.port_range_http_start + 1 == needs.PORTS


@pytest.mark.parametrize(
    ("options", "output"),
    [
        ("--awake 5", "--awake: expected 0.01% to 100%, got '5'"),
        ("--databases 0", "--databases: expected 1 to"),
        ("--nodes 2.5", "--nodes: expected 1 to 9"),
        ("--queries nan", "--queries: expected"),
        (f"--size {'9' * 400}GB", "--size: expected"),
        ("--replicas 2", "--replicas: a database has 1, 3 or 5 replicas: an even number"),
        ("--replicas 5", "needs at least 5 --nodes"),
        ("--databases 9000 --awake 50%", "at most 2000"),
        ("--databases 1500 --visit 1s --sleep-after 1s", "wakes a second"),
    ],
    ids=lambda text: text[:30],
)
def test_R61_invalid_load_is_rejected_with_a_one_line_error(
    options: str, output: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["plan", *options.split()]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert output in line
