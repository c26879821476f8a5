"""Makes one of three real nodes sick, while clients that never retry use them through HAProxy.

Soon after the fault no request may fail, the status has to name the node, and afterwards the node
has to return without an operator. If the case `dead` is among those given, the median write of the
others may take at most twice as long. A run that fails keeps the nodes' logs and files.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import trio

from runtime.cli.spawned.node import until_interrupted
from tests.harness.journal import Journal, conclude
from tests.harness.machines import enter_namespaces
from tests.harness.sick.cases import CASES
from tests.harness.sick.run import CHECKED_SECONDS, started


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.harness.sick", description=__doc__)
    parser.add_argument("cases", nargs="*", help=f"of {', '.join(CASES)} (default: all)")
    parser.add_argument(
        "--seconds",
        type=float,
        default=CHECKED_SECONDS,
        help="for which a fault goes on once no request may fail (default: %(default)g)",
    )
    options = parser.parse_args()
    if unknown := [name for name in options.cases if name not in CASES]:
        parser.error(f"there is no case {unknown[0]}: choose from {', '.join(CASES)}")
    enter_namespaces(parser.error)
    directory = Path(tempfile.mkdtemp(prefix="torpor-sick-")).resolve()
    finished = trio.Event()

    async def play() -> None:
        async with started(directory, journal) as run:
            for name in options.cases or CASES:
                await run.play(CASES[name], options.seconds)
            run.compare_with_dead_node()
        finished.set()

    with closing(Journal(directory / "journal.jsonl")) as journal:
        journal.log(f"the logs are in {directory}")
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
