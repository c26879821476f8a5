"""Runs a node in a subprocess, for ``torpor up``, the demo and the tests.

The node starts exactly as an operator would start it, with ``python -m runtime.node`` and a
configuration file. Context managers stop it on every exit path.
"""

from __future__ import annotations

import json
import random
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import psutil
import trio
from attrs import define, frozen

from runtime.common.machine.directories import write_atomic
from runtime.common.machine.loading import same_release
from runtime.common.machine.ports import Range, can_bind
from runtime.common.settings.node_names import name_of
from runtime.node.life import STATUS

START_TIMEOUT: Final = 120.0
"""Seconds within which a node has to serve. Under an emulator that can take more than 30."""
STOP_TIMEOUT: Final = 30.0
"""Seconds from SIGTERM until a node is killed. This is twice the time within which a node promises
to shut down."""
Start = Callable[[Sequence[str], Mapping[str, str], int | None], Awaitable[trio.Process]]
"""A function that starts a node's process. It takes the command-line arguments, the environment,
and the file descriptor for standard error (None to inherit that of this process)."""
_PORTS_PER_RANGE: Final = 64
_LOWEST: Final = 15_000
_HIGHEST: Final = 32_000
"""Port ranges are chosen between :data:`_LOWEST` and this port. That is below the ephemeral ports,
which Linux gives to outgoing connections."""


class NodeDidNotStart(Exception):
    """Spawned nodes could not be brought into service, for example because one exited, no ports
    were free, or their cluster did not form in time. ``torpor up`` also raises this for an unusable
    directory or settings, and when its last running node exits. The message is for the user."""


@frozen
class PortBlock:
    """The ports that one node uses for its databases, as two inclusive ranges. The first port of
    ``raft`` is the node's own Raft port. All other ports are for its rqlited processes, on
    loopback."""

    http: Range
    raft: Range
    host: str = "127.0.0.1"
    """The IP address on which the node listens for other nodes."""


def port_blocks(
    count: int, http: int = _PORTS_PER_RANGE, raft: int = _PORTS_PER_RANGE, *, reserved: int = 0
) -> list[PortBlock]:
    """Choose disjoint, mostly free port ranges for several nodes of one machine.

    Only every eighth port and each node's Raft port are probed here. If one of the remaining ports
    turns out to be in use, its node skips it.

    Args:
        count: The number of nodes.
        http: HTTP ports for each node.
        raft: Raft ports for each node.
        reserved: A port that no range may contain, although nothing listens on it yet.

    Raises:
        NodeDidNotStart: No free range is large enough.
    """
    size = count * (http + raft)
    for _ in range(100 if _LOWEST + size <= _HIGHEST else 0):
        first = random.randrange(_LOWEST, _HIGHEST - size + 1)
        if first <= reserved < first + size:
            continue
        block_starts = range(first, first + size, http + raft)
        probed = (*range(first, first + size, 8), *(start + http for start in block_starts))
        if all(can_bind("127.0.0.1", port) for port in probed):
            return [
                PortBlock((start, start + http - 1), (start + http, start + http + raft - 1))
                for start in block_starts
            ]
    raise NodeDidNotStart(f"no {size} free ports in a row between {_LOWEST} and {_HIGHEST}")


def sections(
    directory: Path,
    keys: Mapping[str, str],
    *,
    hibernation_timeout: str = "60s",
    log: Path | None = None,
    block: PortBlock | None = None,
) -> dict[str, dict[str, Any]]:
    """Return the settings of a single node on free ports, by section.

    Args:
        directory: Names the node. Its data goes into ``directory/data``.
        keys: The application of each API key, by the key's SHA-256.
        hibernation_timeout: A duration such as ``"60s"``; ``"0"`` never hibernates.
        log: The log file. Defaults to standard error.
        block: Ports for its databases. Defaults to a new block.
    """
    block = block or port_blocks(1)[0]
    return {
        "node": {
            "name": name_of(directory.name),
            "data_dir": str(directory / "data"),
            "listen_addresses": [f"/ip4/{block.host}/tcp/0"],
            "raft_port": block.raft[0],
        },
        "database": {
            "replication_factor": 1,
            "hibernation_timeout": hibernation_timeout,
            "max_databases": 32,
            "port_range_http_start": block.http[0],
            "port_range_http_end": block.http[1],
            "port_range_raft_start": block.raft[0] + 1,
            "port_range_raft_end": block.raft[1],
        },
        "gateway": {"listen": "127.0.0.1:0"},
        "metrics": {"listen": "127.0.0.1:0"},
        "security": {
            "api_keys": [{"application": app, "sha256": digest} for digest, app in keys.items()]
        },
        "logging": {"file": str(log)} if log is not None else {},
    }


def write_settings(path: Path, settings: Mapping[str, Mapping[str, Any]]) -> Path:
    """Write a YAML configuration file, and return its path. Each value is written as JSON, which is
    valid YAML."""
    lines: list[str] = []
    for section, values in settings.items():
        lines += [
            f"{section}:",
            *(f"  {key}: {json.dumps(value)}" for key, value in values.items()),
        ]
    write_atomic(path, ("\n".join(lines) + "\n").encode())
    return path


