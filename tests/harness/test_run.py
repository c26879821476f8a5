"""A short run of chaos, and how the harness reports errors and cleans up."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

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
@pytest.mark.tools
@pytest.mark.long
def test_ctrl_c_stops_all_processes_of_the_harness_and_removes_its_files(tmp_path: Path) -> None:
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        HARNESS, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True
    ) as run:
        assert run.stdout is not None
        assert any("5 nodes, 4 databases" in line for line in run.stdout)
        assert any(tmp_path.glob("torpor-chaos-*"))
        run.send_signal(signal.SIGINT)
        rest = run.stdout.read()
    assert run.returncode == 130, rest
    assert not any(tmp_path.glob("torpor-chaos-*"))
    assert str(tmp_path) not in Path("/proc/mounts").read_text()
    commands = [
        " ".join(process.info["cmdline"] or ()) for process in psutil.process_iter(["cmdline"])
    ]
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
@pytest.mark.long
def test_invalid_arguments_give_a_one_line_error(arguments: list[str], message: str) -> None:
    run = harness(*arguments)
    assert run.returncode == 2
    assert message in run.stderr
    assert run.stderr.count("\n") == 1


@pytest.mark.slow
def test_machine_without_namespaces_gives_a_one_line_error(tmp_path: Path) -> None:
    run = harness(path=str(tmp_path))
    assert run.returncode == 2
    assert "this machine gives a process no namespaces" in run.stderr
    assert run.stderr.count("\n") == 1
