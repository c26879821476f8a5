"""Records how long each test takes, so that the longest files of real tests can start first.

``.ci/run`` records every test in ``durations.tsv``, which git ignores. ``make durations`` runs this
module, which sums that record by tier and file into ``tests/durations.json``, which is committed.
"""

from __future__ import annotations

import json
import math
import sys
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

type Table = dict[str, dict[str, int]]
"""Seconds by tier, and then by the path of a file from the repository's root."""

TABLE: Final = Path(__file__).with_suffix(".json")
RECORD: Final = "TORPOR_DURATIONS"
"""An environment variable that names the file to which pytest appends a line for each test: its
tier, the seconds of its setup, call and teardown together, and its id, separated by tabs."""
ALONE_S: Final = 30.0
"""A file is named in the summary if the other processes have waited longer than this for its end."""


def load(path: Path = TABLE) -> Table:
    return json.loads(path.read_text(encoding="utf-8"))


def file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


def expected_seconds(table: Table, file: str, tiers: Iterable[str]) -> float:
    """Return how long the tests of these tiers take in this file. An unknown file counts as the
    longest, because a short file that starts too early delays nothing."""
    return sum(table.get(tier, {}).get(file, math.inf) for tier in tiers)


class Recorder:
    """A plugin that appends each test to the record as it ends, so that a run that is cut short
    leaves its durations too. Each test needs the user property ``tier``."""

    def __init__(self, record: Path) -> None:
        self._record = record
        self._seconds = defaultdict[str, float](float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration
        if report.when == "teardown":
            tier = dict(report.user_properties)["tier"]
            seconds = self._seconds.pop(report.nodeid)
            with self._record.open("a", encoding="utf-8") as record:
                record.write(f"{tier}\t{seconds:.3f}\t{report.nodeid}\n")


class Straggler:
    """A plugin for ``--dist loadfile`` that names a file which has decided the end of the run."""

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._ends[file_of(report.nodeid)] = report.stop

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if len(self._ends) < 2:
            return
        *_, previous, last = sorted(self._ends, key=self._ends.__getitem__)
        alone = self._ends[last] - self._ends[previous]
        if alone > ALONE_S:
            terminalreporter.write_line(
                f"{last} ran alone for the last {alone:.0f} s. "
                "Run `make durations` after CI, or split the file.",
                yellow=True,
            )


def summarize(record: str) -> Table:
    """Sum the lines of a record. A test that ran in several stages counts once, with its last run."""
    tests: dict[str, tuple[str, float]] = {}
    for line in record.splitlines():
        tier, seconds, nodeid = line.split("\t", 2)
        tests[nodeid] = (tier, float(seconds))
    sums = defaultdict[tuple[str, str], float](float)
    for nodeid, (tier, seconds) in tests.items():
        sums[tier, file_of(nodeid)] += seconds
    table: Table = {}
    for (tier, file), seconds in sums.items():
        table.setdefault(tier, {})[file] = math.ceil(seconds)
    return table


def main(record: Path) -> None:
    """Replace the tiers of the committed table that the record has, and print their sums."""
    if not record.exists():
        sys.exit(f"torpor: {record} is missing; .ci/run writes it")
    table = load() | summarize(record.read_text(encoding="utf-8"))
    TABLE.write_text(json.dumps(table, indent=2, sort_keys=True) + "\n", encoding="utf-8")
    for tier, files in table.items():
        longest = max(files, key=files.__getitem__)
        print(f"{tier}: {sum(files.values())} s, of which {files[longest]} s in {longest}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
