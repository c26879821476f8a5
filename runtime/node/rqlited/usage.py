"""Tracks who needs an rqlited, and stops and continues its process.

The engine decides when an unused process is paused (:mod:`protocol.replica.pause`). The resume does
not wait for the engine: whoever begins to use the process sends SIGCONT. A request that was sent
earlier waits in its socket meanwhile, so nobody has to wait for a resume either.

There are three kinds of users. Gateway workers and the relay report when they begin and end, and
the node's own requests pass :meth:`Usage.request`.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final

import trio

from runtime.common.machine.directories import WalState

LINGER_S: Final = 0.15
"""A process counts as used for this long after its last user. A leader tells its followers of a
commit within 0.1 s."""
BREAK_EVEN_S: Final = 0.6
"""A pause and its resume cost about as much CPU time as an idle group takes in this time. So a
leader whose last pause was shorter counts as used for this long."""
MEMBERS: Final = "members"
"""The user that stands for all connections from other members. A worker is named by its number."""


class Usage:
    """The users of one run of rqlited."""

    def __init__(self) -> None:
        self.paused = False
        """Whether the process takes no CPU time, and its files do not change."""
        self.uses = 0
        """A count that grows with each use that may have changed the process's state."""
        self.used_at = 0.0
        """When the last use has begun or ended, on trio's clock."""
        self.wal_state: WalState | None = None
        """See :attr:`runtime.node.rqlited.running.Run.wal_state`."""
        self.on_resume: Callable[[], None] | None = None
        """Is called whenever a pause ends."""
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
        """Let the process run for at least :data:`LINGER_S` from now."""
        if self._stopped is not None:
            # trio's Process does not signal a process that was reaped.
            self._stopped.send_signal(signal.SIGCONT)
            has_paid = trio.current_time() >= self._stopped_at + BREAK_EVEN_S
            self._linger_s = LINGER_S if has_paid else BREAK_EVEN_S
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
        """Keep the process running for one request of the node."""
        user = object()
        self._users.add(user)
        self.use(changes=changes)
        try:
            yield
        finally:
            self._users.remove(user)
            self.use(changes=changes)

    def idle_s(self) -> float:
        """Return for how long nobody has needed the process."""
        return 0.0 if self._users else trio.current_time() - self.used_at

    def pause(self, process: trio.Process | None) -> None:
        """Begin a pause, and send SIGSTOP to ``process`` if there is one. Does nothing if a use has
        begun since the engine has decided on the pause."""
        if not self._unused:
            return
        self.paused = True
        if process is not None:
            self._stopped = process
            self._stopped_at = trio.current_time()
            process.send_signal(signal.SIGSTOP)

    async def track(self, is_settled: Callable[[], bool], report: Callable[[bool], None]) -> None:
        """Call ``report`` with whether the process is in use, each time that this changes. It is
        also in use while it is not ``is_settled``. Runs until cancelled."""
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
