"""The machines of a run. Each restarts its node whenever it exits, as a service manager would.

All ports are fixed before the first start, so a restarted node is found at its old address. A
machine can have its own network namespace, and a tmpfs as its disk. A tmpfs is filled by shrinking
it, which costs no memory. Both need private namespaces (:func:`tests.harness.network.unshare`).
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeAlias

import psutil
import trio
from attrs import define, field

from runtime.gateway.callers.key_ring import new_key
from runtime.spawned import (
    NodeDidNotStart,
    PortBlock,
    SpawnedNode,
    children,
    command,
    port_blocks,
    sections,
    spawned,
    write_settings,
)
from runtime.spawned_cluster import formed
from runtime.transport.identity import DIRECTORY, SECRET
from tests.harness import network
from tests.harness.journal import Journal

Settings: TypeAlias = Mapping[str, Mapping[str, Any]]

APP: Final = "harness"
MARK: Final = "TORPOR_HARNESS"
"""An environment variable with the run's directory, inherited by all that the run starts."""
DISK_SIZE: Final = "4g"
FAST_DISCOVERY: Final = {"health_check_interval": "1s", "discovery_interval": "2s"}
WORKER: Final = "runtime.gateway.worker"
RQLITED: Final = "rqlited"


@define(eq=False)
class Machine:
    """One node's machine. ``number`` counts from 1."""

    number: int
    directory: Path
    gateway: str
    ports: PortBlock
    journal: Journal
    tmpfs: bool
    cable: network.Cable | None
    node: SpawnedNode | None = None
    """None while no node serves."""
    peer: str = ""
    """The node's id, once it has served."""
    arguments: list[str] = field(factory=list[str])
    """For the next starts."""
    restart_delay: float = 0.5
    lost: bool = False
    """It is never restarted."""

    @property
    def data(self) -> Path:
        return self.directory / "data"

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the node running. Under ``nursery.start``, a failed first start raises
        :class:`NodeDidNotStart`."""
        awaited = task_status is not trio.TASK_STATUS_IGNORED
        config = self.directory / "node.yaml"
        start = partial(command, inside=self.cable.inside if self.cable else ())
        while not self.lost:
            try:
                async with spawned(config, *self.arguments, data=self.data, start=start) as node:
                    self.node, self.peer = node, node.status().get("node_id", self.peer)
                    if awaited:
                        awaited = False
                        task_status.started()
                    self.journal.write(node=self.number, exit_code=await node.process.wait())
                    self.journal.counts["node exits"] += 1
            except NodeDidNotStart as error:
                if awaited:
                    raise
                self.journal.write(node=self.number, error=str(error))
            finally:
                self.node = None
            await trio.sleep(self.restart_delay)

    def processes(self, program: str = "") -> list[psutil.Process]:
        """The node's children that run ``program``; by default the node and all descendants."""
        if self.node is None:
            return []
        with suppress(psutil.Error):
            if program:
                return children(self.node.pid, program)
            node = psutil.Process(self.node.pid)
            return [node, *node.children(recursive=True)]
        return []

    def replicas(self, database: str) -> list[Path]:
        """The rqlite directories of a database on this machine: none or one."""
        return list(self.data.glob(f"{APP}_{database}/*/rqlite"))

    def log_tail(self, lines: int) -> list[str]:
        with suppress(FileNotFoundError):
            return (self.directory / "node.log").read_text("utf-8", "replace").splitlines()[-lines:]
        return []

    def fill_disk(self, free: int) -> bool:
        """Leave ``free`` bytes. Returns False if the files have outgrown that size meanwhile."""
        return self._resize(f"{(shutil.disk_usage(self.data).used + free) >> 10}k")

    def empty_disk(self) -> None:
        assert self._resize(DISK_SIZE)

    def _resize(self, size: str) -> bool:
        # The current options name an owner that a user namespace does not know, so ignore them.
        mount = ["mount", "--options-mode", "ignore", "-o", f"remount,size={size}", "tmpfs"]
        return not subprocess.run([*mount, self.data], capture_output=True, check=False).returncode


