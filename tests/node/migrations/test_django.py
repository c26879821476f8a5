"""A recorded Django release does what Django's own ``migrate`` does. Django's settings are global,
so the checks in ``django_oracle.py`` run in a pytest of their own."""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import settings

from tests.docs.blocks import ROOT

pytestmark = pytest.mark.slow

EXAMPLES_PER_PROJECT = 25


def run_oracle(chosen: str, tmp_path: Path, **variables: str) -> None:
    file = Path(__file__).with_name("django_oracle.py")
    options = ["--noconftest", "-c", os.devnull, "-p", "no:cacheprovider", "--tb", "short"]
    command = [sys.executable, "-m", "pytest", *options, "--basetemp", tmp_path, file, "-k", chosen]
    subprocess.run(command, cwd=ROOT, env=os.environ | variables, check=True)


@pytest.mark.hypothesis
def test_generated_release_is_rejected_or_equals_djangos_migrate(tmp_path: Path) -> None:
    """``DJANGO_SEEDS=FIRST:END`` replays some projects."""
    first = 0 if settings().derandomize else secrets.randbelow(10**9)
    end = first + settings().max_examples // EXAMPLES_PER_PROJECT
    run_oracle("generated", tmp_path, DJANGO_SEEDS=os.environ.get("DJANGO_SEEDS", f"{first}:{end}"))


def test_release_that_may_differ_between_tenants_equals_djangos_migrate(tmp_path: Path) -> None:
    run_oracle("not generated", tmp_path)
