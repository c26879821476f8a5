"""A machine's operating system as its processes see it: pids, ports, disk and CPU.

A second bind of a port fails, as on a real system, so that port conflicts can be simulated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, Final, Literal

from attrs import Factory, define, frozen

from protocol.inputs import Cause
from sim.cpu import Cpu
from sim.rqlite.disk import Disk
from sim.schedule import Call, Schedule

FOREIGN: Final = -1
"""The pid of every foreign process."""
RELAY: Final = -2
"""The pid of the node's listener on a shared Raft port."""

StartFaultKind = Literal["http", "raft", "fail", "hang", "slow"]


@frozen
class StartFault:
    """A fault for the next start of an rqlited.

    ``http``, ``raft``: a foreign process binds that port for ``lasts`` µs. ``fail``: the process
    exits with ``cause``. ``hang``: it never comes up. ``slow``: restoring its snapshot takes
    ``lasts`` µs.
    """

    kind: StartFaultKind
    internal: str | None = None
    """The database that it applies to, or None for any."""
    cause: Cause = "crashed"
    lasts: int = 0


@define(eq=False)
class Host:
    schedule: Schedule
    rng: Random
    disk: Disk
    binary: bool = True
    """Whether there is an rqlited that can be executed."""
    heartbeat: int = 250_000
    start_lag: int = 0
    bound: dict[int, int] = Factory(dict[int, int])
    """Port → pid."""
    relayed: dict[int, int] = Factory(dict[int, int])
    """Pid → the shared Raft port on which the node listens for that process."""
    start_faults: list[StartFault] = Factory(list[StartFault])
    pids: int = 100
    failing_statements: int = 0
    """How many more statements will fail in SQLite here, as if memory were short."""
    name: str = ""
    address: str = Factory(lambda self: self.name, takes_self=True)
    """The host of its Raft addresses."""
    firewall: Literal["", "in", "out", "both"] = ""
    """The direction in which connections to Raft ports are blocked."""
    cpu: Cpu | None = None
    """None: unlimited cores."""

    def run(self, process: object, needs: int, call: Call, *arguments: object) -> None:
        """Call ``call(*arguments)`` after ``needs`` µs of CPU time. With unlimited cores, call it
        now: other latencies include that time."""
        if self.cpu is None:
            call(*arguments)
        else:
            self.cpu.do(process, needs, call, *arguments)

    def forget(self, process: object) -> list[tuple[Call, tuple[Any, ...]]]:
        """Remove a process that has exited. Returns its unfinished calls."""
        return [] if self.cpu is None else self.cpu.ended(process)

    def after(
        self, process: object, delay: int, needs: int, call: Call, *arguments: object
    ) -> None:
        """Call ``call(*arguments)`` in ``delay`` µs, or later under load: the last ``needs`` µs are
        CPU time."""
        if self.cpu is None:
            self.schedule.after(delay, call, *arguments)
        elif needs >= delay:
            self.cpu.do(process, delay, call, *arguments)
        else:
            self.schedule.after(delay - needs, self.cpu.do, process, needs, call, *arguments)

    def spawn(self) -> int:
        self.pids += 1
        return self.pids

    def fails_statements(self, statements: int) -> bool:
        """Whether the statements that a follower applies now fail in SQLite."""
        failed = min(self.failing_statements, statements)
        self.failing_statements -= failed
        return bool(failed) or self.disk.full

    def bind(self, port: int, pid: int) -> bool:
        """Bind a port for a process. False when another process has it."""
        return self.bound.setdefault(port, pid) == pid

    def relay(self, port: int, pid: int) -> bool:
        """Let the node listen on a shared port for a process. False when another process has it."""
        if self.bind(port, RELAY):
            self.relayed[pid] = port
        return pid in self.relayed

    def end_relay(self, pid: int) -> None:
        """The node no longer listens for this process."""
        port = self.relayed.pop(pid, 0)
        if port and port not in self.relayed.values():
            del self.bound[port]

    def release(self, pid: int) -> None:
        """Close the sockets of a process that has exited."""
        self.end_relay(pid)
        for port in [port for port, owner in self.bound.items() if owner == pid]:
            del self.bound[port]

    def steal(self, port: int, lasts: int) -> bool:
        """A foreign process binds a free port, for ``lasts`` µs (0: for ever)."""
        if port in self.bound:
            return False
        self.bound[port] = FOREIGN
        if lasts:
            self.schedule.after(lasts, self._give_back, port)
        return True

    def _give_back(self, port: int) -> None:
        if self.bound.get(port) == FOREIGN:
            del self.bound[port]

    def take_start_fault(self, internal: str) -> StartFault | None:
        for fault in self.start_faults:
            if fault.internal in (None, internal):
                self.start_faults.remove(fault)
                return fault
        return None


