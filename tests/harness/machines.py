"""The machines of a run. Each has a network namespace, a tmpfs as its disk, and a service manager
that restarts its node whenever that exits.

A tmpfs is filled by shrinking it, which costs no memory. The caller needs private namespaces
(:func:`tests.harness.network.unshare`).
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import psutil
import trio
from attrs import define, field

from runtime.spawned.node import NodeDidNotStart, children
from tests.clocks import WallClocks, wall_clocks
from tests.harness import network
from tests.harness.journal import Journal
from tests.launcher import APP, Node, Settings, cluster, joining

DISK_SIZE: Final = "4g"


@define(eq=False)
class Machine:
    """``number`` counts from 1, and is the last part of its address."""

    number: int
    node: Node
    cable: network.Cable
    journal: Journal
    clocks: WallClocks
    restart_delay: float = 0.5
    lost: bool = False
    """Whether the machine is lost for good, so that it is never restarted."""

    @property
    def gateway(self) -> str:
        """The URL of the machine's gateway, even while no node serves there."""
        return f"http://{self.node.settings['gateway']['listen']}"

    async def supervise(self) -> None:
        """Keep the node running until the machine is lost."""
        while not self.lost:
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

    def fill_disk(self, free: int) -> bool:
        """Leave ``free`` bytes. Returns False if the files have outgrown that size meanwhile."""
        return self._resize(f"{(shutil.disk_usage(self.node.data).used + free) >> 10}k")

    def empty_disk(self) -> None:
        assert self._resize(DISK_SIZE)

    def _resize(self, size: str) -> bool:
        # The current options name an owner that a user namespace does not know, so ignore them.
        mount = ["mount", "--options-mode", "ignore", "-o", f"remount,size={size}", "tmpfs"]
        done = subprocess.run([*mount, self.node.data], capture_output=True, check=False)
        return not done.returncode


@define
class Machines:
    """All machines of a run. ``delay``: seconds for which a packet travels between two of them."""

    directory: Path
    journal: Journal
    settings: Settings
    delay: float
    by_number: dict[int, Machine] = field(init=False, factory=dict[int, Machine])
    _hardware: ExitStack = field(init=False, factory=ExitStack)
    _clocks: WallClocks = field(init=False)
    _services: trio.Nursery = field(init=False)

    @property
    def present(self) -> list[Machine]:
        """The machines that are not lost."""
        return [machine for machine in self.by_number.values() if not machine.lost]

    @asynccontextmanager
    async def started(self, size: int) -> AsyncGenerator[None]:
        """Form a cluster of ``size`` machines, and remove them all when the block ends."""
        network.switch()
        with self._hardware, wall_clocks() as self._clocks:
            cables = [self._install(number) for number in range(1, size + 1)]
            # A recording cannot be replayed if its disk was full.
            options: dict[str, Any] = {"replayed": False, "cables": cables, **self.settings}
            formed = cluster(self.directory, size, **options)
            async with formed as nodes, trio.open_nursery() as self._services:
                for node, cable in zip(nodes, cables, strict=True):
                    self._add(node, cable)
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

    def join(self, number: int) -> None:
        """Add a machine, whose node gets the cluster's secret and the others' addresses."""
        cable, first = self._install(number), self.by_number[1].node
        serving = [machine.node for machine in self.present if machine.node.running]
        keys = {"security": {"api_keys": first.settings["security"]["api_keys"]}}
        own = self.settings, network.settings(cable.host), joining(*serving), keys
        node = Node.of(self._directory_of(number), {}, *own)
        node.cable = cable
        self._add(node, cable)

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

    def _install(self, number: int) -> network.Cable:
        self._hardware.enter_context(self._disk(self._directory_of(number) / "data"))
        return self._hardware.enter_context(network.cable(number, delay=self.delay))

    def _add(self, node: Node, cable: network.Cable) -> None:
        machine = Machine(cable.number, node, cable, self.journal, self._clocks)
        self.by_number[cable.number] = machine
        self._services.start_soon(machine.supervise)

    @contextmanager
    def _disk(self, data: Path) -> Generator[None]:
        """After a failure the files move to the real disk, where they outlive the run."""
        data.mkdir(parents=True)
        options = f"size={DISK_SIZE},mode=700"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", data], check=True)
        try:
            yield
        finally:
            kept = data.with_name("kept")
            if self.journal.failures:
                shutil.copytree(data, kept, symlinks=True, ignore=_sockets)
            subprocess.run(["umount", "--lazy", data], check=True)
            if self.journal.failures:
                data.rmdir()
                kept.rename(data)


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
