"""Which tests ``make check`` chooses and how it ends, in a small repository."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SCRIPT = "configs/tools/changed_tests.py"
CONFTEST = """
def pytest_addoption(parser):
    parser.addoption("--tier", action="append")

def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if item.name.removeprefix("test_") in config.option.tier]
"""
"""In the small repository, the name of a test is its tier."""


def git(*arguments: str) -> None:
    identity = ["-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
    subprocess.run(["git", *identity, *arguments], check=True)


def write(name: str, text: str = "# changed\n") -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def commit() -> None:
    git("add", "--all")
    git("commit", "--quiet", "--no-gpg-sign", "--message=A change")


def chosen() -> list[str]:
    return subprocess.check_output([sys.executable, SCRIPT, "main"], text=True).split()


def make_check(*variables: str) -> subprocess.CompletedProcess[str]:
    """Run the target without its prerequisites, which would install and lint the project."""
    command = [
        "make",
        "check",
        "--old-file=dev",
        "--old-file=lint",
        f"PY={sys.executable}",
        "JOBS=0",
    ]
    environment = {
        "PATH": os.environ["PATH"],
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_PLUGINS": "xdist.plugin",
    }
    return subprocess.run(
        [*command, *variables], env=environment, capture_output=True, text=True, check=False
    )


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for folder in ("docs", "gateway", "protocol", "sim", "sql"):
        write(f"tests/{folder}/test_{folder}.py", "def test_quick(): assert False\n")
    write("tests/test_smoke.py", "")
    write("runtime/sql/lexer.py", "# the lexer\n")
    write("conftest.py", CONFTEST)
    write(SCRIPT, (ROOT / SCRIPT).read_text())
    shutil.copy(ROOT / "Makefile", tmp_path)
    git("init", "--quiet", "--initial-branch=main")
    commit()


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("runtime/sql/lexer.py", ["tests/sql"]),
        ("runtime/gateway/edge/new.py", ["tests/gateway"]),
        ("runtime/trust/credentials.py", ["tests/gateway"]),
        ("runtime/untested/new.py", ["tests/test_smoke.py"]),
        ("protocol/drop/guards.py", ["tests/protocol", "tests/sim"]),
        ("configs/scenarios/drop/new.yaml", ["tests/sim"]),
        ("tests/protocol/solo.py", ["tests/protocol"]),
        ("tests/test_new.py", ["tests/test_new.py"]),
        ("README.md", ["tests/docs"]),
    ],
)
def test_a_changed_file_chooses_the_tests_of_its_folder(file: str, expected: list[str]) -> None:
    write(file)
    assert chosen() == expected


def test_the_commits_of_the_branch_count_and_later_ones_of_the_base_do_not() -> None:
    write("protocol/node.py")
    commit()
    git("switch", "--quiet", "--create", "feature", "HEAD~")
    Path("runtime/sql").rename("runtime/gateway")
    shutil.rmtree("tests/docs")
    commit()
    assert chosen() == ["tests/gateway", "tests/sql"]


def test_check_runs_no_test_if_nothing_has_changed() -> None:
    done = make_check()
    assert (done.returncode, done.stdout) == (
        0,
        "torpor: no tests to run for the changes since main\n",
    )


def test_check_fails_for_an_unknown_base() -> None:
    done = make_check("BASE=mian")
    assert done.returncode != 0
    assert "cannot compare with mian" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("tier", "passes"), [("quick", True), ("slow", False), ("real", False)])
def test_check_has_the_outcome_of_the_chosen_tests(tier: str, passes: bool) -> None:
    write("tests/sql/test_sql.py", f"def test_{tier}(): assert {passes}\n")
    done = make_check()
    assert ("1 passed" if passes else "1 failed") in done.stdout
    assert (done.returncode == 0) == passes
