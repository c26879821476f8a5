"""Lets a fault or a client wait for a *moment*: a named event of the protocol.

A moment is an input (``ProcessReady``), an effect just before it runs (``Start``, or ``Write`` for
a step's rows), or a decision (``hibernated``). So a scenario hits the same gap when timings change.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from protocol import effects, inputs

EFFECTS: Final = frozenset(
    {kind.__name__ for kind in effects.Action.__args__} | {"Write", "Bootstrap"}
)
INPUTS: Final = frozenset(kind.__name__ for kind in inputs.Input.__args__) | {"Bootstrapped"}


def name_of(event: object) -> str:
    """Return the name of the moment for an input or an effect. The moments ``Start`` and
    ``ProcessExited`` refer to an rqlited, so the start and the end of a bootstrap have other
    names."""
    match event:
        case effects.Start(mode="bootstrap"):
            return "Bootstrap"
        case inputs.ProcessExited(cause="bootstrapped"):
            return "Bootstrapped"
        case _:
            return type(event).__name__


@define
class Trigger:
    """Call ``then()`` when ``name`` is seen for the ``nth`` time. When a machine or a database is
    given, only its moments count. An empty name counts every effect of the machine."""

    name: str
    nth: int
    then: Callable[[], None]
    machine: str = ""
    database: str = ""
    """Internal name."""


class Moments:
    """The faults and clients that wait for a moment."""

    def __init__(self) -> None:
        self._triggers: list[Trigger] = []
        self.names: frozenset[str] = frozenset()
        """The names of the moments for which something waits. Other moments need not be
        reported."""

    def wait(self, trigger: Trigger) -> None:
        self._triggers.append(trigger)
        self._index()

    def _index(self) -> None:
        names = {trigger.name for trigger in self._triggers}
        self.names = frozenset(names | EFFECTS if "" in names else names)

    def seen(self, machine: str, name: str, database: str) -> None:
        for trigger in tuple(self._triggers):
            wanted = trigger.name == name or (not trigger.name and name in EFFECTS)
            if (
                not wanted
                or trigger.machine not in ("", machine)
                or trigger.database not in ("", database)
            ):
                continue
            trigger.nth -= 1
            if trigger.nth == 0:
                self._triggers.remove(trigger)
                self._index()
                trigger.then()
