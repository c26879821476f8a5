"""Executes the effects that stop and continue an rqlited, and holds the requests that need it."""

from __future__ import annotations

from protocol import effects, inputs
from protocol.wire.records import LogEnd
from sim import timings
from sim.rqlite.rqlited import Rqlited
from sim.streams import between
from sim.violation import Violation
from sim.world.site import NodeHandle, Site


class Pauses:
    """The pauses of one node process."""

    def __init__(self, machine: Site, node: NodeHandle) -> None:
        self._machine = machine
        self._node = node
        self._schedule = machine.schedule
        self._rng = machine.streams["pauses"]

    def pause(self, action: effects.Pause, rqlited: Rqlited | None) -> None:
        deadline = self._schedule.now + timings.PAUSE_CATCH_UP
        took = between(self._rng, timings.PAUSE)
        self._schedule.after(took, self._try, action, rqlited, deadline)

    def _try(self, action: effects.Pause, rqlited: Rqlited | None, deadline: int) -> None:
        if not self._node.alive:
            return
        if rqlited is None or not rqlited.may_stop(action.voters):
            self._paused(action, None)
        elif action.end is None:
            self._paused(action, rqlited.stop_as_leader())
        elif rqlited.stop_at(action.end):
            self._paused(action, action.end)
        elif self._schedule.now < deadline:
            self._schedule.after(timings.PAUSE_POLL, self._try, action, rqlited, deadline)
        else:
            self._paused(action, None)

    def _paused(self, action: effects.Pause, end: LogEnd | None) -> None:
        self._node.feed(inputs.ProcessPaused, action.incarnation, action.run, end)

    def resume(self, action: effects.Resume, rqlited: Rqlited | None) -> None:
        if rqlited is not None:
            if not rqlited.stopped:
                raise Violation("P80", f"{rqlited.start.internal} is resumed, but is not paused")
            self._machine.checks.ends_pause(self._machine, action.incarnation, "continues")
            transfer = bool(self._node.engine.state.unhealthy)
            rqlited.proceed(campaign=action.campaign, transfer=transfer)
        if action.campaign:
            outcome = inputs.ProcessResumed, action.incarnation, action.run
            self._schedule.after(between(self._rng, timings.PAUSE), self._node.feed, *outcome)

    def need(self, rqlited: Rqlited, timeout: int) -> None:
        """Request a resume for a request that the node has just sent to this process, and repeat
        that while the process stays stopped, for at most ``timeout`` µs."""
        self._repeat(rqlited, rqlited.stops, self._schedule.now + timeout)

    def _repeat(self, rqlited: Rqlited, stops: int, deadline: int) -> None:
        waits = rqlited.alive and rqlited.stopped and rqlited.stops == stops
        if waits and self._node.alive and self._schedule.now < deadline:
            self._node.feed(inputs.ResumeNeeded, rqlited.start.incarnation)
            self._schedule.after(timings.RESUME_REPEAT, self._repeat, rqlited, stops, deadline)
