"""Runs tests with one mutant at a time.

pytest collects the tests once. They run once without a mutant, which shows in which of them each
mutant would make a difference. Then each mutant gets a fork, which runs only those tests
until one fails. The parent runs no test, so no fork finds a result in a cache."""

from __future__ import annotations

import gc
import importlib
import os
import pickle
import resource
import signal
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate, groupby, zip_longest
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest
from _pytest.runner import runtestprotocol

from tests.mutants.mutations import SWITCHES, Mutant

_MEMORY_BYTES: Final = 8 << 30
"""The limit of a fork's memory, so that a mutant which allocates without end harms nobody."""
_OWN_WEIGHT: Final = 20
"""A test of a mutant's own folder is taken to be this many times as likely to catch it."""
_SLOWER: Final = 5
_SPARE_CPU_S: Final = 2.0
_SPARE_S: Final = 20.0
"""A test hangs if it takes ``_SLOWER`` times as long as without the mutant, and this much more. The
limit of CPU time is the lower one, because it does not depend on what else the machine does."""


class _Run(NamedTuple):
    """One test's run without a mutant."""

    seconds: float
    cpu_seconds: float
    test: int
    """The test's index among the collected ones."""
    passed: bool
    differing: set[int]


def _in_forks(tasks: Sequence[Callable[[], Any]], jobs: int) -> Iterator[tuple[int, Any]]:
    """Run each task in a fork, ``jobs`` at a time. Yield its index and its result, which is None if
    the fork has died. The processes that a fork leaves are killed."""
    waiting = [*enumerate(tasks)]
    running: dict[int, tuple[int, Any]] = {}
    try:
        while waiting or running:
            while waiting and len(running) < jobs:
                index, task = waiting.pop(0)
                file = tempfile.TemporaryFile()  # noqa: SIM115 (it is closed below)
                running[_fork(task, file)] = index, file
            pid, status = os.wait()
            with suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)
            index, file = running.pop(pid)
            with file:
                file.seek(0)
                yield index, None if status else pickle.load(file)
    finally:
        for pid in running:
            os.kill(pid, signal.SIGKILL)


def _fork(task: Callable[[], Any], file: Any) -> int:
    if pid := os.fork():
        return pid
    try:
        os.setpgid(0, 0)
        resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES, _MEMORY_BYTES))
        pickle.dump(task(), file)
        file.flush()
        os._exit(0)
    finally:
        os._exit(1)


def _passes(item: pytest.Item, following: pytest.Item | None) -> bool:
    reports = runtestprotocol(item, log=False, nextitem=following)
    return not any(report.failed for report in reports)


class Trials:
    """A plugin that replaces pytest's loop over the tests.

    Args:
        mutants: Those that :func:`tests.mutants.mutations.install` has got.
        jobs: The number of forks that run at a time.
        seconds: A mutant survives once tests of this much CPU time have passed with it.
        report: Gets each mutant with its verdict, as soon as that is known.
    """

    def __init__(
        self,
        mutants: Sequence[Mutant],
        jobs: int,
        seconds: float,
        report: Callable[[Mutant, str], None],
    ) -> None:
        self._mutants = mutants
        self._jobs = jobs
        self._seconds = seconds
        self._report = report
        self._items: list[pytest.Item] = []
        self.failing: list[str] = []
        """The tests that fail without a mutant, and are therefore not used."""

    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.testsfailed or not session.items:
            return None  # pytest reports that the collection has failed.
        self._items = session.items
        # Otherwise each fork would import this for a fixture, and copy the heap in a collection.
        importlib.import_module("runtime.cli.spawned.node")
        gc.freeze()
        runs = self._runs_by_mutant()
        for number, mutant in enumerate(self._mutants):
            if number not in runs:
                self._report(mutant, "untested")
        numbers = sorted(runs)
        tasks = [partial(self._try, number, runs[number]) for number in numbers]
        for index, verdict in _in_forks(tasks, self._jobs):
            self._report(self._mutants[numbers[index]], verdict or "caught")
        return True

    def _runs_by_mutant(self) -> dict[int, list[_Run]]:
        """Run all tests, a file in each fork. Return the runs in which each mutant would have made
        a difference, in the order in which to try them."""
        indices = range(len(self._items))
        files = [[*tests] for _, tests in groupby(indices, lambda test: self._items[test].path)]
        runs: dict[int, list[_Run]] = defaultdict(list)
        for index, of_file in _in_forks([partial(self._run, tests) for tests in files], self._jobs):
            if of_file is None:
                self.failing.append(str(Path(self._items[files[index][0]].path).name))
            for run in of_file or ():
                if not run.passed:
                    self.failing.append(self._items[run.test].nodeid)
                for number in run.differing if run.passed else ():
                    runs[number].append(run)
        return {
            number: sorted(found, key=partial(self._rank, self._mutants[number]))
            for number, found in runs.items()
        }

    def _rank(self, mutant: Mutant, run: _Run) -> float:
        """Put the quickest tests first, and prefer those of the mutant's own folder."""
        is_own = Path(mutant.path).parent.name in self._items[run.test].path.parts
        return run.cpu_seconds / (_OWN_WEIGHT if is_own else 1)

    def _run(self, tests: list[int]) -> list[_Run]:
        items = [self._items[test] for test in tests]
        runs: list[_Run] = []
        for test, item, following in zip_longest(tests, items, items[1:]):
            SWITCHES.differing = set()
            began = time.monotonic()
            cpu_began = time.process_time()
            passed = _passes(item, following)
            seconds = time.monotonic() - began, time.process_time() - cpu_began
            runs.append(_Run(*seconds, test, passed, SWITCHES.differing))
        return runs

    def _try(self, number: int, runs: list[_Run]) -> str:
        """Return the verdict on a mutant. If a test hangs, a signal ends the process instead."""
        SWITCHES.active = number
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        spent = accumulate((run.cpu_seconds for run in runs), initial=0.0)
        chosen = [run for run, before in zip(runs, spent, strict=False) if before < self._seconds]
        items = [self._items[run.test] for run in chosen]
        for run, item, following in zip_longest(chosen, items, items[1:]):
            signal.setitimer(signal.ITIMER_PROF, _SLOWER * run.cpu_seconds + _SPARE_CPU_S)
            signal.setitimer(signal.ITIMER_REAL, _SLOWER * run.seconds + _SPARE_S)
            if not _passes(item, following):
                return "caught"
        return "survives"
