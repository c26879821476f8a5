"""Notices that a database may have changed, and resumes the long polls that wait for a change.

It reads no database, and watches only the applications that somebody has followed on this node. A
*sign* of a possible change is a change of the database's record, of the write-ahead log of its
local replica, or of the schema that its migration set has it show. A database that is awake only on
other nodes cannot be watched, so it gets a sign periodically.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import Final

import trio

from protocol import limits
from protocol.report import views
from protocol.wire.records import Record
from runtime.common.machine import randomness
from runtime.common.machine.directories import WalState
from runtime.common.sql.sets import shown_by
from runtime.node.migrations.changes import Sets
from runtime.node.rqlited.running import Run
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service

RUNNING_POLL_S: Final = 0.02
"""The interval between checks for changes while a request waits for a database whose rqlited is
running on this node."""
IDLE_POLL_S: Final = 0.1
"""The interval between checks for changes while all awaited databases are paused, hibernating or on
other nodes. A resume or a wake takes about this long anyway."""
AGAIN_S: Final = 1.0
"""A database that may have changed is reported a second time after this delay, because a write
appears in the write-ahead log before it can be read, and on other members later still. A database
that is awake only on other nodes is reported at this interval."""

Name = tuple[str, str]
"""An application and a database. An empty database name stands for all of the application."""


class Activity(Service):
    """Watches databases for signs that they may have changed, and resumes the requests that wait
    for one. ``running`` returns this node's rqlited processes."""

    def __init__(self, node: LocalNode, running: Callable[[], tuple[Run, ...]]) -> None:
        self._state = node.state
        self._running = running
        self._process = randomness.name()
        self._sequence = 0
        self._changed: dict[str, dict[str, int]] = {}
        """For each followed application, its databases' names, each with the sequence number of its
        last possible change. The most recently changed database is last."""
        self._names: dict[str, Name] = {}
        """The application and name of each watched database, by incarnation. They are kept here
        because a dropped database no longer has a record in which to look them up."""
        self._logs: dict[Run, WalState | None] = {}
        self._again: dict[str, float] = {}
        """For each incarnation, the time on trio's clock at which it is reported as possibly
        changed once more (see :data:`AGAIN_S`)."""
        self._waiting: dict[Name, set[trio.Event]] = {}
        self._wanted = trio.Event()
        node.on_record.append(self._on_record)

    @property
    def token(self) -> str:
        """A token for the present moment, which a client later passes to :meth:`since`. It is valid
        only on this node, until the node restarts."""
        return f"{self._process}.{self._sequence}"

    def since(self, app: str, token: str) -> list[str] | None:
        """Return the names of the application's databases that may have changed since ``token`` was
        issued. Return None if this process has not issued the token, or does not watch the
        application."""
        process, _, sequence = token.partition(".")
        if process != self._process or not sequence.isdecimal() or app not in self._changed:
            return None
        self._poll()
        signs = reversed(self._changed[app].items())
        return [name for name, _ in takewhile(lambda sign: sign[1] > int(sequence), signs)]

    def watch_all(self, app: str) -> list[str]:
        """Begin to watch an application's databases, and return their names."""
        records, _ = views.page(self._state, f"{app}/", "", limits.BOUNDLESS)
        self._changed.setdefault(app, {})
        for record in records:
            self.watch(record)
        return [*dict.fromkeys(record.creation.name for record in records)]

    def watch(self, record: Record) -> None:
        """Begin to watch one database."""
        if record.incarnation not in self._names:
            self._names[record.incarnation] = record.creation.app, record.creation.name
            if record.phase == "active":
                self._again[record.incarnation] = trio.current_time() + AGAIN_S

    async def wait(self, name: Name, deadline: float, missed: Callable[[], bool]) -> None:
        """Wait until the database or application ``name`` may have changed, until ``deadline`` on
        trio's clock, or until the node stops. If ``missed`` returns True, a change has come before
        this call, and there is no wait."""
        event = trio.Event()
        waiters = self._waiting.setdefault(name, set())
        waiters.add(event)
        self._wanted.set()
        try:
            if not missed():
                with trio.move_on_at(deadline):
                    await event.wait()
        finally:
            waiters.remove(event)
            if not waiters:
                del self._waiting[name]

    def last_sign(self, name: Name) -> int:
        """Return a sequence number that grows whenever the watched database ``name`` may have
        changed."""
        return self._changed.setdefault(name[0], {}).get(name[1], 0)

    async def run(self) -> None:
        """Poll the watched databases for changes whenever requests are waiting, until cancelled."""
        while True:
            if not self._waiting:
                self._wanted = trio.Event()
                await self._wanted.wait()
            self._poll()
            if self._state.may_exit:
                self._release(*self._waiting)
            runs = any(self._is_awaited(run) for run in self._watched_runs() if not run.paused)
            await trio.sleep(RUNNING_POLL_S if runs else IDLE_POLL_S)

    def _watched_runs(self) -> Iterator[Run]:
        return (run for run in self._running() if run.spec.incarnation in self._names)

    def _is_awaited(self, run: Run) -> bool:
        app, name = self._names[run.spec.incarnation]
        return (app, name) in self._waiting or (app, "") in self._waiting

    def _poll(self) -> None:
        before, self._logs = self._logs, {run: run.wal_state for run in self._watched_runs()}
        for run, state in self._logs.items():
            if state != before.get(run):
                self._mark_changed(run.spec.incarnation, again=True)
        now = trio.current_time()
        local = {run.spec.incarnation for run in self._logs if run.ready}
        for incarnation in [key for key, due in self._again.items() if due <= now]:
            record = self._state.records.get(incarnation)
            remote = record is not None and record.phase == "active" and incarnation not in local
            del self._again[incarnation]
            self._mark_changed(incarnation, again=remote)

    def _on_record(self, incarnation: str) -> None:
        record = self._state.records.get(incarnation)
        if record is not None and record.creation.app in self._changed:
            self.watch(record)
        if incarnation in self._names:
            self._mark_changed(incarnation, again=record is not None)
            if record is None:
                del self._names[incarnation]
                self._again.pop(incarnation, None)

    def on_sets(self, app: str, old: Sets, new: Sets) -> None:
        """Mark the databases that show another schema after a change of their migration sets."""
        for incarnation, (its_app, name) in self._names.items():
            if its_app == app and shown_by(old, name) != shown_by(new, name):
                self._mark_changed(incarnation, again=incarnation in self._again)

    def _mark_changed(self, incarnation: str, *, again: bool) -> None:
        """Record that a database may have changed, and resume the requests that wait for it. With
        ``again``, this is repeated after :data:`AGAIN_S`."""
        app, name = self._names[incarnation]
        self._sequence += 1
        signs = self._changed.setdefault(app, {})
        signs.pop(name, None)
        signs[name] = self._sequence
        if again:
            self._again[incarnation] = trio.current_time() + AGAIN_S
        self._release((app, name), (app, ""))

    def _release(self, *names: Name) -> None:
        for name in names:
            for event in self._waiting.get(name, ()):
                event.set()
