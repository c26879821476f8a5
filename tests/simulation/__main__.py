"""The commands of the simulation of the runtime: ``python -m tests.simulation --help``."""

from __future__ import annotations

import argparse
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from functools import partial
from multiprocessing import get_context
from pathlib import Path

from tests.ablations.runtime import BUGS
from tests.simulation import story
from tests.simulation.search import Results, search

_LIVES_OF_A_SEED = 50
_SHOWN = ("step", "fault", "response")


class _OutOfTime(BaseException):
    """Ends a search. Hypothesis would take an Exception for a failure of the life."""


def _of_seed(seed: int, **how: bool) -> tuple[Results, str]:
    results = Results()
    try:
        search(seed, _LIVES_OF_A_SEED, results, failures=Path("failures"), **how)
    except Exception as error:  # noqa: BLE001 (it is reported)
        return results.without_failure(), f"{error!r:.500}\n  {error.__notes__[-1]}"
    return results, ""


def _search(options: argparse.Namespace) -> int:
    seeds = range(options.first, options.first + -(-options.lives // _LIVES_OF_A_SEED))
    total = Results()
    failures = 0
    with ProcessPoolExecutor(options.jobs, get_context("fork")) as pool:
        outcomes = pool.map(partial(_of_seed, shrink=options.shrink, short=options.short), seeds)
        for seed, (results, failure) in zip(seeds, outcomes, strict=True):
            total.add(results)
            failures += bool(failure)
            print(f"seed {seed}: {results.lives} lives, {failure or 'no failure'}", flush=True)
    print(f"{failures} failures in {total}")
    return int(bool(failures))


def _replay(options: argparse.Namespace) -> int:
    def show(kind: str, line: str) -> None:
        if options.verbose or kind in _SHOWN:
            print(line if options.verbose else line[:200])

    with BUGS[options.bug]() if options.bug else nullcontext():
        digest = story.play(options.file, None if options.quiet else show)
    print(f"this life holds, and its digest is {digest}")
    return 0


def _bugs(options: argparse.Namespace) -> int:
    missed = 0
    for name in options.names or BUGS:
        began = time.process_time()

        def check_time(began: float = began) -> None:
            if time.process_time() > began + options.seconds:
                raise _OutOfTime

        results = Results(on_life=check_time)
        failures = Path("failures", name)
        try:
            with BUGS[name]():
                search(options.seed, 10_000, results, failures=failures, shrink=False)
        except _OutOfTime:
            missed += 1
            print(f"{name}: not found in {results.lives} lives", flush=True)
        except Exception as error:  # noqa: BLE001 (it is reported)
            seconds = time.process_time() - began
            # The failure counts only if the bug has caused it. Otherwise this raises.
            story.play(failures / f"life-{options.seed}.jsonl")
            print(f"{name}: found after {seconds:.0f} s: {error!r:.150}", flush=True)
    return int(bool(missed))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation")
    commands = parser.add_subparsers(required=True)

    command = commands.add_parser("search", help="play new lives; failures/ gets those that fail")
    command.add_argument("--lives", type=int, default=100)
    command.add_argument("--first", type=int, default=1, help="the first seed")
    command.add_argument("--jobs", type=int, default=2)
    command.add_argument("--shrink", action=argparse.BooleanOptionalAction, default=True)
    command.add_argument("--short", action="store_true", help="without the audit and its years")
    command.set_defaults(run=_search)

    command = commands.add_parser("replay", help="play a stored life, and print its story")
    command.add_argument("file", type=Path)
    command.add_argument("--verbose", action="store_true", help="also print logs and the bucket")
    command.add_argument("--quiet", action="store_true", help="print only the verdict")
    command.add_argument("--bug", choices=BUGS, help="put this bug back")
    command.set_defaults(run=_replay)

    command = commands.add_parser("bugs", help="put past bugs back, and search for each")
    command.add_argument("names", nargs="*", metavar="BUG")
    command.add_argument("--seed", type=int, default=1)
    command.add_argument("--seconds", type=float, default=60, help="of CPU time for each bug")
    command.set_defaults(run=_bugs)

    options = parser.parse_args()
    return options.run(options)


if __name__ == "__main__":
    sys.exit(main())
