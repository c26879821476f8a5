"""Minimizes a failing scenario.

Delta debugging (Zeller and Hildebrandt, 2002) removes faults and clients, and the rest is then
reset to defaults where possible. The result must fail with the same invariant or exception, so that
shrinking cannot drift to another bug.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, Final

import attrs
from attrs import define, evolve

from protocol.limits import SECOND
from sim.scenario.play import Outcome, play
from sim.scenario.scenario import Fault, Machines, Scenario, Traffic
from sim.world.trace import NoTrace

PLAYS: Final = 500
"""The default limit on the number of runs. That many runs take a minute or two."""

Echo = Callable[[str], None]


ENDS: Final = re.compile(r"does not answer|does not sleep|answers a strong read[^:]*: [\w-]*")
"""Matches the ways in which a healed world may fail to work. They count as different bugs: a
database that does not sleep differs from one that does not answer, and each error code differs from
the others."""


def kind_of(outcome: Outcome) -> str:
    """Return the invariant, exception or expectation that failed, without its details. Return an
    empty string if none failed."""
    if outcome.broken:
        invariant, _, what = outcome.broken.partition(":")
        return " ".join([invariant, *ENDS.findall(what)])
    return next((finding.text for finding in outcome.findings if not finding.held), "")


class NothingToShrink(ValueError):
    """The scenario passes, so there is no failure to shrink."""


@define
class Shrinking:
    """The state of one search. ``best`` is the smallest scenario so far that fails in the way
    described by ``kind``, and ``left`` is the number of runs that remain."""

    best: Scenario
    kind: str
    echo: Echo
    left: int = PLAYS

    def still(self, smaller: Scenario) -> bool:
        """Run a candidate, and return whether it still fails in the same way. If it does, it
        becomes ``best``. Once the runs are used up, this always returns False."""
        if smaller == self.best or self.left == 0:
            return False
        self.left -= 1
        if kind_of(play(smaller, trace=NoTrace())) != self.kind:
            return False
        self.best = smaller
        return True


def shrink(scenario: Scenario, echo: Echo, plays: int = PLAYS) -> Scenario:
    """Return the smallest scenario found within ``plays`` runs that fails in the same way. Every
    fault and client that fires in the result is marked as required. Raises NothingToShrink if the
    scenario passes."""
    first = play(scenario)
    kind = kind_of(first)
    if not kind:
        raise NothingToShrink("the scenario holds: there is nothing to shrink")
    # A smaller scenario need not meet the expectations, so drop them unless the failure is one of
    # them. Always drop the digest, which changes with any change to the scenario.
    expect = () if first.broken else scenario.expect
    work = Shrinking(evolve(scenario, digest="", lasts=scenario.end), kind, echo, plays)
    work.still(evolve(work.best, expect=expect))
    work.still(_only_fired(work.best, first.unfired))
    before = None
    while before != work.best and work.left:
        before = work.best
        _fewer(work, "faults")
        _fewer(work, "workload")
        _plainer(work)
        _say_progress(work)
    title = f"{scenario.title}, shrunk: {kind}"
    unfired = play(work.best).unfired
    return evolve(
        work.best,
        title=title,
        story="",
        faults=tuple(evolve(fault, optional=fault in unfired) for fault in work.best.faults),
        workload=tuple(evolve(item, optional=item in unfired) for item in work.best.workload),
    )


def _only_fired(scenario: Scenario, unfired: tuple[Fault | Traffic, ...]) -> Scenario:
    return evolve(
        scenario,
        faults=tuple(fault for fault in scenario.faults if fault not in unfired),
        workload=tuple(clients for clients in scenario.workload if clients not in unfired),
    )


def _say_progress(work: Shrinking) -> None:
    best = work.best
    work.echo(
        f"… {len(best.faults)} faults, {len(best.workload)} clients, "
        f"{len(best.machines.names)} nodes, "
        f"{best.lasts / SECOND:.1f} s; {work.left} runs left"
    )


def _fewer(work: Shrinking, name: str) -> None:
    """Remove ever smaller slices from the list ``name``, which is ``faults`` or ``workload``. A
    removal is kept if the scenario still fails."""
    size = max(1, len(getattr(work.best, name)) // 2)
    while True:
        at = 0
        while at < len(items := getattr(work.best, name)):
            if not work.still(_with(work.best, name, items[:at] + items[at + size :])):
                at += size
        if size == 1:
            return
        size //= 2


def _with(scenario: Scenario, name: str, items: tuple[Any, ...]) -> Scenario:
    return evolve(scenario, **{name: items})


def _plainer(work: Shrinking) -> None:
    for smaller in _worlds(work):
        work.still(smaller)
    for name in ("faults", "workload"):
        for number in range(len(getattr(work.best, name))):
            for item in _plain(getattr(work.best, name)[number]):
                items = getattr(work.best, name)
                work.still(
                    _with(
                        work.best,
                        name,
                        (*items[:number], item(items[number]), *items[number + 1 :]),
                    )
                )


def _worlds(work: Shrinking) -> Iterator[Scenario]:
    """Yield simpler variants of the current best scenario: each resets one setting of the machines,
    or ends sooner. In between, remove as many nodes as the failure allows."""
    plain = Machines()
    for name in ("skew", "drift", "late", "workers", "stop_timeout"):
        yield evolve(work.best, machines=evolve(work.best.machines, **{name: getattr(plain, name)}))
    while (fewer := _one_node_less(work.best)) is not None and work.still(fewer):
        pass
    for share in (2, 4, 8):
        yield evolve(work.best, lasts=work.best.lasts - work.best.lasts // share)


def _one_node_less(scenario: Scenario) -> Scenario | None:
    """Return the scenario without its last node. Return None if too few nodes would remain, or if a
    fault, a client, an expectation or a setting of the machines names that node."""
    machines = scenario.machines
    count = machines.count - 1
    named = {item.node for item in (*scenario.faults, *scenario.workload, *scenario.expect)}
    named |= {name for fault in scenario.faults for name in (*fault.side, fault.source)} | {
        *scenario.final_clients,
        *machines.late,
        machines.leader,
    }
    if count < max(1, machines.replication_factor) or machines.names[-1] in named:
        return None
    return evolve(scenario, machines=evolve(machines, count=count, names=machines.names[:-1]))


def _plain(item: Fault | Traffic) -> list[Callable[[Any], Any]]:
    """Return functions that simplify one fault or client. Each resets one field to its default."""
    kept = ("verb", "target", "at", "node", "database", "side", "source", "key", "replicas")
    kept += ("into", "optional")
    fields = [field for field in attrs.fields(type(item)) if field.name not in kept]
    ways: list[Callable[[Any], Any]] = [
        _setting(field.name, field.default)
        for field in fields
        if getattr(item, field.name) != field.default
    ]
    if isinstance(item, Traffic) and item.every:
        ways.insert(0, lambda original: evolve(original, every=0, until=0))
    return ways


def _setting(name: str, value: object) -> Callable[[Any], Any]:
    if name in ("every", "until"):
        # These two fields are only valid together, so reset both.
        return lambda original: evolve(original, every=0, until=0)
    return lambda original: evolve(original, **{name: value})
