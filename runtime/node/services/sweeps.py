"""Spreads the *sweeps*, which are the periodic jobs that visit every replica of a node.

Each takes a few milliseconds for each replica. If all began at the node's start, they would compete
with its first clients, and meet again in every later round."""

from __future__ import annotations

from typing import Final, Literal, get_args

Sweep = Literal["uploads", "backup check", "remnants", "scrub"]
"""The sweeps that wait, in the order in which they begin. The retention of histories goes before
them without waiting, because it finds the histories that have to be shortened on a full disk."""

_REPLICAS_PER_S: Final = 100
"""For so many replicas, each sweep gets one second to itself."""
_LONGEST_GAP_S: Final = 600.0
"""The most seconds between the beginnings of two sweeps, so that all begin within an hour."""


def first_delay(sweep: Sweep, replicas: int) -> float:
    """Return how many seconds a sweep waits before its first round, on a node with so many
    replicas. With only a few, no sweep waits."""
    return (get_args(Sweep).index(sweep) + 1) * min(replicas // _REPLICAS_PER_S, _LONGEST_GAP_S)
