"""The record of durations, and the order of the files, with the real hooks in a small repository."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import durations

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
HEADER = "import time, pytest\npytestmark = pytest.mark.real\n"
SLOW_FIXTURE = """
@pytest.fixture
def slow_fixture():
    time.sleep(0.2)
    yield
    time.sleep(0.2)

def test_it(slow_fixture):
    time.sleep(0.2)
"""


@pytest.fixture
def tests(tmp_path: Path) -> Path:
    """A folder of tests with our own ``conftest.py``."""
    folder = tmp_path / "tests"
    folder.mkdir()
    for name in ("conftest.py", "durations.py"):
        shutil.copy(ROOT / "tests" / name, folder)
    (folder / "__init__.py").touch()
    (folder / "durations.json").write_text("{}")
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = real\naddopts = -p no:schemathesis")
    return folder


def python(tests: Path, *arguments: str) -> str:
    environment = os.environ | {durations.RECORD: "record.tsv"}
    command = [sys.executable, *arguments]
    return subprocess.check_output(command, cwd=tests.parent, env=environment, text=True)


def test_unknown_and_long_files_start_first_and_those_of_the_shared_cluster_last(
    tests: Path,
) -> None:
    seconds = {"a_shared_short": 2, "b_shared_long": 90, "c_short": 1, "d_long": 50}
    table = {"real": {f"tests/test_{name}.py": value for name, value in seconds.items()}}
    (tests / "durations.json").write_text(json.dumps(table))
    for name in (*seconds, "e_unknown"):
        fixture = "three" if "shared" in name else ""
        (tests / f"test_{name}.py").write_text(f"{HEADER}def test_it({fixture}): pass")

    listed = python(tests, "-m", "pytest", "--collect-only", "--quiet")

    assert re.findall(r"test_(\w)_", listed) == ["e", "d", "c", "b", "a"]


@pytest.mark.long
def test_parallel_run_records_each_test_once_and_names_the_file_that_ran_alone(tests: Path) -> None:
    with (tests / "durations.py").open("a") as module:
        module.write("ALONE_S = 0.0\n")
    (tests / "test_a.py").write_text(HEADER + SLOW_FIXTURE)
    (tests / "test_b.py").write_text("def test_it(): pass")

    summary = python(tests, "-m", "pytest", "--numprocesses=1", "--dist=loadfile")

    lines = [line.split("\t") for line in (tests.parent / "record.tsv").read_text().splitlines()]
    assert [(tier, nodeid) for tier, _, nodeid in lines] == [
        ("real", "tests/test_a.py::test_it"),
        ("quick", "tests/test_b.py::test_it"),
    ]
    assert float(lines[0][1]) >= 0.6
    assert "tests/test_b.py ran alone" in summary


def test_refresh_sums_the_last_run_of_each_test_and_keeps_the_other_tiers(tests: Path) -> None:
    before = {"real": {"gone.py": 5}, "slow": {"b.py": 7}}
    (tests / "durations.json").write_text(json.dumps(before))
    record = "real\t9\ta.py::x\nreal\t1.5\ta.py::y[::]\nquick\t0.1\ta.py::z\nreal\t2.5\ta.py::x\n"
    (tests.parent / "record.tsv").write_text(record)

    python(tests, "-m", "tests.durations", "record.tsv")

    after = {"real": {"a.py": 4}, "quick": {"a.py": 1}, "slow": {"b.py": 7}}
    assert durations.load(tests / "durations.json") == after
