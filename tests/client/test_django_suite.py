"""Django's own tests of databases, against a real node.

They come with Django's source, which ``make django-tests`` unpacks. What fails, although it passes
with a SQLite file, has to be named in ``django_suite/differences.py``.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from tests.client.django_suite.differences import explained
from tests.launcher import APP, single_node

ROOT = Path(__file__).parents[2]
THEIRS = Path(sys.prefix) / "django-tests"
SETTINGS = Path(__file__).with_name("django_suite")

QUERIES = """
    basic transactions transaction_hooks lookup expressions aggregation model_fields db_functions
    queries timezones
"""
SCHEMAS = "schema introspection backends"
MIGRATIONS = "migrations inspectdb indexes constraints"
RELATIONS = """
    many_to_one many_to_many one_to_one delete delete_regress prefetch_related select_related
    model_inheritance model_regress bulk_create get_or_create update defer ordering raw_query
    annotations aggregation_regress expressions_case expressions_window dates datetimes
    multiple_database fixtures serializers field_defaults
"""


@pytest.mark.real
@pytest.mark.long
@pytest.mark.parametrize(
    ("labels", "passed"),
    [
        pytest.param(QUERIES, 1900, id="queries"),
        pytest.param(SCHEMAS, 390, id="schemas"),
        pytest.param(MIGRATIONS, 900, id="migrations"),
        pytest.param(RELATIONS, 1300, id="relations"),
    ],
)
async def test_R21_django_test_suite_passes_except_for_the_listed_differences(
    tmp_path: Path, labels: str, passed: int
) -> None:
    assert THEIRS.is_dir(), "make django-tests"
    report = tmp_path / "report.json"
    async with single_node(tmp_path, hibernation_timeout="1h") as node:
        host = node.gateway.removeprefix("http://")
        options = ["--settings", "torpor_settings", "--parallel", "1", "--noinput"]
        given = {
            "PYTHONPATH": f"{SETTINGS}{os.pathsep}{ROOT}",
            "TMPDIR": str(tmp_path),
            "TORPOR_SUITE": f"torpor://{host}/{APP}/",
            "TORPOR_KEY": node.key,
            "TORPOR_SUITE_REPORT": str(report),
        }
        done = await trio.run_process(
            [sys.executable, "runtests.py", *options, *labels.split()],
            cwd=THEIRS,
            env=os.environ | given,
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            check=False,
        )
    assert done.returncode == 0, done.stdout.decode(errors="replace")[-5000:]
    result = json.loads(report.read_text())
    unexplained = [
        f"{test}\n{trace}" for test, trace in result["failed"] if not explained(test, trace)
    ]
    assert not unexplained, "\n".join(unexplained)
    assert result["passed"] >= passed
