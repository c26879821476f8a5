"""The machines of a run. Each has a network namespace, a disk that can lose power, and a service
manager that restarts its node whenever that exits.

The caller must be root, in private namespaces (:func:`enter_namespaces`).
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from pathlib import Path
from typing import Any, Final, NoReturn

import psutil
import trio
from attrs import define, field

from runtime.cli.spawned.node import NodeDidNotStart, children
from tests.clocks import WallClocks, wall_clocks
from tests.harness import network
from tests.harness.disks import Disk, disk, unsuitable
from tests.harness.journal import Journal
from tests.launcher import APP, POLL_INTERVAL, Node, Settings, cluster, joining

UNSHARED: Final = "TORPOR_HARNESS_UNSHARED"
"""Set in the environment once a run has restarted itself in private namespaces."""
SHORT_LOGS: Final = Path(__file__).with_name("short_logs")
"""Nodes that have this folder in PYTHONPATH take snapshots and truncate their logs early."""


def enter_namespaces(fail: Callable[[str], NoReturn]) -> None:
    """Restart this program in private namespaces, unless it is there already. ``fail`` is called
    with the reason if this machine is unsuitable."""
    if UNSHARED in os.environ:
        return
    if not (prefix := network.unshare("--net", "--mount")):
        fail("this machine gives a process no namespaces of its own (unshare, ip)")
    if problem := unsuitable():
        fail(problem)
    os.environ[UNSHARED] = "1"
    os.execvp(prefix[0], [*prefix, sys.executable, *sys.orig_argv[1:]])


@define(eq=False)
class Machine:
    """``number`` counts from 1, and is the last part of its address."""

    number: int
    node: Node
    cable: network.Cable
    disk: Disk
    journal: Journal
    clocks: WallClocks
    restart_delay: float = 0.5
    powered: bool = True
    lost: bool = False
    """Whether the machine is lost for good, so that it is never restarted."""

    @property
    def gateway(self) -> str:
        """The URL of the machine's gateway, even while no node serves there."""
        return f"http://{self.node.settings['gateway']['listen']}"

    async def supervise(self) -> None:
        """Keep the node running until the machine is lost."""
        while not self.lost:
            if not self.powered:
                await trio.sleep(POLL_INTERVAL)
                continue
            try:
                if not self.node.running:
                    await self.clocks.start(self.node)
                self.journal.write(node=self.number, exit_code=await self.node.process.wait())
                self.journal.counts["node exits"] += 1
            except NodeDidNotStart as error:
                self.journal.write(node=self.number, error=str(error))
            await trio.sleep(self.restart_delay)

    def processes(self, program: str = "") -> list[psutil.Process]:
        """The node's children that run ``program``; by default the node and all descendants."""
        with suppress(psutil.Error):
            if self.node.running and program:
                return children(self.node.pid, program)
            if self.node.running:
                node = psutil.Process(self.node.pid)
                return [node, *node.children(recursive=True)]
        return []