class Cluster:
    """The machines, by number. ``keys`` has an API key for each application."""

    nursery: trio.Nursery
    """Runs the nodes, and other tasks that last until the workload returns."""

    def __init__(self, directory: Path, journal: Journal) -> None:
        self.machines: dict[int, Machine] = {}
        self.keys: dict[str, str] = {}
        self._directory, self._journal = directory, journal
        self._apps: dict[str, str] = {}
        self._cleanup = ExitStack()

    @property
    def present(self) -> list[Machine]:
        """The machines that are not lost."""
        return [machine for machine in self.machines.values() if not machine.lost]

    async def start_on_loopback(
        self,
        settings: list[Settings],
        *,
        apps: Iterable[str] = (APP,),
        tmpfs: Collection[int] = (),
        http_ports: int = 64,
        raft_ports: int = 64,
    ) -> None:
        """Start one node for each of ``settings``, all on 127.0.0.1. The machines whose numbers are
        in ``tmpfs`` get a disk that can be filled."""
        self._make_keys(apps)
        *blocks, spare = port_blocks(len(settings) + 1, http_ports, raft_ports)
        for number, (block, own) in enumerate(zip(blocks, settings, strict=True), 1):
            addresses = {
                "node": {"listen_addresses": [f"/ip4/127.0.0.1/tcp/{spare.raft[0] + number}"]},
                "gateway": {"listen": f"127.0.0.1:{spare.http[0] + number}"},
            }
            self._add(number, block, [addresses, own], tmpfs=number in tmpfs)
        await self._form()

    async def start_on_network(self, size: int, settings: Settings) -> Callable[[int], None]:
        """Start ``size`` nodes, each with its own network namespace and tmpfs. Returns a function
        that adds one more under a given number."""
        self._make_keys([APP])
        (block,) = port_blocks(1)  # the same on every machine, as with the default settings

        def add(number: int) -> Machine:
            cable = self._cleanup.enter_context(network.cable(number))
            addresses = network.settings(cable.host)
            return self._add(number, block, [addresses, settings], tmpfs=True, cable=cable)

        def join(number: int) -> None:
            machine = add(number)
            _introduce(machine, next(one.node for one in self.present if one.node))
            self.nursery.start_soon(machine.run)

        network.switch()
        for number in range(1, size + 1):
            add(number)
        await self._form()
        return join

    def _make_keys(self, apps: Iterable[str]) -> None:
        for app in apps:
            self.keys[app], digest = new_key()
            self._apps[digest] = app

    def _add(
        self,
        number: int,
        ports: PortBlock,
        overrides: list[Settings],
        *,
        tmpfs: bool,
        cable: network.Cable | None = None,
    ) -> Machine:
        directory = self._directory / f"node{number}"
        data = directory / "data"
        data.mkdir(parents=True)
        if tmpfs:
            options = f"size={DISK_SIZE},mode=700"
            subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", data], check=True)
            self._cleanup.callback(self._unmount, data)
        settings = sections(directory, self._apps, log=directory / "node.log", block=ports)
        for override in overrides:
            for section, values in override.items():
                settings[section] = {**settings.get(section, {}), **values}
        write_settings(directory / "node.yaml", settings)
        gateway = f"http://{settings['gateway']['listen']}"
        machine = Machine(number, directory, gateway, ports, self._journal, tmpfs, cable)
        self.machines[number] = machine
        return machine

    async def _form(self) -> None:
        founder, *others = self.machines.values()
        founder.arguments = ["--found"]
        await self.nursery.start(founder.run)
        founder.arguments = []
        assert founder.node is not None
        async with trio.open_nursery() as starting:
            for machine in others:
                _introduce(machine, founder.node)
                starting.start_soon(self.nursery.start, machine.run)
        await formed([machine.node for machine in self.present if machine.node])

    def running(self) -> list[str]:
        """The database of each running rqlited, orphans included. Its command line names it."""
        path = re.compile(rf"{re.escape(str(self._directory))}/node\d+/data/{APP}_([^/]+)/")
        names: list[str] = []
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                names += path.findall(file.read_text(errors="replace"))[:1]
        return names

    async def count_sleeps(self) -> None:
        """Count hibernations and wakes until cancelled."""
        before = set(self.running())
        while True:
            await trio.sleep(0.5)
            now = set(self.running())
            self._journal.counts["hibernations"] += len(before - now)
            self._journal.counts["wakes"] += len(now - before)
            before = now

    def close(self) -> None:
        kill_leftovers(self._directory)
        self._cleanup.close()

    def _unmount(self, data: Path) -> None:
        """After a failure, move the files to the real disk, where they outlive the run."""
        kept = data.with_name("kept")
        if self._journal.failures:
            shutil.copytree(data, kept, symlinks=True, ignore=_sockets)
        subprocess.run(["umount", "--lazy", data], check=True)
        if self._journal.failures:
            data.rmdir()
            kept.rename(data)


def _sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]


def _introduce(machine: Machine, known: SpawnedNode) -> None:
    """Give a new node what an operator would: the address of a serving node, and the secret."""
    machine.arguments = [
        *("--set", f"discovery.bootstrap_peers={json.dumps(known.status()['addresses'])}"),
        *("--set", f"security.cluster_secret_file={known.data / DIRECTORY / SECRET}"),
    ]


async def until(holds: Callable[[], Awaitable[bool]], within: float) -> float | None:
    """Poll a condition. Returns the seconds until it held, or None after ``within`` seconds."""
    began = trio.current_time()
    with trio.move_on_after(within):
        while not await holds():  # noqa: ASYNC110 (there is no callback)
            await trio.sleep(0.3)
        return trio.current_time() - began
    return None


def send(processes: Iterable[psutil.Process], number: int) -> None:
    """Send a signal to those of the processes that still exist."""
    for process in processes:
        with suppress(psutil.Error):
            process.send_signal(number)


def kill_leftovers(directory: Path) -> None:
    """Kill what a run has started and left, such as the rqlited of a killed node. Processes are
    matched by their environment, so that someone who only reads a log there is spared."""
    found: list[psutil.Process] = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            inherited = process.environ()
            temporary = inherited.get("SQLITE_TMPDIR", "")  # rqlited does not inherit MARK
            if process.pid != os.getpid() and (
                inherited.get(MARK) == str(directory) or temporary.startswith(f"{directory}/")
            ):
                found.append(process)
    send(found, signal.SIGKILL)
    psutil.wait_procs(found, timeout=10)
