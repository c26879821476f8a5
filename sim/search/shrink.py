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
"""How many times a shrink may play a scenario by default. That many runs take a minute or two."""

Echo = Callable[[str], None]


LIVENESS_FAILURES: Final = re.compile(
    r"does not answer|does not sleep|answers a strong read[^:]*: [\w-]*"
)
"""Matches the part of a liveness violation's text that says how the database failed. Shrinking
treats these as different bugs: not hibernating, not answering, and each error code of an answer."""


def kind_of(outcome: Outcome) -> str:
    """Return the name of the invariant or exception, or the text of the expectation, with which a
    run has failed, or an empty string. Two runs count as failing in the same way if this is
    equal."""
    if outcome.broken:
        invariant, _, details = outcome.broken.partition(":")
        return " ".join([invariant, *LIVENESS_FAILURES.findall(details)])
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
        """Play the scenario ``smaller``, and return whether it still fails in the same way. If it
        does, it becomes ``best``. Once all allowed runs are used, this returns False without
        playing."""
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
        _remove_slices(work, "faults")
        _remove_slices(work, "workload")
        _reset_to_defaults(work)
        _print_progress(work)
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


def _print_progress(work: Shrinking) -> None:
    best = work.best
    work.echo(
        f"… {len(best.faults)} faults, {len(best.workload)} clients, "
        f"{len(best.machines.names)} nodes, "
        f"{best.lasts / SECOND:.1f} s; {work.left} runs left"
    )


def _remove_slices(work: Shrinking, name: str) -> None:
    """Try to remove slices from the best scenario's ``faults`` or ``workload``, as ``name`` says,
    and halve the slices down to single entries. A removal is kept if the scenario still fails in
    the same way."""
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


def _reset_to_defaults(work: Shrinking) -> None:
    """Try to reset the settings of the machines, and each field of each fault and client, to their
    defaults."""
    for smaller in _simpler_setups(work):
        work.still(smaller)
    for name in ("faults", "workload"):
        for number in range(len(getattr(work.best, name))):
            for simplify in _simplifiers(getattr(work.best, name)[number]):
                items = getattr(work.best, name)
                work.still(
                    _with(
                        work.best,
                        name,
                        (*items[:number], simplify(items[number]), *items[number + 1 :]),
                    )
                )


def _simpler_setups(work: Shrinking) -> Iterator[Scenario]:
    """Yield simpler variants of the best scenario: each resets one setting of the machines, or ends
    sooner. As a side effect, also remove as many nodes as possible while the scenario still
    fails."""
    defaults = Machines()
    for name in ("skew", "drift", "late", "workers", "stop_timeout"):
        yield evolve(
            work.best, machines=evolve(work.best.machines, **{name: getattr(defaults, name)})
        )
    while (fewer := _without_last_node(work.best)) is not None and work.still(fewer):
        pass
    for share in (2, 4, 8):
        yield evolve(work.best, lasts=work.best.lasts - work.best.lasts // share)


def _without_last_node(scenario: Scenario) -> Scenario | None:
    """Return the scenario without its last node. Return None if too few nodes would remain, or if a
    fault, a client, an expectation or a setting of the scenario names that node."""
    machines = scenario.machines
    count = machines.count - 1
    items = (*scenario.faults, *scenario.workload, *scenario.expect, *machines.own)
    named = {item.node for item in items}
    named |= {name for fault in scenario.faults for name in (*fault.side, fault.source)} | {
        *scenario.final_clients,
        *machines.late,
        machines.leader,
    }
    if count < max(1, machines.replication_factor) or machines.names[-1] in named:
        return None
    return evolve(scenario, machines=evolve(machines, count=count, names=machines.names[:-1]))


def _simplifiers(item: Fault | Traffic) -> list[Callable[[Any], Any]]:
    """Return functions that each take this fault or client, and return a copy in which one field is
    reset to its default."""
    kept = ("verb", "target", "at", "node", "database", "side", "source", "key", "replicas")
    kept += ("into", "optional")
    fields = [field for field in attrs.fields(type(item)) if field.name not in kept]
    simplifiers: list[Callable[[Any], Any]] = [
        _field_setter(field.name, field.default)
        for field in fields
        if getattr(item, field.name) != field.default
    ]
    if isinstance(item, Traffic) and item.every:
        simplifiers.insert(0, lambda original: evolve(original, every=0, until=0))
    return simplifiers


def _field_setter(name: str, value: object) -> Callable[[Any], Any]:
    if name in ("every", "until"):
        # These two fields are only valid together, so reset both.
        return lambda original: evolve(original, every=0, until=0)
    return lambda original: evolve(original, **{name: value})
