"""SQLAlchemy's own dialect suite against three real nodes, whose database falls asleep every 200
tests.

The suite's pytest plugin wants a process of its own; what it left out is counted here, and named
with its reason in ``sqlalchemy_suite/requirements.py``. On a SQLite file, by SQLAlchemy's own
driver and under the same requirements, as many tests pass.
"""

from __future__ import annotations

import os
import subprocess
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest
import trio

from tests.client.sqlalchemy_suite.requirements import (
    EVERY,
    NOT_SQLITE,
    REFUSED,
    SQLITE,
    WITHOUT,
    counts,
)
from tests.launcher import APP, cluster
from tests.waits import until_asleep

SUITE = Path(__file__).parent / "sqlalchemy_suite"
ROOT = Path(__file__).parents[2]
PASSED = 1165
"""The minimum number of tests that must pass. The exact number depends on the version of Python."""


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
async def test_R20_sqlalchemy_dialect_suite_passes_on_three_nodes_with_periodic_hibernation(
    tmp_path: Path,
) -> None:
    report = tmp_path / "report.xml"
    async with cluster(tmp_path, hibernation_timeout="3s") as nodes:
        first, *others = [node.gateway.removeprefix("http://") for node in nodes]
        peers = "&".join(f"peer={other}" for other in others)
        asking, ask = os.pipe()
        answer, answering = os.pipe()
        sleeps = 0

        async def let_it_sleep() -> None:
            nonlocal sleeps
            async with trio.lowlevel.FdStream(asking) as questions:
                while await questions.receive_some(1):
                    await until_asleep(nodes, "suite")
                    sleeps += 1
                    os.write(answering, b"!")

        command = [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-c",
            str(SUITE / "setup.cfg"),
            str(SUITE / "suite.py"),
        ]
        command += [
            "--dburi",
            f"torpor://:{nodes[0].key}@{first}/{APP}/suite?{peers}",
            f"--junit-xml={report}",
        ]
        command += ["-p", "no:cacheprovider"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(let_it_sleep)
            done = await trio.run_process(
                command,
                cwd=ROOT,
                env=os.environ | {"PYTHONPATH": str(ROOT), "TORPOR_SUITE_RESTS": f"{ask},{answer}"},
                pass_fds=(ask, answer),
                capture_stdout=True,
                stderr=subprocess.STDOUT,
                check=False,
            )
            for descriptor in (ask, answer):
                os.close(descriptor)
        os.close(answering)
    output = done.stdout.decode(errors="replace").replace(nodes[0].key, "KEY")
    assert done.returncode == 0, output[-20_000:]
    suite = ET.parse(report).getroot().find("testsuite")
    assert suite is not None
    run, failed, errors, skipped = (
        int(suite.attrib[name]) for name in ("tests", "failures", "errors", "skipped")
    )
    assert (failed, errors) == (0, 0)
    assert run - skipped >= PASSED
    assert sleeps == sum(counts(test.attrib["classname"]) for test in suite) // EVERY


def test_each_excluded_suite_requirement_is_listed_once_with_a_reason() -> None:
    names = [*WITHOUT, *NOT_SQLITE, *SQLITE]
    assert len(names) == len(set(names))
    assert all(len(reason) > 10 for reason in (*WITHOUT.values(), *REFUSED.values()))
