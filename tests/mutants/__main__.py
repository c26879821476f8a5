"""Draws mutants from folders or files, and prints each that the tests which only compute do not
catch. It is `untested` if it makes no difference in any test, and `survives` if those tests pass.
Survivors do not fail the run, because some are equivalent to the original code."""

from __future__ import annotations

import argparse
import os
import random
import re
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Final

import pytest

from tests.mutants.mutations import Mutant, install, mutants_of
from tests.mutants.trials import Trials

RUNTIME: Final = (
    "runtime/node/history",
    "runtime/node/rqlited",
    "runtime/node/changes",
    "runtime/gateway/database",
    "runtime/gateway/routing",
    "runtime/common/pages",
)
"""The folders of the runtime that write, sync, build or read a tenant's data."""


def _drawn(target: str, options: argparse.Namespace) -> list[Mutant]:
    """Return the sample of the mutants of a folder, a file, or the lines ``FILE:1,2,3``."""
    name, _, lines = target.partition(":")
    path = Path(name)
    mutants = [
        mutant
        for file in (sorted(path.rglob("*.py")) if path.is_dir() else [path])
        for mutant in mutants_of(file)
        if re.search(options.only, mutant.change)
        and (not lines or str(mutant.line) in lines.split(","))
    ]
    size = min(options.sample or len(mutants), len(mutants))
    return sorted(random.Random(options.seed).sample(mutants, size))


def _tests_of(target: str) -> list[str]:
    """Return the folders of tests that are likely to catch the mutants of ``target``."""
    parts = Path(target).parts
    if parts[0] == "protocol":
        return ["tests/protocol", "tests/sim"]
    shared = ("common/sql", "sandbox", "simulation")
    folders = [Path("tests", *parts[1:3]), *(Path("tests", folder) for folder in shared)]
    return [str(folder) for folder in folders if folder.is_dir()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", help="folders, files or FILE:LINE,LINE")
    parser.add_argument("--sample", type=int, default=0, help="mutants of each target; 0: all")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes")
    parser.add_argument("--only", default="", help="a regular expression, such as 'catches|sync'")
    parser.add_argument("--seconds", type=float, default=10, help="of tests, for each mutant")
    parser.add_argument("--tests", nargs=argparse.REMAINDER, help="the arguments for pytest")
    options = parser.parse_args()
    engine = [
        str(path) for path in sorted(Path("protocol").glob("[a-z]*")) if path.suffix in ("", ".py")
    ]
    targets = options.targets or [*engine, *RUNTIME]
    target_of = {mutant: target for target in targets for mutant in _drawn(target, options)}
    tests = options.tests or sorted({tests for target in targets for tests in _tests_of(target)})
    tiers = [] if "--tier" in tests else ["--tier", "quick", "--tier", "slow"]
    counts = {target: Counter[str]() for target in targets}

    # pytest captures the standard output while the trials run.
    with os.fdopen(os.dup(1), "w", 1) as output, tempfile.TemporaryDirectory() as temporary:

        def report(mutant: Mutant, verdict: str) -> None:
            counts[target_of[mutant]][verdict] += 1
            if verdict != "caught":
                output.write(f"{verdict} {mutant}\n")

        os.environ["HYPOTHESIS_PROFILE"] = "mutants"
        os.environ["PYTEST_DEBUG_TEMPROOT"] = temporary  # A killed fork does not delete its files.
        install([*target_of])
        trials = Trials([*target_of], options.jobs, options.seconds, report)
        quiet = ["-qq", "--tb=line", "-p", "no:cacheprovider", "--timeout=0"]
        status = pytest.main([*quiet, *tiers, *tests], [trials])
        for test in trials.failing:
            output.write(f"not used, because it fails without a mutant: {test}\n")
        for target, count in counts.items():
            output.write(f"{target}: {count['caught']} of {count.total()} caught\n")
    return status


if __name__ == "__main__":
    sys.exit(main())
