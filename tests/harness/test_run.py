"""Short runs of the workloads, and how the harness reports errors and cleans up."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import psutil
import pytest

from tests.harness.cluster import kill_leftovers
from tests.harness.network import unshare

CHAOS_SEED = 2162
"""It has all kinds of faults in half a minute."""
ENDURE_SEED = 146
"""Its first round takes half a minute. Others take up to 80 seconds."""
TIMEOUT = 1200
"""Seconds: the machines have to start, and get time to heal after the faults."""
ROOT = Path(__file__).parents[2]
HARNESS = [sys.executable, "-m", "tests.harness"]


def harness(*arguments: object, path: str = os.environ["PATH"]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*HARNESS, *map(str, arguments)],
        cwd=ROOT,
        env=os.environ | {"PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(TIMEOUT)
def test_F133_answers_fit_together_while_machines_fail(tmp_path: Path) -> None:
    if not unshare("--net", "--mount"):
        pytest.skip("this machine gives no process namespaces of its own")
    run = harness("chaos", "--minutes", 0.5, "--seed", CHAOS_SEED, "--directory", tmp_path / "run")
    assert run.returncode == 0, run.stdout + run.stderr
    history = (tmp_path / "run" / "history.jsonl").read_text("utf-8").splitlines()
    done = Counter(
        one["kind"] for one in map(json.loads, history) if one["outcome"] == "acknowledged"
    )
    assert done.total() > 50
    assert done["open transfer"]
    for fault in ("kill", "loss", "join"):
        assert f"fault: {fault}" in run.stdout


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(TIMEOUT)
@pytest.mark.long
def test_no_row_is_lost_or_doubled_in_a_round_of_endure(tmp_path: Path) -> None:
    run = harness("endure", "--rounds", 1, "--seed", ENDURE_SEED, "--directory", tmp_path / "run")
    assert run.returncode == 0, run.stdout + run.stderr
    assert "rows compared" in run.stdout


@pytest.mark.real
@pytest.mark.long
def test_ctrl_c_ends_all_that_was_started(tmp_path: Path) -> None:
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        [*HARNESS, "endure"], cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True
    ) as run:
        assert run.stdout is not None
        assert any("a round with" in line for line in run.stdout)
        assert any(tmp_path.glob("torpor-endure-*"))
        run.send_signal(signal.SIGINT)
        rest = run.stdout.read()
    assert run.returncode == 130, rest
    assert not any(tmp_path.glob("torpor-endure-*"))
    assert str(tmp_path) not in Path("/proc/mounts").read_text()
    commands = [" ".join(one.info["cmdline"] or ()) for one in psutil.process_iter(["cmdline"])]
    assert [command for command in commands if str(tmp_path) in command] == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--minutes", "0"], "a run takes 0.5 to 1440 minutes, not 0"),
        (["--minutes", "soon"], "a run takes 0.5 to 1440 minutes, not soon"),
        (["--seed", "x"], "invalid int value: 'x'"),
        (["--sed", "1"], "unrecognized arguments: --sed 1"),
        (["--directory", "/proc/chaos"], "/proc/chaos: "),
    ],
)
@pytest.mark.slow
def test_what_is_wrong_with_the_arguments_takes_one_line(
    arguments: list[str], message: str
) -> None:
    run = harness("chaos", *arguments)
    assert run.returncode == 2
    assert message in run.stderr
    assert run.stderr.count("\n") == 1


def test_a_machine_without_namespaces_says_so_in_one_line(tmp_path: Path) -> None:
    run = harness("chaos", path=str(tmp_path))
    assert run.returncode == 2
    assert "this machine gives a process no namespaces" in run.stderr
    assert run.stderr.count("\n") == 1


def test_the_end_of_a_run_leaves_those_alone_who_only_read_its_files(tmp_path: Path) -> None:
    log, sleeps = tmp_path / "log", ["sleep", "60"]
    log.touch()
    own = {"SQLITE_TMPDIR": str(tmp_path / "node1" / "tmp")}
    with subprocess.Popen(["tail", "-f", str(log)]) as reader:
        try:
            with subprocess.Popen(sleeps, env=own) as left:
                while psutil.Process(left.pid).environ() != own:  # empty until exec has finished
                    time.sleep(0.01)
                kill_leftovers(tmp_path)
                left.wait(10)
            assert reader.poll() is None
        finally:
            reader.kill()
