"""The type of an entry in ``sim.ablations.table``."""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from sim.ablations.switches import Switch


@frozen
class Twin:
    """A second guard of the same invariant. ``off`` and ``switch`` are as in :class:`Ablation`."""

    off: str
    switch: Callable[[], Switch]


@frozen
class Ablation:
    """One guard of the engine, and how to disable it."""

    invariant: str
    """The number of the invariant that it protects."""
    off: str
    """What happens once it is off, in words."""
    switch: Callable[[], Switch]
    """Returns a context manager within which the guard is disabled."""
    scenarios: tuple[str, ...] = ()
    """The scenarios that fail without it, the simplest first."""
    twin: Twin | None = None
    """A redundant guard: the scenarios fail only if it is disabled too."""

    def __str__(self) -> str:
        return f"{self.invariant} {self.off}"
