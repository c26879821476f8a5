"""Tracks who needs an rqlited, and pauses and resumes its process with SIGSTOP and SIGCONT.

The engine decides when an unused process is paused (:mod:`protocol.replica.pause`). The resume does
not wait for the engine: whoever begins to use the process sends SIGCONT. A request that was sent
earlier waits in its socket meanwhile, so nobody has to wait for a resume either.

There are three kinds of users. Gateway workers and the relay report when they begin and cease to
need the process, and the node's own requests run inside :meth:`Usage.request`.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

import trio

from runtime.common.machine.directories import WalState

LINGER_S: Final = 0.15
"""A process still counts as in use for this many seconds after its last user has finished. That
leaves a leader time to notify its followers of a commit, which it does within 0.1 s."""
BREAK_EVEN_S: Final = 0.6
"""Pausing and resuming a leader costs about as much CPU time as an idle Raft group uses in this
many seconds. So after a pause that was shorter than this, the leader counts as in use for this long
after its last user, instead of :data:`LINGER_S`."""
MEMBERS: Final = "members"
"""The ``user`` for :meth:`Usage.set` that stands for all Raft connections from other members
together. A gateway worker is identified by its number instead."""


class Usage:
    """Tracks who currently needs one rqlited process, and whether the process is paused."""

    def __init__(self) -> None:
        self.paused = False
        """Whether the engine has paused the replica and nobody has used it since, so that the
        process takes no CPU time and its files do not change."""
        self.uses = 0
        """A count that grows with each use that may have changed the process's state."""
        self.used_at = 0.0
        """When the last use has begun or ended, on trio's clock."""
        self.wal_state: WalState | None = None
        """The WAL's size and modification time, cached during a pause, or None if they have to be
        read again (:attr:`runtime.node.rqlited.running.Run.wal_state`)."""
        self.on_resume: Callable[[], None] | None = None
        """A callback that is called whenever a pause ends."""
        self._users: set[object] = set()
        self._changed = trio.Event()
        self._unused = False
        self._report: Callable[[bool], None] = lambda _in_use: None
        self._stopped: trio.Process | None = None
        self._stopped_at = 0.0
        self._linger_s = LINGER_S

    def set(self, user: object, *, in_use: bool) -> None:
        """Record that this user begins to need the process, or no longer does."""
        if in_use:
            self._users.add(user)
            self.use()
        elif user in self._users:
            self._users.remove(user)
            self.use()

    def use(self, *, changes: bool = True) -> None:
        """Resume the process if it is paused, and count it as in use for at least :data:`LINGER_S`
        from now. Pass ``changes=False`` if this use cannot change the process's state."""
        if self._stopped is not None:
            # trio's Process does not signal a process that was reaped.
            self._stopped.send_signal(signal.SIGCONT)
            pause_was_worthwhile = trio.current_time() >= self._stopped_at + BREAK_EVEN_S
            self._linger_s = LINGER_S if pause_was_worthwhile else BREAK_EVEN_S
        if self.paused and self.on_resume is not None:
            self.on_resume()
        self.paused = False
        self._stopped = None
        self.wal_state = None
        self.uses += changes
        self.used_at = trio.current_time()
        self._changed.set()
        if self._unused:
            self._unused = False
            self._report(True)

    @contextmanager
    def request(self, *, changes: bool) -> Generator[None]:
        """Resume the process if it is paused, and count it as in use during the ``with`` block, in
        which the node sends it a request. ``changes`` says whether that request may change its
        state."""
        user = object()
        self._users.add(user)
        self.use(changes=changes)
        try:
            yield
        finally:
            self._users.remove(user)
            self.use(changes=changes)

    def idle_s(self) -> float:
        """Return the seconds since the process was last used, or 0 if it has a user now."""
        return 0.0 if self._users else trio.current_time() - self.used_at

    def pause(self, process: trio.Process | None) -> None:
        """Mark the replica as paused, and send SIGSTOP to ``process`` unless that is None. Does
        nothing if the process is in use again since the engine decided to pause it."""
        if not self._unused:
            return
        self.paused = True
        if process is not None:
            self._stopped = process
            self._stopped_at = trio.current_time()
            process.send_signal(signal.SIGSTOP)

    async def track(self, is_settled: Callable[[], bool], report: Callable[[bool], None]) -> None:
        """Call ``report(in_use)`` each time that the process becomes used or unused. It does not
        become unused until ``is_settled()`` is true, even if it has no users. Runs until
        cancelled."""
        self._report = report
        while True:
            self._changed = trio.Event()
            if self._users or self._unused:
                await self._changed.wait()
            elif trio.current_time() < self.used_at + self._linger_s:
                await trio.sleep_until(self.used_at + self._linger_s)
            elif is_settled():
                self._unused = True
                report(False)
            else:
                await trio.sleep(LINGER_S)
