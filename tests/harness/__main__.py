"""Five real nodes under clients and faults; porcupine checks what the clients saw.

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
from contextlib import closing, suppress
from pathlib import Path
from typing import NoReturn

import trio

from runtime.cli.spawned.node import until_interrupted
from runtime.node.rqlited.binary import RqlitedMissing, find_binary
from tests.harness.chaos.checker import CheckerMissing, build
from tests.harness.chaos.workload import Run
from tests.harness.journal import Journal
from tests.harness.machines import UNSHARED, enter_namespaces


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(2, f"{self.prog}: {message}\n")


def _minutes(text: str) -> float:
    with suppress(ValueError):
        if 0.5 <= (minutes := float(text)) <= 1440:
            return minutes
    raise argparse.ArgumentTypeError(f"a run takes 0.5 to 1440 minutes, not {text}")


def _parser() -> _Parser:
    parser = _Parser(prog="python -m tests.harness", description=__doc__)
    parser.add_argument("--minutes", type=_minutes, default=4.0, help="of faults (default: 4)")
    parser.add_argument(
        "--delay", type=float, default=20.0, help="ms between two nodes, each way (default: 20)"
    )
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--directory", type=Path, help="must not exist, and is kept")
    return parser


def main() -> int:
    parser = _parser()
    options = parser.parse_args()
    try:
        if UNSHARED not in os.environ:
            if options.directory:  # A wrong argument is reported even on an unsuitable machine.
                options.directory.mkdir(parents=True)
            with tempfile.TemporaryDirectory() as scratch:
                build(Path(scratch))  # fills Go's module cache, which needs this machine's network
            enter_namespaces(parser.error)
        find_binary()
        directory = options.directory or Path(tempfile.mkdtemp(prefix="torpor-chaos-"))
    except (RqlitedMissing, CheckerMissing) as missing:
        parser.error(str(missing))
    except OSError as error:
        parser.error(f"{error.filename}: {error.strerror}")

    with closing(Journal(directory / "journal.jsonl")) as journal:
        journal.log(f"seed {options.seed}, {options.minutes:g} minutes, {directory}")
        seconds, delay = 60 * options.minutes, options.delay / 1000
        run = Run(directory.resolve(), journal, options.seed, seconds, delay)
        try:
            trio.run(until_interrupted, run.play)
        finally:
            sys.stdout.write(journal.report())
    if journal.failures:
        again = f"--minutes {options.minutes:g} --delay {options.delay:g} --seed {options.seed}"
        sys.stdout.write(f"kept: {directory}\nagain: python -m tests.harness {again}\n")
        return 1
    if options.directory is None:
        shutil.rmtree(directory)
    sys.stdout.write("all checks passed\n" if run.finished else "interrupted\n")
    return 0 if run.finished else 130


if __name__ == "__main__":
    sys.exit(main())
