"""Which tests ``make check`` chooses and how it ends, in a small repository."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SCRIPT = "configs/tools/changed_tests.py"
CONFTEST = """
def pytest_addoption(parser):
    parser.addoption("--tier", action="append")

def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if item.name.removeprefix("test_") in config.option.tier]
"""
"""In the small repository, the name of a test is its tier."""

FAILS = "def test_quick(): assert False\n"
MODULES = {
    "protocol/__init__.py": "",
    "sim/__init__.py": "",
    "specs/commands.py": "",
    "runtime/__init__.py": "",
    "runtime/client/torpor/__init__.py": "",
    "runtime/client/torpor/blocking.py": "",
    "runtime/common/__init__.py": "",
    "runtime/gateway/__init__.py": "",
    "runtime/gateway/api.py": 'import runtime.common.requests.calls\nSANDBOX = "runtime.sandbox.runner"',
    "runtime/node/__init__.py": "",
    "runtime/node/__main__.py": "",
    "runtime/common/requests/__init__.py": "",
    "runtime/common/requests/calls.py": "",
    "runtime/sandbox/__init__.py": "",
    "runtime/sandbox/runner.py": "",
    "runtime/common/sql/lexer.py": "# the lexer",
    "tests/launcher.py": 'NODE = "runtime.node"',
    "tests/test_smoke.py": "",
    "tests/cluster/test_faults.py": "import tests.launcher",
    "tests/docs/test_pages.py": f'COMMAND = "runtime.node"\n{FAILS}',
    "tests/gateway/test_api.py": "import tests.gateway.world",
    "tests/gateway/world.py": "import runtime.gateway.api",
    "tests/node/test_store.py": "",
    "tests/node/history/test_segments.py": "",
    "tests/sim/test_corpus.py": FAILS,
    "tests/simulation/test_lives.py": "import runtime.gateway.api",
    "tests/common/sql/conftest.py": "def client():\n    import torpor.blocking",
    "tests/common/sql/test_sql.py": FAILS,
}


def git(*arguments: str) -> None:
    identity = ["-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
    subprocess.run(["git", *identity, *arguments], check=True)


def write(name: str, text: str = "# changed\n") -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def commit() -> None:
    git("add", "--all")
    git("commit", "--quiet", "--no-gpg-sign", "--message=A change")


def chosen(kind: str) -> str:
    """Return the chosen paths below ``tests/``, with a space between them."""
    paths = subprocess.check_output([sys.executable, SCRIPT, "main", kind], text=True).split()
    return " ".join(path.removeprefix("tests/") for path in paths)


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
    for name, text in MODULES.items():
        write(name, text)
    write("conftest.py", CONFTEST)
    write(SCRIPT, (ROOT / SCRIPT).read_text())
    shutil.copy(ROOT / "Makefile", tmp_path)
    git("init", "--quiet", "--initial-branch=main")
    commit()


@pytest.mark.parametrize(
    ("file", "compute", "real"),
    [
        pytest.param(
            "runtime/common/requests/calls.py",
            "gateway/test_api.py simulation/test_lives.py test_smoke.py",
            "gateway test_smoke.py",
            id="only direct importers count for real tests",
        ),
        pytest.param(
            "runtime/sandbox/runner.py",
            "common/sql gateway/test_api.py simulation/test_lives.py test_smoke.py",
            "common/sql gateway test_smoke.py",
            id="the program of a subprocess counts as imported",
        ),
        pytest.param(
            "runtime/node/__main__.py",
            "docs/test_pages.py node/test_store.py test_smoke.py",
            "docs/test_pages.py node/test_store.py test_smoke.py",
            id="so does a package that is run, except by the launcher",
        ),
        pytest.param(
            "runtime/client/torpor/blocking.py",
            "common/sql test_smoke.py",
            "common/sql test_smoke.py",
            id="a conftest stands for its folder",
        ),
        pytest.param(
            "tests/launcher.py",
            "cluster/test_faults.py test_smoke.py",
            "cluster/test_faults.py test_smoke.py",
            id="a helper has importers too",
        ),
        ("runtime/gateway/new.py", "gateway test_smoke.py", "gateway test_smoke.py"),
        ("runtime/node/history/new.py", "node/history test_smoke.py", "node/history test_smoke.py"),
        ("configs/scenarios/drop/new.yaml", "sim test_smoke.py", "sim test_smoke.py"),
        (
            "tests/common/sql/test_new.py",
            "common/sql/test_new.py test_smoke.py",
            "common/sql/test_new.py test_smoke.py",
        ),
        ("configs/lock/run.txt", "test_smoke.py", "test_smoke.py"),
        ("README.md", "docs", "docs"),
    ],
)
def test_a_changed_file_chooses_its_folder_and_its_importers(
    file: str, compute: str, real: str
) -> None:
    write(file)
    assert (chosen("compute"), chosen("real")) == (compute, real)


def test_the_commits_of_the_branch_count_and_later_ones_of_the_base_do_not() -> None:
    write("sim/world.py")
    commit()
    git("switch", "--quiet", "--create", "feature", "HEAD~")
    Path("runtime/common/sql/lexer.py").rename("runtime/gateway/lexer.py")
    shutil.rmtree("tests/docs")
    commit()
    assert chosen("compute") == "common/sql gateway test_smoke.py"


def test_check_runs_no_test_if_nothing_has_changed() -> None:
    done = make_check()
    assert done.returncode == 0
    assert done.stdout.splitlines() == [
        "torpor: no compute tests to run for the changes since main",
        "torpor: no real tests to run for the changes since main",
    ]


def test_check_fails_for_an_unknown_base() -> None:
    done = make_check("BASE=mian")
    assert done.returncode != 0
    assert "cannot compare with mian" in done.stderr


@pytest.mark.parametrize(("tier", "passes"), [("quick", True), ("slow", False), ("real", False)])
def test_check_has_the_outcome_of_the_chosen_tests(tier: str, passes: bool) -> None:
    write("tests/common/sql/test_sql.py", f"def test_{tier}(): assert {passes}\n")
    done = make_check()
    assert ("1 passed" if passes else "1 failed") in done.stdout
    assert (done.returncode == 0) == passes