@define
class Machines:
    """All machines of a run. ``delay``: seconds for which a packet travels between two of them."""

    directory: Path
    journal: Journal
    settings: Settings
    delay: float
    client_lease_s: float = 0.0
    """See :attr:`Node.client_lease_s`."""
    by_number: dict[int, Machine] = field(init=False, factory=dict[int, Machine])
    _hardware: ExitStack = field(init=False, factory=ExitStack)
    _clocks: WallClocks = field(init=False)
    _services: trio.Nursery = field(init=False)

    @property
    def present(self) -> list[Machine]:
        """The machines that are not lost."""
        return [machine for machine in self.by_number.values() if not machine.lost]

    @asynccontextmanager
    async def started(
        self, size: int, server: Callable[[], AbstractContextManager[object]] = nullcontext
    ) -> AsyncGenerator[None]:
        """Form a cluster of ``size`` machines, and remove them all when the block ends. ``server``
        runs on their network meanwhile."""
        network.switch()
        with server(), self._hardware, wall_clocks() as self._clocks:
            cables, disks = zip(*map(self.install, range(1, size + 1)), strict=True)
            # A recording cannot be replayed if its disk was full, or lost power.
            options: dict[str, Any] = {"replayed": False, "cables": cables, "disks": disks}
            options.update(self.settings, client_lease_s=self.client_lease_s)
            formed = cluster(self.directory, size, **options)
            async with formed as nodes, trio.open_nursery() as self._services:
                for node in nodes:
                    self._add(node)
                try:
                    yield
                except Exception as error:
                    self.journal.fail(f"the run itself broke off: {error!r}")
                    raise
                finally:
                    self._services.cancel_scope.cancel()
                    for machine in self.by_number.values():
                        if machine.node not in nodes:
                            await machine.node.close()

    async def join(self, number: int) -> None:
        """Add a machine, whose node gets the cluster's secret and the others' addresses. After
        a power cut of all machines, this waits until one of them has started."""
        while not (serving := [machine.node for machine in self.present if machine.node.running]):  # noqa: ASYNC110 (there is no callback)
            await trio.sleep(0.3)
        cable, own_disk = self.install(number)
        first = self.by_number[1].node
        keys = {"security": {"api_keys": first.settings["security"]["api_keys"]}}
        own = self.settings, network.settings(cable.host), joining(*serving), keys
        node = Node.of(self._directory_of(number), {}, *own)
        node.cable = cable
        node.client_lease_s = self.client_lease_s
        node.install(own_disk)
        self._add(node)

    def awake(self) -> set[str]:
        """The databases that have an rqlited on some machine. Its command line names them."""
        names = set[str]()
        for process in psutil.process_iter(["cmdline"]):
            argv = process.info["cmdline"] or [""]
            if argv[0].endswith("rqlited") and argv[-1].startswith(f"{self.directory}/"):
                names.add(argv[-1].partition(f"/data/{APP}_")[2].partition("/")[0])
        return names

    async def count_sleeps(self) -> None:
        """Count hibernations and wakes until cancelled."""
        before = self.awake()
        while True:
            await trio.sleep(1)
            now = self.awake()
            self.journal.counts["hibernations"] += len(before - now)
            self.journal.counts["wakes"] += len(now - before)
            before = now

    async def count_pauses(self) -> None:
        """Count the leaders that are paused, and were not a second earlier, until cancelled."""
        before = set[int]()
        while True:
            await trio.sleep(1)
            now = set[int]()
            for machine in self.present:
                for process in machine.processes("-raft-addr="):
                    with suppress(psutil.Error):
                        if process.status() == psutil.STATUS_STOPPED:
                            now.add(process.pid)
            self.journal.counts["pauses"] += len(now - before)
            before = now

    def _directory_of(self, number: int) -> Path:
        return self.directory / f"node{number - 1}"  # as the launcher names it

    def install(self, number: int) -> tuple[network.Cable, Disk]:
        """Create the cable and the disk of a machine, which last until the run ends."""
        path = self._directory_of(number) / "disk"
        own_disk = self._hardware.enter_context(kept_disk(path, self.journal))
        return self._hardware.enter_context(network.cable(number, delay=self.delay)), own_disk

    def _add(self, node: Node) -> None:
        assert node.cable is not None
        assert node.disk is not None
        number = node.cable.number
        machine = Machine(number, node, node.cable, node.disk, self.journal, self._clocks)
        self.by_number[number] = machine
        self._services.start_soon(machine.supervise)


@contextmanager
def kept_disk(path: Path, journal: Journal) -> Generator[Disk]:
    """A disk whose files move to the real disk after a failure, where they outlive the run."""
    kept = path.with_name(f"{path.name}.kept")
    try:
        with disk(path) as made:
            try:
                yield made
            finally:
                journal.counts["unsynced control files lost"] += made.proven_cuts
                if journal.failures:
                    shutil.copytree(path, kept, symlinks=True, ignore=_sockets)
    finally:
        if kept.exists():
            kept.replace(path)


def _sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]


async def until(holds: Callable[[], Awaitable[bool]], within: float) -> float | None:
    """Poll a condition. Returns the seconds until it held, or None after ``within`` seconds."""
    began = trio.current_time()
    with trio.move_on_after(within):
        while not await holds():  # noqa: ASYNC110 (there is no callback)
            await trio.sleep(0.3)
        return trio.current_time() - began
    return None
