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
"""The names of all moments that are effects."""
INPUTS: Final = frozenset(kind.__name__ for kind in inputs.Input.__args__) | {"Bootstrapped"}
"""The names of all moments that are inputs."""


def name_of(event: object) -> str:
    """Return the name by which a scenario refers to this input or effect. That is its class name,
    except that the start and the end of a bootstrap are called ``Bootstrap`` and
    ``Bootstrapped``."""
    match event:
        case effects.Start(mode="bootstrap"):
            return "Bootstrap"
        case inputs.ProcessExited(cause="bootstrapped"):
            return "Bootstrapped"
        case _:
            return type(event).__name__


@define
class Trigger:
    """A request to call ``then()`` when the moment ``name`` occurs for the ``nth`` time. If
    ``machine`` or ``database`` is set, only occurrences there count. An empty ``name`` matches
    every effect."""

    name: str
    nth: int
    then: Callable[[], None]
    machine: str = ""
    database: str = ""
    """The internal name of the database whose moments count, or empty for any database."""


class Moments:
    """The faults and clients that wait for a moment."""

    def __init__(self) -> None:
        self._triggers: list[Trigger] = []
        self.names: frozenset[str] = frozenset()
        """The names of the moments for which a trigger waits. Callers need not call :meth:`seen`
        for other names."""

    def wait(self, trigger: Trigger) -> None:
        self._triggers.append(trigger)
        self._update_names()

    def _update_names(self) -> None:
        names = {trigger.name for trigger in self._triggers}
        self.names = frozenset(names | EFFECTS if "" in names else names)

    def seen(self, machine: str, name: str, database: str) -> None:
        """Count an occurrence of the moment ``name`` on this machine and for this database, and
        fire the triggers that have reached their count."""
        for trigger in tuple(self._triggers):
            matches = trigger.name == name or (not trigger.name and name in EFFECTS)
            if (
                not matches
                or trigger.machine not in ("", machine)
                or trigger.database not in ("", database)
            ):
                continue
            trigger.nth -= 1
            if trigger.nth == 0:
                self._triggers.remove(trigger)
                self._update_names()
                trigger.then()
