"""Tests a random sample of mutants with mutmut, and prints each one that no test has noticed.

``[tool.mutmut]`` in pyproject.toml names the modules and their tests. Everything happens in a
temporary copy of the tree, so even a run that is killed leaves no mutant in the working tree.
The same seed gives the same sample for as long as those modules do not change.

Survivors do not fail the run, because many mutants are equivalent to the original.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import threading
from collections import Counter
from contextlib import chdir, suppress
from pathlib import Path
from typing import Final

import psutil

# mutmut has no option for a sample, so this uses its internal functions, and its version is pinned.
from mutmut import __main__ as mutmut
from mutmut.mutation.diff_apply import get_diff_for_mutant
from mutmut.stats import status_by_exit_code
from mutmut.workers import isolation

ROOT: Final = Path(__file__).resolve().parents[2]


def register_timeout(pid: int, timeout_s: float) -> None:
    """End a mutant that hangs. This replaces mutmut's function, which signals the pid even if the
    mutant has exited minutes ago and the pid now belongs to another program. psutil checks that."""
    process = psutil.Process(pid)

    def end() -> None:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(signal.SIGXCPU)

    timer = threading.Timer(timeout_s, end)
    timer.daemon = True
    timer.start()


def generate(patterns: list[str], jobs: int) -> list[str]:
    """Write all mutants, and return the sorted names of those that match, or of all."""
    with mutmut.CatchOutput(spinner_title="Listing mutants"):
        mutmut.copy_src_dir()
        mutmut.create_mutants(jobs)
    mutants, _ = mutmut.collect_source_file_mutation_data(mutant_names=patterns)
    return sorted(name for _, name, _ in mutants)


def report(sample: list[str], total: int) -> None:
    """Print the change of each mutant that has not failed a test, and then the counts."""
    counts = Counter[str]()
    mutants, _ = mutmut.collect_source_file_mutation_data(mutant_names=sample)
    for module, name, exit_code in mutants:
        status = status_by_exit_code[exit_code]
        counts[status] += 1
        if status not in ("killed", "not checked"):
            sys.stdout.write(f"\n{status}: {name}\n{get_diff_for_mutant(name, path=module.path)}\n")
    summary = ", ".join(f"{status}: {count}" for status, count in counts.most_common())
    sys.stdout.write(f"\n{len(sample)} of {total} mutants; {summary}\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("patterns", nargs="*", help="only these mutants, such as '*.batch.*'")
    parser.add_argument("--sample", type=int, required=True, help="the number of mutants")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--jobs", type=int, required=True, help="the number of processes")
    options = parser.parse_args()
    if options.sample < 1:
        parser.error("the sample needs at least one mutant")
    isolation.register_timeout = register_timeout
    with tempfile.TemporaryDirectory(prefix="torpor-mutants-") as copy, chdir(copy):
        for folder in ("runtime", "tests"):
            shutil.copytree(ROOT / folder, folder, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "pyproject.toml", copy)
        os.environ["HYPOTHESIS_PROFILE"] = "mutants"
        os.environ["PYTEST_DEBUG_TEMPROOT"] = copy  # A killed pytest does not delete its files.
        names = generate(options.patterns, options.jobs)
        sample = random.Random(options.seed).sample(names, min(options.sample, len(names)))
        mutmut.cli(["run", "--max-children", str(options.jobs), *sample], standalone_mode=False)
        report(sample, len(names))


if __name__ == "__main__":
    main()
