"""Decides which rqlited processes (runs) each monitor has to check, so that no monitor polls a
paused replica.

Most replicas of a node are paused, and a paused rqlited changes nothing. So each monitor has a
*worklist*, like a work queue of Kubernetes' controllers. A run stays on it while it is in use, and
leaves it with the monitor's first check during a pause. It returns to all worklists when it is
resumed, and when any process opens, changes, moves or deletes one of its files, which inotify
reports. A replica whose directories cannot be watched stays on all worklists.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from runtime.common.machine import inotify
from runtime.node.rqlited.running import Run


class Worklist:
    """The rqlited processes that one monitor has to check in its next round. Create it with
    :meth:`Worklists.create`."""

    def __init__(self, owner: Worklists, on_exit: Callable[[Run], object]) -> None:
        self._owner = owner
        self._on_exit = on_exit
        self._runs: dict[Run, None] = {}

    def take(self) -> list[Run]:
        """Return the runs to check in this round, all of which have a process. The paused ones
        leave the list *before* their check, so that a change during the check brings them back."""
        inotify.dispatch()
        runs = [run for run in self._runs if run.process is not None]
        for run in runs:
            if run.paused and self._owner.watch(run):
                del self._runs[run]
        return runs

    def keep(self, run: Run) -> None:
        """Have the next round check this run even if it is paused, unless it has ended."""
        if run in self._owner.runs:
            self._runs[run] = None

    def remove(self, run: Run) -> None:
        """Forget a run that has ended."""
        self._runs.pop(run, None)
        self._on_exit(run)


class Worklists:
    """The worklists of all monitors of a node. All methods belong to one trio thread."""

    def __init__(self) -> None:
        self.runs: set[Run] = set()
        """The runs that have not ended."""
        self._watches: dict[Run, ExitStack] = {}
        """The inotify watches on the directories of each paused run."""
        self._lists: list[Worklist] = []

    def create(self, on_exit: Callable[[Run], object] = lambda _run: None) -> Worklist:
        """Return a new worklist, which begins with all current runs. ``on_exit`` is called with
        each run that ends, so that the monitor can discard its state for that run."""
        worklist = Worklist(self, on_exit)
        self._lists.append(worklist)
        for run in self.runs:
            worklist.keep(run)
        return worklist

    def add(self, run: Run) -> None:
        """Put a new run on all worklists."""
        self.runs.add(run)
        run.usage.on_resume = partial(self._requeue, run)
        self._requeue(run)

    def remove(self, run: Run) -> None:
        """Take a run that has ended off all worklists."""
        self._unwatch(run)
        self.runs.remove(run)
        run.usage.on_resume = None  # Otherwise the run would refer to itself, and might leak.
        for worklist in self._lists:
            worklist.remove(run)

    def watch(self, run: Run) -> bool:
        """Watch the directories of a paused run with inotify, so that any access to its files puts
        it back on all worklists. Returns False if the watches cannot be set up."""
        if run not in self._watches:
            files = run.files
            requeue = partial(self._requeue, run)
            with suppress(OSError), ExitStack() as watches:
                # These are the directory of the database's name, and the data directory.
                for path in files.path.parents[:2]:
                    watches.callback(inotify.Watch(path, inotify.GONE, requeue).close)
                for path in (files.path, files.rqlite):
                    watches.callback(inotify.Watch(path, inotify.TOUCHED, requeue).close)
                self._watches[run] = watches.pop_all()
        return run in self._watches

    def _unwatch(self, run: Run) -> None:
        if (watches := self._watches.pop(run, None)) is not None:
            watches.close()

    def _requeue(self, run: Run) -> None:
        # End the watches, because an rqlited that runs would cause an event with each write.
        self._unwatch(run)
        run.usage.wal_state = None
        for worklist in self._lists:
            worklist.keep(run)
