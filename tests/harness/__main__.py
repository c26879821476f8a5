"""The harness's command line.

Exit codes: 0 all checks passed; 1 a check failed; 2 the arguments or this machine are unsuitable;
130 interrupted.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sys
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import trio

from runtime.rqlited.binary import RqlitedMissing, find_binary
from tests.harness import neighbour, storm
from tests.harness.chaos import workload as chaos
from tests.harness.chaos.checker import CheckerMissing
from tests.harness.endure import workload as endure
from tests.harness.network import unshare
from tests.harness.run import Run, Workload

WORKLOADS: Final[dict[str, Workload]] = {
    "chaos": chaos.WORKLOAD,
    "endure": endure.WORKLOAD,
    "storm": storm.WORKLOAD,
    "neighbour": neighbour.WORKLOAD,
}
UNSHARED: Final = "TORPOR_HARNESS_UNSHARED"
"""Set in the environment once the harness has restarted itself in private namespaces."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(2, f"{self.prog}: {message}\n")


def _minutes(least: float, text: str) -> float:
    with suppress(ValueError):
        if least <= (minutes := float(text)) <= 1440:
            return minutes
    raise argparse.ArgumentTypeError(f"a run takes {least:g} to 1440 minutes, not {text}")


def _parser() -> _Parser:
    parser = _Parser(prog="python -m tests.harness", epilog=__doc__)
    commands = parser.add_subparsers(dest="workload", required=True)
    for name, workload in WORKLOADS.items():
        command = commands.add_parser(name, help=workload.summary, description=workload.summary)
        command.add_argument(
            "--minutes",
            type=partial(_minutes, workload.least_minutes),
            default=workload.minutes,
            help=f"of load (default: {workload.minutes:g})",
        )
        command.add_argument("--seed", type=int, default=random.randrange(1_000_000))
        command.add_argument("--directory", type=Path, help="must not exist, and is kept")
        workload.add_arguments(command)
    return parser


def main() -> int:
    parser = _parser()
    options = parser.parse_args()
    workload = WORKLOADS[options.workload]
    unshared = UNSHARED in os.environ
    prefix = [] if unshared or not workload.namespaces else unshare(*workload.namespaces)
    if "--net" in workload.namespaces and not (unshared or prefix):
        parser.error("this machine gives a process no namespaces of its own (unshare, ip)")
    try:
        find_binary()
        if not unshared:
            workload.prepare()
        if prefix:
            os.environ[UNSHARED] = "1"
            os.execvp(prefix[0], [*prefix, sys.executable, "-m", "tests.harness", *sys.argv[1:]])
        directory = options.directory or Path(
            tempfile.mkdtemp(prefix=f"torpor-{options.workload}-")
        )
        directory.mkdir(parents=True, exist_ok=options.directory is None)
    except (RqlitedMissing, CheckerMissing) as missing:
        parser.error(str(missing))
    except OSError as error:
        parser.error(f"{error.filename}: {error.strerror}")
    run = Run(directory.resolve(), options, may_mount=unshared)
    code = trio.run(run.play, workload)
    if options.directory is None and not run.journal.failures:
        shutil.rmtree(directory)
    return code


if __name__ == "__main__":
    sys.exit(main())
