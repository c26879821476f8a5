"""Runs ``python -m tests.bench`` for the tests of the benchmarks."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import trio

from tests.cli.spawned.leftovers import REPOSITORY, leftovers


async def bench(directory: Path, *arguments: str) -> tuple[int, Any]:
    """Exit code, and the one JSON object. What it starts is below ``directory``."""
    done = await trio.run_process(
        [sys.executable, "-m", "tests.bench", *arguments, "--json"],
        cwd=REPOSITORY,
        env=os.environ | {"TMPDIR": str(directory)},
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        stdin=subprocess.DEVNULL,
    )
    assert leftovers(directory) == []
    assert not any(directory.iterdir())  # noqa: ASYNC240
    # After a failure, the output is empty or has the nodes' logs.
    assert done.stdout.startswith(b'{"bench"'), (done.stderr + done.stdout).decode()
    return done.returncode, json.loads(done.stdout)
