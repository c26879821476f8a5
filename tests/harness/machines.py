"""The nodes, each on a machine whose service manager starts it again whenever it ends, with a disk
that may be made full.

The disk is a tmpfs. Its size is what is used and a little more while it is full, and large again
afterwards, so it costs no more memory than there are files. It is mounted in a mount namespace of
this run alone (:func:`tests.harness.network.alone`), which ends with the last process in it.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import psutil
import trio

from runtime.spawned import NodeDidNotStart, SpawnedNode, children, command, spawned
from runtime.transport.identity import DIRECTORY, SECRET
from tests.harness.journal import Journal
from tests.harness.network import Cable

MARK: Final = "TORPOR_CHAOS"
"""In the environment of all that a run starts: its directory."""
ROOM: Final = "4g"


class Machine:
    """``number`` counts from 1. ``small``: whether its disk may be made full. ``cable``: its
    network, if it has one of its own."""

    def __init__(
        self,
        number: int,
        place: Path,
        gateway: str,
        config: Path,
        journal: Journal,
        *,
        small: bool,
        cable: Cable | None = None,
    ) -> None:
        self.number, self.place, self.gateway, self.small = number, place, gateway, small
        self.cable = cable
        self.node: SpawnedNode | None = None
        self.peer = ""
        """The node's id, once it has served."""
        self.arguments: list[str] = []
        """Of its next starts."""
        self.away = 0.5
        """Seconds until the service manager starts the node again."""
        self.gone = False
        """For good: nobody starts it again."""
        self._config, self._journal = config, journal

    @property
    def data(self) -> Path:
        return self.place / "data"

    async def run(
        self, task_status: trio.TaskStatus[SpawnedNode] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Serve until cancelled, start after start. Raises :class:`NodeDidNotStart` if somebody
        waits for the first start and there is none."""
        awaited = task_status is not trio.TASK_STATUS_IGNORED
        start = partial(command, inside=self.cable.inside if self.cable else ())
        while not self.gone:
            try:
                starting = spawned(self._config, *self.arguments, data=self.data, start=start)
                async with starting as self.node:
                    self.peer = self.node.status().get("node_id", self.peer)
                    if awaited:
                        awaited = False
                        task_status.started(self.node)
                    code = await self.node.process.wait()
                    self._journal.write(node=self.number, ended=code)
                    self._journal.counts["ends of nodes"] += 1
            except NodeDidNotStart as error:
                if awaited:
                    raise
                self._journal.write(node=self.number, error=str(error))
            finally:
                self.node = None
            await trio.sleep(self.away)

    def processes(self, program: str = "") -> list[psutil.Process]:
        """Of the node that runs now: its workers, its rqlited, or with itself all."""
        if self.node is None:
            return []
        with suppress(psutil.Error):
            if program:
                return children(self.node.pid, program)
            return [
                psutil.Process(self.node.pid),
                *psutil.Process(self.node.pid).children(recursive=True),
            ]
        return []

    def log(self, lines: int) -> str:
        with suppress(FileNotFoundError):
            return "\n".join(
                (self.place / "node.log").read_text("utf-8", "replace").splitlines()[-lines:]
            )
        return ""

    def fill_disk(self, left: int) -> bool:
        """Leave room for so many bytes; false when the files grew faster than we looked."""
        used = shutil.disk_usage(self.data).used
        return _resize(self.data, f"{(used + left) >> 10}k")

    def empty_disk(self) -> None:
        assert _resize(self.data, ROOM)


def _resize(place: Path, size: str) -> bool:
    # The present options are ignored: among them is an owner that a namespace of users does not
    # know.
    asked = ["mount", "--options-mode", "ignore", "-o", f"remount,size={size}", "tmpfs", str(place)]
    return not subprocess.run(asked, capture_output=True, check=False).returncode


def mount(place: Path) -> None:
    """Give a directory a disk of its own."""
    options = f"size={ROOM},mode=700"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", place], check=True)


def unmount(machine: Machine, *, keep: bool) -> None:
    """Take the tmpfs away; what was on it is moved to the directory below, where it outlives this
    run."""
    kept = machine.place / "kept"
    if keep:
        shutil.copytree(machine.data, kept, symlinks=True, ignore=_sockets)
    subprocess.run(["umount", "--lazy", machine.data], check=True)
    if keep:
        machine.data.rmdir()
        kept.rename(machine.data)


def _sockets(place: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(place, name).is_socket()]


async def switch_on(nursery: trio.Nursery, cluster: Sequence[Machine]) -> None:
    """The first one founds the cluster, the others get a copy of its secret and its address."""
    founder, *others = cluster
    founder.arguments = ["--found"]
    await nursery.start(founder.run)
    founder.arguments = []
    async with trio.open_nursery() as starting:
        for one in others:
            introduce(one, founder)
            starting.start_soon(nursery.start, one.run)


def introduce(newcomer: Machine, known: Machine) -> None:
    """What an operator tells a new node: the address of one that serves, and their secret."""
    assert known.node is not None
    told = {
        "discovery.bootstrap_peers": str(known.node.status()["addresses"]).replace("'", '"'),
        "security.cluster_secret_file": str(known.data / DIRECTORY / SECRET),
    }
    newcomer.arguments = [part for key, to in told.items() for part in ("--set", f"{key}={to}")]


def send(processes: Iterable[psutil.Process], number: int) -> None:
    """A signal to each that still lives."""
    for process in processes:
        with suppress(psutil.Error):
            process.send_signal(number)


def end_all(directory: Path) -> None:
    """End whatever this run started and still lives: rqlited of a node that was killed, for
    example. By pid, each. Somebody who only reads a file there is left alone."""
    found: list[psutil.Process] = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            inherited = process.environ()
            temporary = inherited.get("SQLITE_TMPDIR", "")  # an rqlited has little else
            if process.pid != os.getpid() and (
                inherited.get(MARK) == str(directory) or temporary.startswith(f"{directory}/")
            ):
                found.append(process)
    send(found, signal.SIGKILL)
    psutil.wait_procs(found, timeout=10)
