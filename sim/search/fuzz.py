"""Runs generated scenarios in search of failures.

A seed's meaning changes with the generators and the engine, so a failure is never kept as a number.
Its scenario is saved as a file, and shrunk when the search is over.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from attrs import Factory, define

from sim.generators import (
    apart,
    balancing,
    basic,
    calm,
    cluster,
    creations,
    drops,
    durability,
    healing,
    histories,
    late,
    lives,
    members,
    operators,
    pauses,
    replacements,
    restores,
    rollbacks,
    unhealthy,
    upgrades,
)
from sim.scenario import writer
from sim.scenario.play import play
from sim.scenario.scenario import Scenario
from sim.search import shrink, workers
from sim.search.workers import Verdict
from sim.violation import place
from sim.world.trace import NoTrace

PROGRESS_EVERY: Final = 2.0
"""The time between two lines of progress, in seconds."""
MAX_SHRUNK: Final = 5
"""How many failures of one search are shrunk. There is a limit because shrinking a failure takes
minutes, and one bug may cause many failures."""


GENERATORS: Final[dict[str, Callable[[int], Scenario]]] = {
    "durability": durability.scenario,
    "members": members.scenario,
    "drops": drops.scenario,
    "late": late.scenario,
    "lives": lives.scenario,
    "healing": healing.scenario,
    "operators": operators.scenario,
    "calm": calm.scenario,
    "apart": apart.scenario,
    "replacements": replacements.scenario,
    "histories": histories.scenario,
    "restores": restores.scenario,
    "rollbacks": rollbacks.scenario,
    "upgrades": upgrades.scenario,
    "unhealthy": unhealthy.scenario,
    "pauses": pauses.scenario,
    "balancing": balancing.scenario,
}
"""The name of each profile that chooses its own number of nodes → its function from a seed to a
scenario."""
SIZED: Final = ("mixed", "cluster", "creations")
"""The profiles for which the command line can set the number of nodes."""
IN_TURN: Final = (*SIZED, *GENERATORS)
"""The profiles through which the profile ``all`` cycles: each seed uses the next one. ``make
seeds`` runs ``all``."""
PROFILES: Final = ("all", "one", *IN_TURN)


def scenario(
    seed: int, profile: str = "mixed", nodes: int = 0, kinds: tuple[str, ...] = ()
) -> Scenario:
    """Return the scenario of a seed. All its faults and clients are optional, because a generator
    cannot know which moments will come in the run.

    Args:
        profile: One of :data:`PROFILES`. Of four ``mixed`` seeds, one has a single node, two have
            several nodes with fast heartbeats, and one is a ``cluster``.
        nodes: Overrides the number of nodes, for the profiles in :data:`SIZED`.
        kinds: Overrides the kinds of faults of a ``cluster``.
    """
    if profile == "all":
        turn, place = divmod(seed - 1, len(IN_TURN))
        seed = turn + 1
        profile = IN_TURN[place]
    return _generated(seed, profile, nodes, kinds).all_optional()


def _generated(seed: int, profile: str, nodes: int, kinds: tuple[str, ...]) -> Scenario:
    if profile == "one" or (profile == "mixed" and seed % 4 == 0):
        return basic.scenario(seed)
    if profile == "mixed" and seed % 4 != 3:
        return basic.together(seed, nodes)
    if profile in GENERATORS:
        return GENERATORS[profile](seed)
    if profile == "creations":
        return creations.scenario(seed, nodes)
    return cluster.scenario(seed, nodes, kinds)


Chosen = Callable[[int], Scenario]
"""A function that returns the scenario of a seed."""


def run_seed(seed: int, chosen: Chosen = scenario, covering: bool = False) -> Verdict:
    """Play the scenario that ``chosen`` generates for this seed, and return its verdict. With
    ``covering``, also count the paths that the run takes, for the coverage report."""
    paths: Counter[str] | None = Counter() if covering else None
    outcome = play(chosen(seed), trace=NoTrace(), paths=paths)
    return Verdict(seed, outcome.failure, outcome.events, dict(paths or {}))


@define
class SearchResult:
    """The progress and the results of a search so far. ``wanted`` is the number of seeds to run,
    and ``done`` the number that have finished."""

    wanted: int
    done: int = 0
    events: int = 0
    failures: list[Verdict] = Factory(list[Verdict])
    paths: Counter[str] = Factory(Counter[str])
    interrupted: bool = False
    begun: float = Factory(time.monotonic)

    def add(self, verdict: Verdict) -> None:
        self.done += 1
        self.events += verdict.events
        self.paths.update(verdict.paths)
        if verdict.why:
            self.failures.append(verdict)

    @property
    def rate(self) -> float:
        """The number of seeds finished per second since the search began."""
        return self.done / max(1e-9, time.monotonic() - self.begun)

    def so_far(self) -> str:
        left = (self.wanted - self.done) / max(1e-9, self.rate)
        return (
            f"… {self.done:,} of {self.wanted:,} seeds, {len(self.failures)} failures, "
            f"{self.rate:.1f} seeds/s, "
            f"{int(left) // 60}:{int(left) % 60:02} to go"
        )

    def summary(self) -> str:
        took = time.monotonic() - self.begun
        return (
            f"{self.done:,} seeds, {len(self.failures)} failures, {self.rate:.1f} seeds/s, "
            f"{self.events / max(1e-9, took):,.0f} events/s, {took:.0f} s"
            + (
                f": interrupted before the other {self.wanted - self.done:,}"
                if self.interrupted
                else ""
            )
        )


def run(
    seeds: range,
    jobs: int,
    save: Path,
    echo: Callable[[str], None],
    chosen: Chosen = scenario,
    covering: bool = False,
) -> SearchResult:
    """Run all seeds in ``jobs`` processes, and save the failing scenarios in the folder ``save``.
    The first :data:`MAX_SHRUNK` of them are then shrunk. After Ctrl-C, the result so far is
    returned."""
    result = SearchResult(len(seeds))
    shown_at = result.begun
    verdicts = workers.run_all(partial(run_seed, chosen=chosen, covering=covering), seeds, jobs)
    try:
        for verdict in verdicts:
            result.add(verdict)
            if verdict.why:
                echo(_save_failure(verdict, chosen, save))
            if time.monotonic() - shown_at > PROGRESS_EVERY:
                shown_at = time.monotonic()
                echo(result.so_far())
        # Do not shrink a failure that has no events. Its run has hung or crashed the simulator, and
        # shrinking it would do the same to this process.
        for verdict in [failure for failure in result.failures if failure.events][:MAX_SHRUNK]:
            _shrink(verdict.seed, chosen, save, echo)
    except KeyboardInterrupt:
        result.interrupted = True
    finally:
        verdicts.close()
    echo(result.summary())
    return result


def _file(save: Path, seed: int) -> Path:
    return save / f"seed-{seed}.yaml"


def _shrink(seed: int, chosen: Chosen, save: Path, echo: Callable[[str], None]) -> None:
    """Replace the saved scenario of a failing seed by a smaller one."""
    echo(f"shrinking seed {seed}")
    _file(save, seed).write_text(writer.dumps(shrink.shrink(chosen(seed), echo)), encoding="utf-8")
    echo(f"  shrunk: python -m sim scenario {_file(save, seed)}")


def _save_failure(verdict: Verdict, chosen: Chosen, save: Path) -> str:
    """Save the scenario of a failing seed. Return a message that says what happened and how to
    replay it."""
    failure = f"seed {verdict.seed}: {verdict.why}"
    try:
        text = writer.dumps(chosen(verdict.seed))
    except Exception as error:  # noqa: BLE001 (a generator that fails has no scenario to keep: its seed is all there is)
        return f"{failure}\n  no scenario: {type(error).__name__}: {error} [{place(error)}]"
    save.mkdir(parents=True, exist_ok=True)
    path = _file(save, verdict.seed)
    path.write_text(text, encoding="utf-8")
    return f"{failure}\n  replay: python -m sim scenario {path}"
