"""Describes one safeguard of the engine, so that it can be switched off.

The tables are in ``sim.ablations.table``.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from sim.ablations.switches import Switch


@frozen
class Twin:
    """A second safeguard of the same law. ``off`` and ``switch`` are as in :class:`Ablation`."""

    off: str
    switch: Callable[[], Switch]


@frozen
class Ablation:
    """One safeguard of the engine."""

    invariant: str
    """The number of the law that it keeps."""
    off: str
    """What happens once it is off, in words."""
    switch: Callable[[], Switch]
    """Takes it away for as long as the context lasts."""
    scenarios: tuple[str, ...] = ()
    """The scenarios that do not hold without it, the plainest first."""
    twin: Twin | None = None
    """If there is one, the law is kept twice: the scenarios hold until the twin is off too."""

    def __str__(self) -> str:
        return f"{self.invariant} {self.off}"
