"""Runs one scenario in two processes with different hash seeds, and compares the traces.

A difference usually means that the order of a set, or a real clock, has influenced the run.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from sim.world.trace import first_divergence

ROOT: Final = Path(__file__).resolve().parents[2]
HASH_SEEDS: Final = ("1", "4711")


def divergence(scenario: Path) -> str | None:
    """Run a scenario file twice, and describe the first difference between the traces. Return None
    if they are equal."""
    with tempfile.TemporaryDirectory() as directory:
        traces = [Path(directory) / f"trace-{seed}" for seed in HASH_SEEDS]
        for seed, trace in zip(HASH_SEEDS, traces, strict=True):
            _play(scenario, seed, trace)
        left, right = (trace.read_text(encoding="utf-8").splitlines() for trace in traces)
    return first_divergence(left, right)


def _play(scenario: Path, hash_seed: str, trace: Path) -> None:
    command = [
        sys.executable,
        "-m",
        "sim",
        "scenario",
        str(scenario.resolve()),
        "--trace",
        str(trace),
    ]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    # Ignore the exit code. A scenario that fails does so in both processes, and their traces can
    # still be compared.
    subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.DEVNULL, check=False)
