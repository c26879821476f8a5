"""A machine as its parts see it: disk, clock, rqlited processes and checks.

This is the base class of ``sim.world.machine``, so that workers and the node need not import it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from attrs import frozen

from protocol.effects import Archive, Effects, Evict, Start, Write
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import Cause
from protocol.limits import SECOND
from protocol.node import Config, Node
from protocol.state.node import NodeState
from sim import timings
from sim.cpu import Cpu
from sim.rqlite.disk import Disk
from sim.rqlite.host import Host
from sim.rqlite.rqlited import Rqlited
from sim.world.environment import Environment
from sim.world.gateway import Gateway
from sim.world.sessions import Sessions


@frozen
class Settings:
    """How one machine is set up. Times are in µs."""

    config: Config
    workers: int = 1
    binary: bool = True
    swarm: str = ""
    """The private network's key. Machines with different keys never receive each other's
    messages."""
    founds: bool = True
    """Whether this machine's first boot bootstraps the cluster (P60). Other machines sync at their
    first boot."""
    cores: int = 0
    """The number of CPU cores, or 0 for an unlimited number."""
    shared_cores: bool = False
    """Whether this machine uses the CPU of the first machine."""
    full_costs: bool = False
    flush: int = 0
    """See :class:`sim.rqlite.host.Host` for these two settings."""
    file_bytes: int = 0
    """The size in bytes that probes report for every database."""
    late: bool = False
    """Whether the machine stays off at the beginning, so that the scenario can start it later."""
    follows: bool = False
    """Whether this machine's rqlited processes start late, so that another machine wins the
    election."""
    offset: int = 0
    drift: int = 0
    """This machine's clock is ``offset`` µs ahead from the beginning, and gains ``drift`` µs more
    in every second."""


class NodeHandle(Protocol):
    """One process of a machine's node, as the parts that give it inputs see it."""

    engine: Node
    alive: bool
    booted: bool

    def feed(self, kind: type, *fields: Any) -> None:
        """Queue an input of the class ``kind`` for the engine. ``fields`` are its fields after
        ``now``."""

    def worker_left(self, number: int) -> None:
        """Notify the node that a worker's process was reaped."""


class Observer(Protocol):
    """The checks of a machine (``sim.checks``). The machine calls each method when the event that
    it describes happens, so a Violation is raised within the offending event."""

    def durable(self, machine: Site, writes: tuple[Write, ...]) -> None:
        """These rows have just become durable in the machine's store."""

    def stepped(self, machine: Site, state: NodeState, output: Effects) -> None:
        """The machine's engine has taken a step, which has returned ``output``."""

    def slept(self, machine: Site, state: NodeState, internal: str) -> None:
        """A database has hibernated, and all effects of that decision have run."""

    def starts(self, machine: Site, store: str, start: Start, readers: int, runs: bool) -> None:
        """An rqlited is about to start. ``store`` is the store id of its node, and ``readers`` is
        how many connections to its sealed copy are still open. ``runs`` is true if the exit of its
        predecessor has not been observed yet."""

    def stops(self, state: NodeState, rqlited: Rqlited, inside: int) -> None:
        """An rqlited is about to get SIGTERM, with ``inside`` queries in flight."""

    def passes(self, rqlited: Rqlited, incarnation: str) -> None:
        """A query for this incarnation reaches an rqlited."""

    def archives(self, machine: Site, action: Archive) -> None:
        """A log is about to be archived."""

    def evicts(self, machine: Site, action: Evict) -> None:
        """A history is about to be deleted."""

    def wiped(self, machine: Site) -> None:
        """The machine has lost what was on its disk, by a wipe or a rollback."""

    def roll_back(self, machine: Site) -> None:
        """The machine's disk was restored from a backup."""