@frozen
class Full:
    """A range has no free port."""

    detail: str


class Ports:
    """The node's own list of ports, as ``runtime.machine.ports`` keeps it (R47, F360). It is lost
    when the node's process ends."""

    def __init__(
        self, host: Host, http: tuple[int, int], raft: tuple[int, int], rng: Random
    ) -> None:
        """``http`` and ``raft``: first and last port of each range."""
        self._host = host
        self._http, self._raft = http, raft
        self._rng = rng
        self.held: dict[int, tuple[int, int]] = {}
        """Ticket → (HTTP port, Raft port); 0: no port."""
        self._users: Counter[int] = Counter()
        """Raft port → how many tickets have it."""
        self._exclusive: dict[int, int] = {}
        """Port → the ticket whose rqlited binds it."""

    def reserve(self, ticket: int, http: int, raft: int) -> tuple[int, int] | Full:
        """Reserve (HTTP port, Raft port) for a ticket, preferring ``http`` and ``raft`` unless they
        are 0 or unusable. If a range is exhausted, return :class:`Full` and change nothing."""
        before, bound = self.held.get(ticket, (0, 0)), self._host.bound

        def unused(port: int) -> bool:
            ours = self._exclusive.get(port, ticket) == ticket
            return ours and port not in bound and port not in self._users

        def usable(port: int) -> bool:
            ours = port != http and self._exclusive.get(port, ticket) == ticket
            return ours and bound.get(port, RELAY) == RELAY

        http = _first(unused, (http, before[0])) or self._draw(self._http, unused)
        if not http:
            return Full("no free HTTP port in {}-{}".format(*self._http))
        raft = (
            _first(usable, (raft, before[1]))
            or self._draw(self._raft, lambda port: port != http and unused(port))
            or self.share(usable)
        )
        if not raft:
            return Full("no free Raft port in {}-{}".format(*self._raft))
        self.release(ticket, raft=True)
        self.hold(ticket, raft)
        self.held[ticket], self._exclusive[http] = (http, raft), ticket
        if self._users[raft] == 1:
            self._exclusive[raft] = ticket
        return http, raft

    def _draw(self, ports: tuple[int, int], free: Callable[[int], bool]) -> int:
        first, last = ports
        for _ in range(16):
            port = first + int(self._rng.random() * (last - first + 1))
            if free(port):
                return port
        return _first(free, range(first, last + 1))

    def share(self, usable: Callable[[int], bool]) -> int:
        """The usable Raft port that most databases have already, or 0."""
        return _first(usable, (port for port, _ in self._users.most_common()))

    def hold(self, ticket: int, raft: int) -> None:
        """Note the Raft port of a database that is not running, without probing."""
        self.release(ticket, raft=True)
        self.held[ticket] = (0, raft)
        self._users[raft] += 1

    def release(self, ticket: int, raft: bool) -> None:
        """End a reservation. For a ticket that has none, nothing changes (F83)."""
        if (ports := self.held.pop(ticket, None)) is None:
            return
        for port in ports:
            if self._exclusive.get(port) == ticket:
                del self._exclusive[port]
        if not raft:
            self.held[ticket] = (0, ports[1])
        elif self._users[ports[1]] > 1:
            self._users[ports[1]] -= 1
        else:
            del self._users[ports[1]]

    def is_shared(self, raft: int) -> bool:
        """Whether an rqlited that has reserved this Raft port must leave it to the relay."""
        return raft not in self._exclusive

    def reserved(self, http: int, raft: int) -> bool:
        """Whether one ticket has reserved both ports."""
        return self.held.get(self._exclusive.get(http, -1)) == (http, raft)


def _first(wanted: Callable[[int], bool], ports: Iterable[int]) -> int:
    return next((port for port in ports if port and wanted(port)), 0)