def children(pid: int, program: str) -> list[psutil.Process]:
    """Return the children of ``pid``, zombies included, whose name or command has ``program``.

    A child that exits while it is inspected is skipped: callers poll at exactly that moment.
    Raises ``psutil.NoSuchProcess`` if ``pid`` itself has exited.
    """
    matching: list[psutil.Process] = []
    for child in psutil.Process(pid).children():
        try:
            if program in child.name() or program in " ".join(child.cmdline()):
                matching.append(child)
        except psutil.NoSuchProcess:
            continue
    return matching


@define(eq=False)
class SpawnedNode:
    """A running node. ``gateway`` is ``http://host:port``, and ``data`` its data directory."""

    process: trio.Process
    gateway: str
    data: Path

    @property
    def pid(self) -> int:
        return self.process.pid

    def rqliteds(self) -> list[psutil.Process]:
        """Return the node's rqlited processes, including those that it has not reaped yet."""
        return children(self.pid, "-raft-addr=")

    def status(self) -> dict[str, Any]:
        """Return the contents of the node's status file, or an empty dict if the node has
        stopped."""
        try:
            return json.loads((self.data / STATUS).read_bytes())
        except FileNotFoundError:
            return {}

    async def stop(self) -> int:
        """Send SIGTERM, then SIGKILL after :data:`STOP_TIMEOUT`. Returns the exit code."""
        self.process.terminate()
        with trio.move_on_after(STOP_TIMEOUT):
            return await self.process.wait()
        self.process.kill()
        return await self.process.wait()

    async def close(self) -> None:
        """Stop the node if it is running, and close the pipe of its standard output. This completes
        even if the caller has been cancelled."""
        with trio.CancelScope(shield=True):
            if self.process.returncode is None:
                await self.stop()
            assert self.process.stdout is not None
            await self.process.stdout.aclose()


async def first_ended(nodes: Sequence[SpawnedNode]) -> int:
    """Wait until one of the nodes exits, and return its index."""
    ended: list[int] = []
    async with trio.open_nursery() as nursery:

        async def wait(index: int, node: SpawnedNode) -> None:
            await node.process.wait()
            ended.append(index)
            nursery.cancel_scope.cancel()

        for index, node in enumerate(nodes):
            nursery.start_soon(wait, index, node)
    return ended[0]


async def until_interrupted(work: Callable[[], Awaitable[None]]) -> None:
    """Run ``work`` until it returns, or cancel it on SIGINT, SIGTERM or SIGHUP (except under
    nohup). SIGHUP is handled because nodes run in sessions of their own, and would otherwise
    outlive a closed terminal."""
    hangup = [] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGHUP]
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *hangup) as signals:
        async with trio.open_nursery() as nursery:

            async def interrupted() -> None:
                await signals.__anext__()
                nursery.cancel_scope.cancel()

            nursery.start_soon(interrupted)
            await work()
            nursery.cancel_scope.cancel()


async def command(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    stderr: int | None,
    *,
    inside: Sequence[str] = (),
    python: str | Path = sys.executable,
    python_options: Sequence[str] = (),
) -> trio.Process:
    """Start ``python -m runtime.node``, and return its process. ``inside`` is a command that is put
    in front and executes it, such as nsenter. ``python`` may be the interpreter of an environment
    in which another release is installed."""
    return await trio.lowlevel.open_process(
        [*inside, python, *python_options, "-P", "-m", "runtime.node", *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=stderr,
        env=environment,
        # In a session of its own, the process does not get the Ctrl-C that is meant for its parent.
        start_new_session=True,
    )


async def spawn(
    config: Path, *arguments: str, data: Path, stderr: int | None, start: Start = command
) -> SpawnedNode:
    """Start a node, and return it once it serves. The caller has to :meth:`~SpawnedNode.close` it.

    Args:
        config: Its configuration file.
        *arguments: Further arguments of ``python -m runtime.node``.
        data: The data directory that ``config`` names.
        stderr: A file descriptor for its standard error; None inherits ours.
        start: Creates the process.

    Raises:
        NodeDidNotStart: It exited, or did not serve within :data:`START_TIMEOUT`.
    """
    process = await start(["--config", str(config), *arguments], same_release(), stderr)
    node = SpawnedNode(process, "", data)
    try:
        node.gateway = await _wait_until_serving(process)
    except BaseException:
        await node.close()
        raise
    return node


@asynccontextmanager
async def spawned(
    config: Path,
    *arguments: str,
    data: Path,
    stderr: int | None = subprocess.DEVNULL,
    start: Start = command,
) -> AsyncGenerator[SpawnedNode]:
    """Start a node with :func:`spawn`, yield it, and stop it when the block ends."""
    node = await spawn(config, *arguments, data=data, stderr=stderr, start=start)
    try:
        yield node
    finally:
        await node.close()


async def _wait_until_serving(process: trio.Process) -> str:
    """Wait for the line that a node prints once it serves, and return the gateway's URL from it.
    Raises :class:`NodeDidNotStart`."""
    assert process.stdout is not None
    output = b""
    with trio.move_on_after(START_TIMEOUT):
        while chunk := await process.stdout.receive_some():
            output += chunk
            words = output.decode(errors="replace").split()
            if b"\n" in output and "serving" in words:
                return words[words.index("serving") + 1]
        raise NodeDidNotStart(f"the node ended with exit code {await process.wait()}")
    raise NodeDidNotStart(f"the node does not serve after {START_TIMEOUT:g} s")
