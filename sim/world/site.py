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
    """Whether the machine has an rqlited that can be executed."""
    swarm: str = ""
    """The private network's key. Machines with different keys never receive each other's
    messages."""
    founds: bool = True
    """Whether this machine's first boot bootstraps the cluster (P60). Other machines sync at their
    first boot."""
    cores: int = 0
    """The number of CPU cores, or 0 for an unlimited number."""
    shared_cores: bool = False
    """Whether this machine shares the cores of the world's first machine, instead of having its
    own."""
    full_costs: bool = False
    """Whether the CPU costs that were measured on a busy machine apply
    (:class:`sim.rqlite.host.Host`)."""
    flush: int = 0
    """The additional time of each flush of the disk, in µs."""
    file_bytes: int = 0
    """The file size, in bytes, that is reported to the engine for every database."""
    late: bool = False
    """Whether the machine stays off at the beginning, so that the scenario can start it later."""
    follows: bool = False
    """Whether this machine's rqlited processes start late, so that another machine wins the
    election."""
    offset: int = 0
    """How many µs this machine's clock is ahead of the world's at the beginning."""
    drift: int = 0
    """How many µs this machine's clock gains on the world's in every second."""


class NodeHandle(Protocol):
    """The interface of a node process for the parts that send inputs to its engine, such as workers
    and the network."""

    engine: Node
    alive: bool
    booted: bool

    def feed(self, kind: type, *fields: Any) -> None:
        """Queue an input of the class ``kind`` for the engine. ``fields`` are its fields after
        ``now``."""

    def worker_left(self, number: int) -> None:
        """Notify the node that a worker's process was reaped."""


class Observer(Protocol):
    """The invariant checks (``sim.checks``) that a machine calls. Each method is called at the
    event that it describes, so a Violation is raised within the offending event."""

    def durable(self, machine: Site, writes: tuple[Write, ...]) -> None:
        """Called when these rows have just become durable in the machine's store."""

    def stepped(self, machine: Site, state: NodeState, output: Effects) -> None:
        """Called after each step of the machine's engine that has effects. ``output`` has those
        effects."""

    def slept(self, machine: Site, state: NodeState, internal: str) -> None:
        """Called after a decision that may have left the database ``internal`` hibernating, once
        all effects of that decision have run."""

    def starts(self, machine: Site, store: str, start: Start, readers: int, runs: bool) -> None:
        """Called before an rqlited starts. ``store`` is the id of the node's store, and ``readers``
        the number of open connections to the database's sealed copy. ``runs`` is true if the node
        has not yet seen the exit of the database's previous process."""

    def stops(self, state: NodeState, rqlited: Rqlited, inside: int) -> None:
        """Called before the node terminates an rqlited. ``inside`` is the number of queries that
        its workers still have in flight for that database."""

    def passes(self, rqlited: Rqlited, incarnation: str) -> None:
        """Called when a query for ``incarnation`` reaches an rqlited that belongs to another
        incarnation, or that has got SIGTERM."""

    def archives(self, machine: Site, action: Archive) -> None:
        """Called before the node archives a database's Raft log into its history."""

    def evicts(self, machine: Site, action: Evict) -> None:
        """Called before the node deletes a database's history from its disk."""

    def wiped(self, machine: Site) -> None:
        """Called when the machine has lost data on its disk, through a wipe or a rollback."""

    def roll_back(self, machine: Site) -> None:
        """Called when the machine's disk has been restored from a backup."""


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
        """Whether the node founds a new cluster at its next boot. This is cleared as soon as the
        node has made any row durable."""
        self.lost_data = False
        """Whether this machine's disk was ever wiped or rolled back (``sim.checks.data_loss``)."""
        self.duplicated = False
        """Whether a second machine has the same peer id (P63). Peers may then take this node's
        store for one that was rolled back, so the checks allow the node to halt for that reason."""
        self.suspected_until: dict[str, int] = {}
        """Peer → the time until which a campaign on this machine may depose a leader on that peer,
        because the peer was degraded when the campaign's pre-vote may have begun (P82)."""
        self.processes: dict[int, Rqlited] = {}
        """Pid → every rqlited that runs on this machine, whichever node process started it."""
        self.sessions: dict[int, Sessions] = {}
        """Pid of an rqlited → the sessions of the gateway on its files."""
        self.started: dict[str, int] = {}
        """The internal name of each database → how many rqlited processes were started for it
        here."""
        self.accepting: list[Gateway] = []
        """The workers that accept new connections now."""
        self.remembered: dict[str, tuple[type, tuple[Any, ...]]] | None = None
        """The name of each kind of input → the class and fields of the last such input, for the
        fault ``repeat``. This is None unless the scenario has such a fault on this machine."""
        self._internals: dict[str, str] = {}
        """Incarnation → internal name, for every database whose rqlited was started here."""

    def _durable(self, writes: tuple[Write, ...]) -> None:
        self.founds = False
        self.checks.durable(self, writes)

    # The methods that the node and the workers call on their machine.

    @property
    @abstractmethod
    def responds(self) -> bool:
        """Whether this machine's node runs, and is not paused."""

    @abstractmethod
    def stop_node(self) -> None:
        """Stop the node with SIGTERM."""

    @abstractmethod
    def forces_handover(self, incarnation: str) -> bool:
        """Return whether the node is handing over its leadership of this database without waiting
        for the running queries to finish."""

    @abstractmethod
    def replace_disk(self, node: NodeHandle) -> None:
        """Restart the machine with an empty disk, because this node process has found that its disk
        was rolled back (P71)."""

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
        """Start an rqlited process. ``ready`` is called when it serves queries, and ``on_exit``
        with its exit code, cause and detail when it has ended."""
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

    def database_of(self, event: Any) -> str:
        """Return the internal name of the database that an input or an effect concerns, or an empty
        string if it concerns none."""
        internal = getattr(event, "internal", None)
        if internal is not None:
            return str(internal)
        incarnation = getattr(event, "incarnation", None)
        if incarnation is not None:
            return self._internals.get(incarnation, "")
        app = getattr(event, "app", None)
        if app is None:
            return ""
        try:
            return DatabaseName(app, event.name).internal
        except InvalidName:
            return ""
