"""The simulated world: its machines, the network between them, and their clients.

The checks are passed in, so a world runs the same way whatever observes it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final, Protocol

from protocol.limits import MILLISECOND
from protocol.wire.records import Origin, Position, Record
from sim.world.answers import Answers
from sim.world.client import Client
from sim.world.environment import Environment
from sim.world.machine import Machine
from sim.world.network import Network
from sim.world.site import Observer, Settings, Site
from sim.world.trace import Trace

SCAN_PAUSE: Final = 5 * MILLISECOND
"""The minimum time between two checks of all machines' whole state, in µs for each replica in the
world."""


class WorldObserver(Observer, Protocol):
    """The checks of a whole world, which ``sim.checks.invariants`` implements."""

    def scan(self, machine: Machine) -> None:
        """Check all invariants on the whole state of one machine. This is done periodically, not
        after each step."""

    def revoking(self, machine: Site, incarnation: str) -> Callable[[bool], None]:
        """Note that an operator revokes a database's tokens. Returns a function that checks the
        response, given whether the command has succeeded."""
        ...

    def before(self, machine: Site, record: Record, writes: int) -> Position:
        """Return the database's position before its last ``writes`` log entries that have rows."""
        ...

    def restoring(
        self, machine: Site, incarnation: str, key: str, origin: Origin
    ) -> tuple[Origin, Callable[[bool], None]]:
        """Note that an operator restores a database to ``origin``. Returns the origin to use, which
        is that of the first command with this idempotency key, and a function that checks the
        response."""
        ...

    def includes(self, machine: Site, origin: Origin, values: list[int]) -> None:
        """Check that the database's contents at ``origin`` include these acknowledged writes."""

    def forking(self, machine: Site, internal: str, origin: Origin) -> Callable[[bool], None]:
        """Note that an operator forks the database ``internal`` from ``origin``. Returns a function
        that checks the response, given whether the command has succeeded."""
        ...

    def history(self, database: str) -> Answers:
        """Return a new, empty history, which collects the answers that the clients of one database
        get."""
        ...


class World(Environment):
    def __init__(
        self,
        seed: int,
        machines: dict[str, Settings],
        checks: WorldObserver,
        trace: Trace | None = None,
        keep_story: bool = True,
        paths: Counter[str] | None = None,
    ) -> None:
        super().__init__(seed, trace or Trace(), keep_story, paths)
        self.checks = checks
        self.clients: dict[tuple[str, str], Client] = {}
        """(machine, ``app/name``) → the clients that query this database from that machine."""
        self.histories: dict[tuple[str, str], Answers] = {}
        """(cluster, ``app/name``) → the answers that all clients of this database got, on any
        machine."""
        self.machines: dict[str, Machine] = {}
        self.clusters: dict[str, list[Machine]] = {}
        """Cluster id → its machines."""
        self.twins: dict[str, Machine] = {}
        """Peer → the machine on which a scenario may start a second process under the same peer id
        (P63)."""
        self._scan_at = 0
        """The earliest time of the next full scan, in µs."""
        self.network = Network(self, self.machines, self.twins)
        for name, settings in machines.items():
            machine = Machine(self, self.machines, self.network, checks, name, settings)
            self.machines[name] = machine
            if machine.name != machine.peer:
                self.twins[machine.peer] = machine
                machine.duplicated = self.machines[machine.peer].duplicated = True
                continue
            self.clusters.setdefault(settings.config.cluster, []).append(machine)

    def start(self) -> None:
        for machine in self.machines.values():
            if not machine.settings.late:
                machine.start_node()

    def client(self, machine: Machine, app: str, name: str) -> Client:
        """Return the clients that query a database through this machine's gateway, and create them
        on first use. All clients of one database in a cluster share one history."""
        key = (machine.name, f"{app}/{name}")
        database_client = self.clients.get(key)
        if database_client is None:
            cluster = machine.settings.config.cluster
            history_key = (cluster, f"{app}/{name}")
            if history_key not in self.histories:
                self.histories[history_key] = self.checks.history(f"{cluster}: {app}/{name}")
            database_client = Client(
                self, machine, self.clusters[cluster], app, name, self.histories[history_key]
            )
            self.clients[key] = database_client
        return database_client

    def scan(self) -> None:
        """Check all invariants on every machine, unless the last scan was too recent. A scan of
        many databases takes long, so the pause between two scans grows with their number."""
        if self.schedule.now < self._scan_at:
            return
        for machine in self.machines.values():
            self.checks.scan(machine)
        replicas = sum(len(machine.disk.directories) for machine in self.machines.values())
        self._scan_at = self.schedule.now + replicas * SCAN_PAUSE
