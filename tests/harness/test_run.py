"""Half a minute of ``make chaos``, and what it says where it cannot run."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import psutil
import pytest

from tests.harness.machines import end_all
from tests.harness.network import alone

SEED = 2162
"""It has all kinds of faults in half a minute."""
PATIENCE = 1200
"""Seconds: the machines have to start, and afterwards all has time to heal."""
ROOT = Path(__file__).parents[2]


def chaos(*arguments: str, path: str = os.environ["PATH"]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "tests.harness", *arguments],
        cwd=ROOT,
        env=os.environ | {"PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(PATIENCE)
def test_F133_answers_fit_together_while_machines_fail(rqlited_path: Path, tmp_path: Path) -> None:
    if not alone("--net", "--mount"):
        pytest.skip("this machine gives no process namespaces of its own")
    run = chaos("--minutes", "0.5", "--seed", str(SEED), "--directory", str(tmp_path / "run"))
    assert run.returncode == 0, run.stdout + run.stderr
    history = (tmp_path / "run" / "history.jsonl").read_text("utf-8").splitlines()
    done = Counter(
        one["kind"] for one in map(json.loads, history) if one["outcome"] == "acknowledged"
    )
    assert done.total() > 50
    assert done["open transfer"]
    for fault in ("kill", "gone", "join"):
        assert f"fault: {fault}" in run.stdout


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--minutes", "0"], "a run takes 0.5 to 1440 minutes, not 0"),
        (["--minutes", "soon"], "a run takes 0.5 to 1440 minutes, not soon"),
        (["--seed", "x"], "invalid int value: 'x'"),
        (["--sed", "1"], "unrecognized arguments: --sed 1"),
        (["--directory", "/proc/chaos"], "/proc/chaos: "),
    ],
)
@pytest.mark.slow
def test_what_is_wrong_with_the_arguments_takes_one_line(arguments: list[str], said: str) -> None:
    run = chaos(*arguments)
    assert run.returncode == 2
    assert said in run.stderr
    assert run.stderr.count("\n") == 1


def test_a_machine_without_namespaces_says_so_in_one_line(tmp_path: Path) -> None:
    run = chaos(path=str(tmp_path))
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
                end_all(tmp_path)
                left.wait(10)
            assert reader.poll() is None
        finally:
            reader.kill()
