"""The benches measure real nodes, say what they found in one form, and leave nothing running."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from runtime.cli.spawned.node import NodeDidNotStart, port_blocks
from tests.bench.command import bench
from tests.bench.figures import Figure, Objective, as_json, broken
from tests.bench.interfaces import ranked
from tests.bench.scale import OPERATIONS
from tests.bench.visitors import MODELS
from tests.cli.spawned.leftovers import REPOSITORY, leftovers
from tests.waits import until


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
async def test_R40_R42_R43_R63_lifecycle_benchmark_counts_the_messages_of_real_nodes(
    tmp_path: Path,
) -> None:
    code, report = await bench(tmp_path, "lifecycle", "--rf", "3", "--runs", "1")
    assert code == 0, report
    figures = report["figures"]
    assert figures["create_broadcasts"]["broadcast"] == {
        "CreateRequest": 1,
        "RecordUpdate": 1,
    }
    assert figures["hibernation_broadcasts"]["broadcast"] == {"RecordUpdate": 1}
    assert figures["wake_broadcasts"]["broadcast"] == {"WakeIntent": 1, "RecordUpdate": 1}
    assert (figures["asleep_broadcasts"]["value"], figures["asleep_broadcasts"]["direct"]) == (
        0,
        {},
    )
    for name in ("create", "wake"):
        assert figures[name]["ratio"] == pytest.approx(
            figures[name]["value"] / figures[name]["beside"], rel=0.01
        )
        assert figures[name]["accepted_of"] == "ratio"
    assert figures["cold_read"]["beside"] == figures["cold_read_with_a_hop"]["beside"] > 0
    wake = figures["CPU: wake and write"]
    assert wake["value"] > wake["beside"] > 0
    assert all(count > 0 for count in wake["counts"].values())


@pytest.mark.real
@pytest.mark.long
async def test_R63_scale_benchmark_takes_real_clones_through_every_operation(
    tmp_path: Path,
) -> None:
    """The start fails unless the clones have seals, and the repair unless they have histories."""
    options = "--tenants 12 --rate 2 --seconds 1 --settle 0"
    code, report = await bench(tmp_path, "scale", *options.split())
    assert code == 0, report
    figures = report["figures"]
    # The last read of every tenant follows the restore, so its rows have come from the bucket.
    assert figures["12_wrong_results"]["value"] == 0
    costs = {name: figures[f"12_{name}"] for name in OPERATIONS}
    assert all(cost["value"] > 0 and cost["cpu_s"] > 0 for cost in costs.values()), costs
    # The first waves of the rollout wake more tenants than there are models.
    deploy = costs["deploy"]
    assert deploy["wakes_by_cluster"] + deploy["wakes_by_visitors"] > len(MODELS)
    # Each tenant has objects, which are downloaded and uploaded.
    assert costs["restore"]["bucket_requests"] > 2 * 12


@pytest.mark.real
@pytest.mark.long
async def test_scale_benchmark_compares_the_chosen_operations_with_the_smallest_fleet(
    tmp_path: Path,
) -> None:
    options = "--tenants 40 12 --operation query --rate 2 --seconds 1 --settle 0"
    code, report = await bench(tmp_path, "scale", *options.split())
    assert code == 0, report
    figures = report["figures"]
    assert "40_deploy" not in figures
    small, large = (figures[f"{size}_query_time_per_tenant"] for size in (12, 40))
    assert (large["beside"], large["accepted"]) == (small["value"], "≤ 1.3")
    assert "accepted" not in small


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
async def test_fleet_benchmark_queries_and_follows_many_databases_and_wakes_none(
    tmp_path: Path,
) -> None:
    code, report = await bench(tmp_path, "fleet", "--databases", "300", "--followers", "100")
    assert code == 0, report
    assert report["figures"]["rqlited_started"]["value"] == 0


@pytest.mark.real
@pytest.mark.long
async def test_deploy_benchmark_wakes_only_the_first_waves(tmp_path: Path) -> None:
    code, report = await bench(tmp_path, "deploy", "--tenants", "20", "--compared", "1")
    assert code == 0, report
    assert report["figures"]["woken"]["value"] <= 11


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
async def test_R63_query_benchmark_reports_its_figures_and_a_flood_wakes_once(
    tmp_path: Path,
) -> None:
    code, report = await bench(tmp_path, "query", "--rounds", "1", "--seconds", "1")
    assert code == 0, report
    figures = report["figures"]
    assert figures["forwarded-read-16_hrana_cpu"]["accepted"] == "≤ 1.1"
    assert figures["insert-64_native_rate"]["accepted"] == "≥ 1.2"
    assert figures["overload_quiet_p99"]["accepted"] == "≤ 3"
    assert all(figure["value"] > 0 for figure in figures.values())
    assert figures["wakes_by_a_flood"]["value"] == 1


@pytest.mark.real
@pytest.mark.tools
@pytest.mark.long
async def test_interfaces_benchmark_has_both_sizes_beside_both_systems(tmp_path: Path) -> None:
    code, report = await bench(tmp_path, "interfaces", "--group", "http", "--turns", "1")
    assert code == 0, report
    usual, large = (report["figures"][f"http point reads: {size}"] for size in (30, 300))
    assert large["beside"] == pytest.approx(max(large["sqlite"], large["postgres"]), abs=0.001)
    assert large["growth"] == pytest.approx(large["value"] / usual["value"] / 10, rel=0.01)


def test_interfaces_are_ranked_by_their_ratio_and_a_steep_growth_is_named() -> None:
    linear = Figure("a: 1", 4, "ms", 2), Figure("a: 10", 40, "ms", 10)
    steep = Figure("b: 1", 1, "ms", 1), Figure("b: 10", 30, "ms", 10)
    *figures, highest = ranked([linear, steep])
    assert [figure.name for figure in figures] == ["a: 10", "b: 10", "a: 1", "b: 1"]
    assert (highest.value, highest.note, highest.held) == (3, "b: 10", False)


def test_R63_benchmark_reports_each_objective_and_fails_only_on_a_binding_one() -> None:
    free = Figure("files", 3, "")
    slow = Figure("wake", 300.0, "ms", beside=200.0, objective=Objective(most=1.3, of="ratio"))
    few = Figure(
        "create_broadcasts", 4, "", objective=Objective(most=3, binding=True), details={"runs": 2}
    )
    assert as_json("some", {"rf": 3}, [free, slow, few]) == {
        "bench": "some",
        "rf": 3,
        "figures": {
            "files": {"value": 3, "unit": ""},
            "wake": {
                "value": 300.0,
                "unit": "ms",
                "beside": 200.0,
                "ratio": 1.5,
                "accepted": "≤ 1.3",
                "accepted_of": "ratio",
                "held": False,
            },
            "create_broadcasts": {
                "value": 4,
                "unit": "",
                "accepted": "≤ 3",
                "accepted_of": "value",
                "held": False,
                "runs": 2,
            },
        },
    }
    assert broken([free, slow]) == [], "a machine's mood fails nobody"
    assert broken([free, slow, few]) == ["create_broadcasts: 4, accepted is ≤ 3"]


def test_port_blocks_of_one_machine_never_share_a_port() -> None:
    blocks = port_blocks(3, http=128, raft=1200)
    ports = [
        port
        for block in blocks
        for first, last in (block.http, block.raft)
        for port in range(first, last + 1)
    ]
    assert len(ports) == len(set(ports)) == 3 * (128 + 1200)
    assert max(ports) < 32_768, "Linux gives those to outgoing connections"
    with pytest.raises(NodeDidNotStart, match="free ports in a row"):
        port_blocks(3, raft=6_000)


def test_port_blocks_leave_out_a_reserved_port() -> None:
    """``torpor up --listen`` reserves its port. A third of all blocks of this size contain it."""
    for _ in range(30):
        (block,) = port_blocks(1, http=2_000, raft=2_000, reserved=23_000)
        assert not block.http[0] <= 23_000 <= block.raft[1]


@pytest.mark.real
@pytest.mark.long
async def test_failover_benchmark_reports_its_figures(tmp_path: Path) -> None:
    code, report = await bench(tmp_path, "failover", "--runs", "1")
    assert code == 0, report
    assert all(figure["value"] > 0 for figure in report["figures"].values())


@pytest.mark.real
@pytest.mark.long
async def test_tenants_benchmark_wakes_its_clones_and_finds_their_writes(tmp_path: Path) -> None:
    options = "--tenants 5 --rate 20 --warm-up 1 --seconds 3 --against database.wake_on=write"
    code, report = await bench(tmp_path, "tenants", *options.split())
    assert code == 0, report
    figures = report["figures"]
    assert (figures["failures"]["value"], figures["lost_writes"]["value"]) == (0, 0)
    assert all(figures[name]["ratio"] > 0 for name in ("cores", "memory", "awake", "write_p50"))


@pytest.mark.real
@pytest.mark.long
async def test_tenants_benchmark_sends_the_same_pages_to_torpor_and_postgres(
    tmp_path: Path,
) -> None:
    options = "--case pages --tenants 3 --seconds 1 --against postgres"
    code, report = await bench(tmp_path, "tenants", *options.split())
    assert code == 0, report
    figures = report["figures"]
    assert (figures["failures"]["value"], figures["failures"]["beside"]) == (0, 0)
    assert all(figures[f"{name}_page"]["ratio"] > 0 for name in ("busy", "first", "quiet"))


@pytest.mark.real
@pytest.mark.long
async def test_app_benchmark_gets_the_same_answers_to_tpch_from_every_system(
    tmp_path: Path,
) -> None:
    options = f"--turns 1 --scale 0.01 --against postgres --against {REPOSITORY}"
    code, report = await bench(tmp_path, "app", *options.split())
    assert code == 0, report
    figures = report["figures"]
    assert figures.pop("tpch_different")["value"] == 0
    assert len(figures["tpch_beside_sqlite"]["queries"]) == 22
    for other in ("sqlite", "postgres", "checkout"):
        assert {f"{work}_beside_{other}" for work in ("tpch", "django_page_cpu")} <= set(figures)
    assert all(figure["ratio"] > 0 for name, figure in figures.items() if "_beside_" in name)


@pytest.mark.real
@pytest.mark.long
def test_terminated_benchmark_says_so_and_leaves_no_node(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "tests.bench", "lifecycle", "--runs", "1000"],
        cwd=REPOSITORY,
        env=os.environ | {"TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            until(lambda: any("rqlited" in command for command in leftovers(tmp_path)))
        finally:
            process.terminate()
        output, _ = process.communicate()
    assert process.returncode == 1
    assert "interrupted by a signal" in output
    assert leftovers(tmp_path) == []
