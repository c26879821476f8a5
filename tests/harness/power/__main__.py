"""Cuts the power of three real nodes during and right after each operation that changes files.

No acknowledged write or operation may be lost, and the cluster has to recover without an operator.
The run stops at the first failure, and keeps the nodes' logs and files.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import trio

from runtime.cli.spawned.node import until_interrupted
from tests.harness.journal import Journal, conclude
from tests.harness.machines import SHORT_LOGS, enter_namespaces
from tests.harness.power.operations import OPERATIONS
from tests.harness.power.run import plan, started


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.harness.power", description=__doc__)
    parser.add_argument("--cuts", type=int, default=100, help="(default: 100)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, help="aim only at these")
    options = parser.parse_args()
    enter_namespaces(parser.error)
    os.environ["PYTHONPATH"] = str(SHORT_LOGS)
    directory = Path(tempfile.mkdtemp(prefix="torpor-power-")).resolve()
    chance = random.Random(options.seed)
    cuts = plan(chance, options.only or list(OPERATIONS), options.cuts)
    finished = trio.Event()

    async def play() -> None:
        async with started(directory, journal, chance) as run:
            for cut in cuts:
                await run.play(cut, OPERATIONS[cut.operation])
            await run.check_everything()
        finished.set()

    with closing(Journal(directory / "journal.jsonl")) as journal:
        journal.log(f"seed {options.seed}, {options.cuts} cuts, {directory}")
        try:
            trio.run(until_interrupted, play)
        finally:
            sys.stdout.write(journal.report())
    if not finished.is_set():
        sys.stdout.write(f"interrupted; kept: {directory}\n")
        return 130
    return conclude(journal, directory)


if __name__ == "__main__":
    sys.exit(main())
