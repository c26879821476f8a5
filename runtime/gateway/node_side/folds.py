"""Asks the workers before a snapshot is taken.

A snapshot folds the log of a database into its file. A session that reads an older state than the
newest loses it by that, so the snapshot waits for a moment without one (F195).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import trio
from attrs import define, field

from runtime.gateway.frames import FOLD_WAIT_S, Folding, Unpinned


@define(eq=False)
class _Fold:
    awaited: set[int]
    """The workers that have not answered."""
    unpinned: trio.Event = field(factory=trio.Event)

    def answered(self, worker: int) -> None:
        self.awaited.discard(worker)
        if not self.awaited:
            self.unpinned.set()


@define(eq=False)
class Folds:
    """The snapshots that wait."""

    tell: Callable[[Folding], Iterable[int]]
    """Sends a frame to all workers that serve, and returns their numbers."""
    _last: int = 0
    _running: dict[int, _Fold] = field(factory=dict[int, _Fold], init=False)

    async def unpinned(self, file: str) -> bool:
        """Wait until no session reads an old state of the database at this path. False: there was
        no such moment."""
        self._last += 1
        number = self._last
        fold = self._running[number] = _Fold(set(self.tell(Folding(number, file))))
        try:
            if fold.awaited:
                with trio.move_on_after(FOLD_WAIT_S):
                    await fold.unpinned.wait()
            return not fold.awaited
        finally:
            del self._running[number]

    def hear(self, frame: Unpinned) -> None:
        if frame.fold in self._running:
            self._running[frame.fold].answered(frame.worker)

    def left(self, worker: int) -> None:
        """This worker has ended."""
        for fold in self._running.values():
            fold.answered(worker)
