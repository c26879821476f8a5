"""What is laid over each planted mistake: the tests of the engine, the scenarios that are kept, and
a seed of every family; then more seeds. A mistake is noticed by what holds
without it, and by nothing else.

All of it is played once without a mistake, to see what holds, how long it takes, and to which of
the places it gets. After that each mistake has a process of its own, forked with everything loaded:
the function gets the mistaken code, and whatever gets there is played, the shortest first."""

from __future__ import annotations

import builtins
import gc
import os
import pickle
import re
import resource
import signal
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from time import process_time
from types import CodeType, FunctionType
from typing import Final

import pytest
from _pytest.runner import runtestprotocol
from attrs import define, evolve, field

from sim.scenario import loader
from sim.scenario.play import play
from sim.scenario.scenario import Scenario
from sim.search import fuzz
from sim.world.trace import NoTrace
from tests.mutants.plant import MARK, Mistake, marked

LONGEST: Final = 30.0
"""Seconds of CPU time beyond which what takes one is endless."""
MEMORY: Final = 4 << 30
"""Bytes that an endless loop may take until then."""
NUMBER: Final = re.compile(r"[FPR]\d+")
EARLIER: Final = 10
"""A test of the same invariant is played as early as one that is so many times shorter."""
Planted = tuple[Path, Mistake]


@define
class Check:
    """One test or scenario. ``play``: says what it noticed, or nothing."""

    name: str
    play: Callable[[], str]
    took: float = 0.0
    reached: set[int] = field(factory=set[int])
    """The mistakes to whose places it gets, by their numbers in the list."""


def kept() -> Iterator[tuple[str, Scenario]]:
    """They come without their digests, which any change moves."""
    for path in sorted([*loader.SCENARIOS.glob("*.yaml"), *loader.CORPUS.glob("*.yaml")]):
        yield f"scenario {path.stem}", evolve(loader.load(path), digest="")


def generated(seed: int) -> Iterator[tuple[str, Scenario]]:
    for profile in ("cluster", "creations", *fuzz.GENERATORS):
        yield f"{profile}, seed {seed}", fuzz.scenario(seed, profile)


def verdict(scenario: Scenario) -> str:
    return play(scenario, trace=NoTrace()).failure


class _Session:
    """In place of the next test: what the whole session has set up stays."""

    def __init__(self, session: pytest.Session) -> None:
        self.session = session

    def listchain(self) -> list[pytest.Session]:
        return [self.session]


def test(item: pytest.Item) -> str:
    after: pytest.Item = _Session(item.session)  # type: ignore[assignment]
    for report in runtestprotocol(item, log=False, nextitem=after):
        if report.failed:
            return str(report.longrepr).strip().splitlines()[-1]
    return ""


