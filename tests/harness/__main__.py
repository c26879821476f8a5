"""``python -m tests.harness``: five real nodes under clients and faults, and a verdict."""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import trio

from runtime.rqlited.binary import RqlitedMissing, find_binary
from tests.harness.checker import CheckerMissing, build
from tests.harness.network import alone
from tests.harness.run import Run

ALONE: Final = "TORPOR_CHAOS_ALONE"
"""In the environment of a run that has namespaces of its own."""
UNFIT: Final = 2


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(UNFIT, f"{self.prog}: {message}\n")


def _minutes(text: str) -> float:
    with suppress(ValueError):
        if 0.5 <= (minutes := float(text)) <= 1440:
            return minutes
    raise argparse.ArgumentTypeError(f"a run takes 0.5 to 1440 minutes, not {text}")


def main(arguments: Sequence[str] | None = None) -> int:
    """0: all answers fit together. 1: something is wrong. 2: this machine or the arguments are
    unfit."""
    parser = _Parser(prog="python -m tests.harness", description=(__doc__ or "").partition(": ")[2])
    parser.add_argument("--minutes", type=_minutes, default=10.0, help="of faults (10)")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--directory", type=Path, help="must not exist, and is kept")
    chosen = parser.parse_args(arguments)
    if ALONE not in os.environ:
        command = alone("--net", "--mount")
        if not command:
            parser.error("this machine gives a process no namespaces of its own (unshare, ip)")
        # Only out here can Go fetch what the checker needs. A failure is reported inside.
        with tempfile.TemporaryDirectory() as place, suppress(CheckerMissing):
            build(Path(place))
        os.environ[ALONE] = "1"
        again = [*command, sys.executable, "-m", "tests.harness", *(arguments or sys.argv[1:])]
        os.execvp(again[0], again)
    directory: Path = chosen.directory or Path(tempfile.mkdtemp(prefix="torpor-chaos-"))
    try:
        find_binary()
        directory.mkdir(parents=True, exist_ok=chosen.directory is None)
        checker = build(directory)
    except (RqlitedMissing, CheckerMissing) as missing:
        parser.error(str(missing))
    except OSError as error:
        parser.error(f"{directory}: {error.strerror}")
    run = Run(directory.resolve(), chosen.minutes * 60, chosen.seed, checker)
    code = trio.run(run.play)
    if chosen.directory is None and not run.wrong:
        shutil.rmtree(directory)
    return code


if __name__ == "__main__":
    sys.exit(main())
