"""``make mutants`` on a small project, whose tests notice some mistakes and miss others."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

CODE = """
def pay(account, amount):
    if amount > account["balance"] or account["frozen"]:
        return
    account["log"].append(min(amount, 100))
    try:
        account["notify"]()
    except KeyError:
        pass


def wait(queue):
    while queue:
        queue.pop()
"""
TESTS = """
import pytest
from bank import pay, wait


def test_payments():
    account = {"balance": 5, "frozen": False, "log": []}
    pay(account, 9)
    assert account["log"] == []
    pay(account, 5)
    assert len(account["log"]) == 1


def test_failed_notification():
    with pytest.raises(ZeroDivisionError):
        pay({"balance": 5, "frozen": False, "log": [], "notify": lambda: 1 / 0}, 1)


def test_wait():
    wait([1])


def test_broken():
    pay({"balance": 5, "frozen": True}, 1)
    assert False
"""


@pytest.mark.slow
def test_only_the_mutants_that_no_passing_test_notices_are_printed(tmp_path: Path) -> None:
    (tmp_path / "bank.py").write_text(CODE)
    (tmp_path / "test_bank.py").write_text(TESTS)
    (tmp_path / "conftest.py").write_text(
        'def pytest_addoption(parser): parser.addoption("--tier")'
    )
    done = subprocess.run(
        [sys.executable, "-m", "tests.mutants", "bank.py", "--tests", "test_bank.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert [line for line in done.stdout.splitlines() if line] == [
        "untested bank.py:3 always False: account['frozen']",
        "survives bank.py:5 max for min: min(amount, 100)",
        "not used, because it fails without a mutant: test_bank.py::test_broken",
        "bank.py: 6 of 8 caught",
    ]
    assert (tmp_path / "bank.py").read_text() == CODE