@define
class Net:
    """``tests``: as pytest has collected them. ``seconds``: of CPU time for each mistake. ``jobs``:
    mistakes judged at a time."""

    planted: list[Planted]
    tests: list[pytest.Item]
    seconds: float
    jobs: int
    scenarios: bool = True
    checks: list[Check] = field(factory=list[Check])
    mistaken: list[CodeType] = field(factory=list[CodeType])
    """The module of each, made at the beginning: somebody may edit the files meanwhile."""

    def __attrs_post_init__(self) -> None:
        self.mistaken = [
            compile(mistake.planted(path.read_bytes()), str(path), "exec")
            for path, mistake in self.planted
        ]
        self.checks = [Check(item.name, partial(test, item)) for item in self.tests]
        if self.scenarios:
            self.checks += [
                Check(name, partial(verdict, one)) for name, one in (*kept(), *generated(1))
            ]
        self._play_all()

    def _play_all(self) -> None:
        """Once, as they are, by ``jobs`` processes."""
        pipes = [os.pipe() for _ in range(self.jobs)]
        for part, (out, into) in enumerate(pipes):
            if not os.fork():
                os.close(out)
                mark(self.planted)
                with os.fdopen(into, "wb") as pipe:
                    pickle.dump([_reach(check) for check in self.checks[part :: self.jobs]], pipe)
                os._exit(0)
            os.close(into)
        for part, (out, _into) in enumerate(pipes):
            with os.fdopen(out, "rb") as pipe:
                for check, (why, check.took, check.reached) in zip(
                    self.checks[part :: self.jobs], pickle.load(pipe), strict=True
                ):
                    assert not why, f"{check.name} does not hold without any mistake: {why}"
        for _ in pipes:
            os.wait()

    def judge(self, report: Callable[[int, str], None]) -> None:
        """Say of each mistake, by its number in the list, who noticed it and how, or nothing."""
        waiting, running = list(range(len(self.planted))), dict[int, tuple[int, int]]()
        while waiting or running:
            if waiting and len(running) < self.jobs:
                number = waiting.pop(0)
                out, into = os.pipe()
                if not (pid := os.fork()):
                    self._judge(number, into)
                os.close(into)
                running[pid] = number, out
                continue
            pid, status = os.wait()
            number, out = running.pop(pid)
            with os.fdopen(out) as said:
                report(number, "an endless loop" if status else said.read())

    def _judge(self, number: int, into: int) -> None:
        """In a process of its own, which ends here."""
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, 1)
        os.dup2(nowhere, 2)
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY))
        try:
            path, mistake = self.planted[number]
            swap(path, mistake, self.mistaken[number])
            why = self.noticed(number)
        except BaseException as error:  # noqa: BLE001 (whatever it is, it does not come without the mistake)
            why = repr(error)
        os.write(into, " ".join(why.split())[:300].encode())
        os._exit(0)

    def noticed(self, number: int) -> str:
        begun = process_time()
        for name, checks in self._reaching(number):
            if process_time() - begun > self.seconds:
                break
            signal.setitimer(signal.ITIMER_VIRTUAL, LONGEST)
            if why := checks():
                return f"{name}: {why}"
        return ""

    def _reaching(self, number: int) -> Iterator[tuple[str, Callable[[], str]]]:
        """What gets there, the shortest first; then more seeds, without end. Nothing where nothing
        does. Some places are reached by more than there is time for. So a test comes earlier if it
        proves an invariant that the file cites."""
        cited = set(NUMBER.findall(self.planted[number][0].read_text("utf-8")))
        reaching = sorted(
            (check for check in self.checks if number in check.reached),
            key=lambda check: (
                check.took / (EARLIER if cited & {*NUMBER.findall(check.name)} else 1)
            ),
        )
        yield from ((check.name, check.play) for check in reaching)
        for seed in count(2) if reaching and self.scenarios else ():
            yield from ((name, partial(verdict, one)) for name, one in generated(seed))


_REACHED: Final = set[int]()


def _reach(check: Check) -> tuple[str, float, set[int]]:
    """What it says, how long it takes, where it gets."""
    _REACHED.clear()
    begun = process_time()
    why = check.play()
    return why, process_time() - begun, set(_REACHED)


def mark(planted: list[Planted]) -> None:
    """From now on it is noted when a place is reached. Nothing else changes."""
    setattr(builtins, MARK, _REACHED.add)
    for path in {path for path, _ in planted}:
        here = {number: mistake for number, (other, mistake) in enumerate(planted) if other == path}
        code = compile(marked(path.read_bytes(), here), str(path), "exec")
        for mistake in here.values():
            swap(path, mistake, code)


def swap(path: Path, mistake: Mistake, module: CodeType) -> None:
    """From now on the mistake's function does what it does in ``module``, wherever it is known
    already."""
    code = max(
        (
            one
            for one in _functions(module)
            if one.co_name == mistake.function and one.co_firstlineno <= mistake.line
        ),
        key=lambda one: one.co_firstlineno,
    )
    for one in gc.get_objects():
        if (
            type(one) is FunctionType
            and one.__code__.co_firstlineno == code.co_firstlineno
            and one.__code__.co_filename == str(path)
        ):
            one.__code__ = code


def _functions(code: CodeType) -> Iterator[CodeType]:
    """Of a module and its classes."""
    for one in code.co_consts:
        if isinstance(one, CodeType):
            yield one
            yield from _functions(one)
