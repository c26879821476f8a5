"""A machine's operating system as its processes see it: pids, addresses, disk and CPU."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, Literal

from attrs import Factory, define, frozen

from protocol.config import Config
from protocol.effects import Start
from protocol.inputs import Cause
from sim.cpu import Cpu
from sim.rqlite.disk import Disk
from sim.schedule import Call, Schedule

StartFaultKind = Literal["fail", "hang", "slow"]


@frozen
class StartFault:
    """A fault for the next start of an rqlited.

    ``fail``: the process exits with ``cause``. ``hang``: it never comes up. ``slow``: restoring its
    snapshot takes ``lasts`` µs.
    """

    kind: StartFaultKind
    internal: str | None = None
    """The internal name of the database to which the fault applies, or None for any database."""
    cause: Cause = "crashed"
    lasts: int = 0


@define(eq=False)
class Host:
    schedule: Schedule
    rng: Random
    disk: Disk
    binary: bool = True
    """Whether there is an rqlited that can be executed."""
    start_lag: int = 0
    """The extra time that every start of an rqlited takes here, in µs, so that another machine wins
    the election."""
    start_faults: list[StartFault] = Factory(list[StartFault])
    pids: int = 100
    """The pid that was assigned last."""
    failing_statements: int = 0
    """How many more statements will fail in SQLite here, as if memory were short."""
    name: str = ""
    address: str = Factory(lambda self: self.name, takes_self=True)
    """The host part of this machine's Raft address."""
    port: int = Config("").raft
    """The port of this machine's Raft address."""
    firewall: Literal["", "in", "out", "both"] = ""
    """The direction in which connections to the Raft port are blocked."""
    gateway_closed: bool = False
    """Whether other machines cannot connect to the port for forwarded queries."""
    cpu: Cpu | None = None
    """The machine's CPU, or None if it has an unlimited number of cores."""
    full_costs: bool = False
    """Whether the CPU costs that were measured on a busy machine apply: each start takes
    ``timings.START_WORK`` more, and the inputs that wait in the node delay its timers."""
    flush: int = 0
    """The additional time of each flush of the disk, in µs."""
    hung_until: int = 0
    """The time until which the disk hangs, in µs. No flush of the disk ends before then."""
    needs_reserve: Callable[[str], bool] = lambda _incarnation: False
    """A function that returns whether this incarnation's rqlited may start although the free disk
    space is below the reserve (P37)."""
    node_responds: Callable[[], bool] = lambda: False
    """A function that returns whether the machine's node is up and not paused."""

    def has_room(self, start: Start) -> bool:
        """Return whether the disk has room for this start."""
        if self.disk.short and not self.disk.full:
            return start.mode != "join" and self.needs_reserve(start.incarnation)
        return not self.disk.full

    def run(self, process: object, needs: int, call: Call, *arguments: object) -> None:
        """Call ``call(*arguments)`` after ``needs`` µs of CPU time. With unlimited cores the call
        happens at once, because the other latencies of the model include that time."""
        if self.cpu is None:
            call(*arguments)
        else:
            self.cpu.do(process, needs, call, *arguments)

    def forget(self, process: object) -> list[tuple[Call, tuple[Any, ...]]]:
        """Remove a process that has exited from the CPU. Returns its calls that were still waiting
        for CPU time, each with its arguments."""
        return [] if self.cpu is None else self.cpu.ended(process)

    def after(
        self, process: object, delay: int, needs: int, call: Call, *arguments: object
    ) -> None:
        """Call ``call(*arguments)`` in ``delay`` µs. The last ``needs`` µs of the delay are CPU
        time, so the call comes later under load."""
        if self.cpu is None:
            self.schedule.after(delay, call, *arguments)
        elif needs >= delay:
            self.cpu.do(process, delay, call, *arguments)
        else:
            self.schedule.after(delay - needs, self.cpu.do, process, needs, call, *arguments)

    def spawn(self) -> int:
        """Return the pid for a new process."""
        self.pids += 1
        return self.pids

    def fails_statements(self, statements: int) -> bool:
        """Return whether the statements that a follower applies now fail in SQLite, and count them
        against ``failing_statements``. They fail if that counter is above 0 or the disk is full."""
        failed = min(self.failing_statements, statements)
        self.failing_statements -= failed
        return bool(failed) or self.disk.full

    def take_start_fault(self, internal: str) -> StartFault | None:
        for fault in self.start_faults:
            if fault.internal in (None, internal):
                self.start_faults.remove(fault)
                return fault
        return None