class Site(ABC):
    """The parts of a machine that its node and workers use. ``sites`` has all machines of the world
    by name, including this one."""

    def __init__(
        self,
        world: Environment,
        sites: Mapping[str, Site],
        checks: Observer,
        name: str,
        settings: Settings,
    ) -> None:
        self.world = world
        self.sites = sites
        self.checks = checks
        self.name = name
        self.settings = settings
        self.peer = settings.config.peer
        self.schedule = world.schedule
        self.streams = world.streams
        self.trace = world.trace
        self.moments = world.moments
        self.disk = Disk(world.streams["disk"])
        self.disk.on_durable = self._durable
        cpu = Cpu(world.schedule, settings.cores) if settings.cores else None
        if settings.shared_cores and sites:
            cpu = next(iter(sites.values())).host.cpu
        self.host = Host(
            world.schedule,
            world.streams["rqlite"],
            self.disk,
            settings.binary,
            timings.HEAD_START if settings.follows else 0,
            name=name,
            cpu=cpu,
            full_costs=settings.full_costs,
            flush=settings.flush,
        )
        self.founds = settings.founds
        """Whether the next boot founds the cluster. This is cleared as soon as the node has made
        any row durable."""
        self.lost_data = False
        """Whether this machine's disk was ever wiped or rolled back (``sim.checks.data_loss``)."""
        self.duplicated = False
        """Whether a second machine has the same peer id, so that either store may fall behind the
        other (P63)."""
        self.suspected_until: dict[str, int] = {}
        """For each peer, until when a campaign here may rest on an earlier verdict (P82)."""
        self.processes: dict[int, Rqlited] = {}
        """Pid → every rqlited that runs on this machine, whichever node process started it."""
        self.sessions: dict[int, Sessions] = {}
        """Pid of an rqlited → the sessions of the gateway on its files."""
        self.started: dict[str, int] = {}
        """Internal name → how often an rqlited was started for it."""
        self.accepting: list[Gateway] = []
        """The workers that accept new connections now."""
        self.remembered: dict[str, tuple[type, tuple[Any, ...]]] | None = None
        """The last input of each kind. It is kept only when the scenario will repeat one."""
        self._internals: dict[str, str] = {}

    def _durable(self, writes: tuple[Write, ...]) -> None:
        self.founds = False
        self.checks.durable(self, writes)

    # What the parts call on their machine.

    @property
    @abstractmethod
    def responds(self) -> bool:
        """Whether this machine's node runs, and is not paused."""

    @abstractmethod
    def stop_node(self) -> None:
        """Stop the node with SIGTERM."""

    @abstractmethod
    def forces_handover(self, incarnation: str) -> bool:
        """Return whether the node hands this database over although queries may be running."""

    @abstractmethod
    def replace_disk(self, node: NodeHandle) -> None:
        """Stop this node process, whose disk has gone back in time, and apply the remedy (P71)."""

    @abstractmethod
    def halt_node(self, node: NodeHandle) -> None:
        """Stop this node process permanently, because its engine has decided so."""

    @abstractmethod
    def count_accepting(self) -> None:
        """Update ``accepting``, after a worker has started or stopped accepting connections."""

    @abstractmethod
    def worker_exited(self, number: int) -> None:
        """Handle the exit of a worker's process."""

    # The machine's clock.

    def clock(self) -> int:
        """Return the time on this machine's clock, in µs."""
        now = self.schedule.now
        settings = self.settings
        return now + settings.offset + now * settings.drift // SECOND

    def when(self, local: int) -> int:
        """Return the world's time at which this machine's clock first shows ``local``."""
        at = (local - self.settings.offset) * SECOND // (SECOND + self.settings.drift)
        while at + self.settings.offset + at * self.settings.drift // SECOND < local:
            at += 1
        return at

    # rqlited.

    def spawn(
        self,
        start: Start,
        ready: Callable[[Rqlited], None],
        on_exit: Callable[[Rqlited, int | None, Cause, str], None],
    ) -> Rqlited:
        self._internals[start.incarnation] = start.internal

        def ended(rqlited: Rqlited, code: int | None, cause: Cause, detail: str) -> None:
            self.processes.pop(rqlited.pid, None)
            self.sessions.pop(rqlited.pid, None)
            on_exit(rqlited, code, cause, detail)

        self.started[start.internal] = self.started.get(start.internal, 0) + 1
        rqlited = Rqlited(self.world.groups, self.host, start, ready, ended)
        self.processes[rqlited.pid] = rqlited
        self.sessions[rqlited.pid] = Sessions(rqlited)
        return rqlited

    def running(self, internal: str) -> Rqlited | None:
        """Return the running rqlited of a database, whichever node process started it, or None."""
        return next(
            (process for process in self.processes.values() if process.start.internal == internal),
            None,
        )

    def database_of(self, what: Any) -> str:
        """Return the internal name of the database that an input or an effect concerns, or an empty
        string if it concerns none."""
        internal = getattr(what, "internal", None)
        if internal is not None:
            return str(internal)
        incarnation = getattr(what, "incarnation", None)
        if incarnation is not None:
            return self._internals.get(incarnation, "")
        app = getattr(what, "app", None)
        if app is None:
            return ""
        try:
            return DatabaseName(app, what.name).internal
        except InvalidName:
            return ""
