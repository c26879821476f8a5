"""Moments in a run of the protocol for which a fault or a client can wait.

A moment is the name of an input (``ProcessReady``), of an effect (``Start``, or ``Write`` for a
step's durable rows), or of a decision (``hibernated``). It never names a line of code, so a
scenario stays true when the code changes. An effect's moment is just before it is carried out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from protocol import effects, inputs

EFFECTS: Final = frozenset({kind.__name__ for kind in effects.Action.__args__} | {"Write"})
INPUTS: Final = frozenset(kind.__name__ for kind in inputs.Input.__args__)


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
