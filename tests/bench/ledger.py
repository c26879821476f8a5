"""The ledger of ``python -m tests.bench lifecycle --rf 3``: what one of each operation costs.

Three nodes at default settings take several tenants through the same operations, one at a time. The
cost of an operation includes its aftermath, such as the pause after a write. What an idle cluster
takes in the same time is subtracted, so a small figure can be negative.

The first pass measures the CPU time of each kind of process, and the nodes count their own work
(:mod:`tests.bench.counted_node`). The second pass counts the system calls of all processes with
strace, which slows them down. Beside the CPU time stands that of three plain rqlited."""

from __future__ import annotations

import itertools
import json
import re
import resource
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import psutil
import trio
from attrs import define, field
from rich.console import Console

from runtime.cli.spawned.cluster import node_rpc
from runtime.node.rqlited.binary import find_binary
from runtime.node.rqlited.preparation import Timers
from tests.bench import baseline, counted_node, systems
from tests.bench.clones import name_of_clone
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import until
from tests.bench.traffic import GATEWAYS, Request
from tests.launcher import APP, Node

KINDS: Final = ("node", "worker", "sandbox", "relay", "rqlited")
SYSTEM_CALLS: Final = ("syncs", "TLS handshakes", "forks")
_LIMITS: Final = {
    ("wake and write", "syncs"): 132,
    ("wake and write", "TLS handshakes"): 20,
    ("wake and write", "forks"): 4.8,
    ("hibernation", "syncs"): 108,
    ("resume, write and pause", "syncs"): 9,
    ("write of a busy tenant", "syncs"): 7.4,
    ("first read of a sleeper", "forks"): 1.2,
}
"""Binding limits, each a fifth above the count that was reached. ``tests/simulation/test_costs.py``
limits what the nodes count themselves. A hibernation's handshakes vary too much for a limit."""
_TENANTS: Final = 8
"""Each figure is the mean of so many operations. With fewer, one periodic sync would show."""
_BUSY: Final = 50
"""A busy tenant sends so many requests for each tenant of the other operations."""
_IDLE_S: Final = 8.5
"""With the aftermath, an idle cluster is measured for one period of its heartbeats."""
_AFTERMATH_S: Final = 1.5
"""Within this time after a request its leader is paused, and the monitors have seen its write."""
_APART_S: Final = 0.5
"""The time between two tenants' requests. It outlasts a lease, so that no two reads share one."""
_WITHIN_S: Final = 60.0
_CALL: Final = re.compile(r"\d+ +(\w+)\((.*)")
_PORT: Final = re.compile(r"sin_port=htons\((\d+)\)")

Totals = Mapping[str, float]
"""CPU time in milliseconds by kind of process, or counts by their names."""
Meter = Callable[[], Awaitable[Totals]]
"""Returns the totals so far."""


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used, or 0 if it has exited."""
    try:
        # This is the clock id that clock_getcpuclockid(3) returns.
        return time.clock_gettime(~pid << 3 | 2)
    except OSError:
        return 0.0


@define
class _Tenants:
    """The operations, each of which all tenants go through."""

    run: systems.TorporRun
    _rows: itertools.count[int] = field(init=False, factory=lambda: itertools.count(1))

    def operations(self) -> dict[str, Callable[[], Awaitable[int]]]:
        """Return them in an order that begins and ends with hibernating tenants. Each returns how
        often it has happened."""
        return {
            "first read of a sleeper": partial(self._each, writes=False),
            "next read of a sleeper": partial(self._each, writes=False),
            "wake and write": partial(self._each, writes=True),
            "resume, write and pause": partial(self._each, writes=True),
            "read of a paused tenant": partial(self._each, writes=False),
            "write of a busy tenant": partial(self._busy, writes=True),
            "read of a busy tenant": partial(self._busy, writes=False),
            "hibernation": self._hibernate,
        }

    async def warm_up(self) -> None:
        """Wake each tenant once, because a clone's first hibernation also begins its history."""
        await self._each(writes=True)
        await self._hibernate()

    async def _send(self, tenant: int, *, writes: bool) -> None:
        row = next(self._rows) if writes else 0
        request = Request(0, tenant, tenant % GATEWAYS, row)
        (response,) = await self.run.send_in_turn([request])
        if response.failure:
            raise BenchFailed(f"a request of tenant {tenant} has failed with {response.failure}")

    async def _each(self, *, writes: bool) -> int:
        for tenant in range(1, _TENANTS + 1):
            await self._send(tenant, writes=writes)
            await trio.sleep(_APART_S)
        return _TENANTS

    async def _busy(self, *, writes: bool) -> int:
        rows = [next(self._rows) if writes else 0 for _ in range(_BUSY * _TENANTS)]
        responses = await self.run.send_in_turn(
            [Request(0, 1, row % GATEWAYS, row) for row in rows]
        )
        if failure := next((response.failure for response in responses if response.failure), ""):
            raise BenchFailed(f"a request of the busy tenant has failed with {failure}")
        return len(rows)

    async def _hibernate(self) -> int:
        for tenant in range(1, _TENANTS + 1):
            await node_rpc(self.run.ours.nodes[0], "sleep", app=APP, name=name_of_clone(tenant))
            await trio.sleep(_APART_S)
        await self.run.ours.asleep(_WITHIN_S)
        return _TENANTS


async def _costs(tenants: _Tenants, meter: Meter) -> dict[str, Totals]:
    """Return the cost of one of each operation, by its name."""

    async def measure(work: Callable[[], Awaitable[object]]) -> tuple[Totals, float, object]:
        before = await meter()
        began = time.monotonic()
        result = await work()
        await trio.sleep(_AFTERMATH_S)
        seconds = time.monotonic() - began
        after = await meter()
        return {name: total - before.get(name, 0) for name, total in after.items()}, seconds, result

    await trio.sleep(_IDLE_S)  # The rest of earlier work must not count as an idle cluster's.
    idle, idle_s, _ = await measure(partial(trio.sleep, _IDLE_S))
    costs: dict[str, Totals] = {"idle second": {name: idle[name] / idle_s for name in idle}}
    for operation, work in tenants.operations().items():
        used, seconds, times = await measure(work)
        assert isinstance(times, int)
        costs[operation] = {
            name: (total - seconds * idle.get(name, 0) / idle_s) / times
            for name, total in used.items()
        }
    return costs


# The meters.


def _cpu_ms(node: Node) -> Counter[str]:
    """The time of a process that has exited is among the children's times of its parent."""
    used = Counter[str]()

    def add(process: psutil.Process, kind: str, of_children: str) -> None:
        used[kind] += round(1e3 * cpu_seconds(process.pid))
        used[of_children] += round(1e3 * sum(process.cpu_times()[2:4]))

    root = psutil.Process(node.pid)
    add(root, "node", "rqlited")
    for child in root.children():
        with suppress(psutil.NoSuchProcess):
            command = " ".join(child.cmdline())
            if "runtime.gateway.worker" in command:
                add(child, "worker", "sandbox")
                for sandbox in child.children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        add(sandbox, "sandbox", "sandbox")
            else:
                add(child, "relay" if "relay_server" in command else "rqlited", "rqlited")
    return used


async def _cpu_and_counts(nodes: Sequence[Node]) -> Totals:
    totals = Counter[str]()
    for node in nodes:
        path = node.config.with_name(counted_node.FILE)
        path.write_text("")
        node.process.send_signal(signal.SIGUSR2)
        await until(lambda path=path: path.read_text().endswith("\n"), _WITHIN_S, "no counts")
        totals.update(json.loads(path.read_text()))
        totals.update(_cpu_ms(node))
    return totals


async def _system_calls(trace: Path, raft_ports: Container[int]) -> Totals:
    """Count the calls in the output of strace. Every connection to a Raft port uses TLS."""
    counts = Counter[str]()
    for call, arguments in _CALL.findall(await trio.Path(trace).read_text()):
        if call in ("fsync", "fdatasync"):
            counts["syncs"] += 1
        elif call != "connect":
            counts["forks"] += "CLONE_THREAD" not in arguments
        elif port := _PORT.search(arguments):
            counts["TLS handshakes"] += int(port[1]) in raft_ports
    return counts


def _raft_ports(node: Node) -> list[int]:
    database = node.settings["database"]
    local = range(database["port_range_raft_start"], database["port_range_raft_end"] + 1)
    return [node.settings["node"]["raft_port"], *local]


async def _traced_costs(tenants: _Tenants, trace: Path) -> dict[str, Totals]:
    nodes = tenants.run.ours.nodes
    processes = [process for node in nodes for process in node.processes()]
    pids = [f"--attach={it.pid}" for it in processes if it.status() != psutil.STATUS_ZOMBIE]
    calls = "--trace=fsync,fdatasync,clone,clone3,fork,vfork,connect"
    command = ["strace", "--follow-forks", "--quiet=all", calls, f"--output={trace}", *pids]
    raft_ports = {port for node in nodes for port in _raft_ports(node)}
    try:
        strace = await trio.lowlevel.open_process(command, stdin=subprocess.DEVNULL)
    except FileNotFoundError:
        raise BenchFailed("the ledger needs strace: run make test-tools") from None
    try:
        await until(lambda: trace.exists() and trace.stat().st_size > 0, _WITHIN_S, "no trace")
        return await _costs(tenants, partial(_system_calls, trace, raft_ports))
    finally:
        strace.terminate()
        with trio.CancelScope(shield=True):
            await strace.wait()


async def _plain_rqlited(directory: Path) -> dict[str, float]:
    """Return the CPU time in milliseconds of the operations that plain rqlited has too. It is never
    paused, so a lone request includes nothing of the time around it."""
    plain, _ = await baseline.baseline_create(
        find_binary(), directory, Timers(), n=GATEWAYS, timeout_now=True
    )

    def cpu_ms() -> float:
        exited = resource.getrusage(resource.RUSAGE_CHILDREN)
        running = sum(cpu_seconds(process.pid) for process in plain.processes)
        return 1e3 * (exited.ru_utime + exited.ru_stime + running)

    async def hibernate() -> None:
        await baseline.baseline_snapshot(plain)
        await baseline.baseline_stop(plain)

    write = partial(baseline.baseline_write, plain, baseline.INSERT)
    read = partial(baseline.baseline_read, plain)
    operations: dict[str, tuple[Callable[[], Awaitable[object]], int]] = {
        "hibernation": (hibernate, 1),
        "wake and write": (partial(baseline.baseline_wake, plain), 1),
        "resume, write and pause": (write, 1),
        "read of a paused tenant": (read, 1),
        "write of a busy tenant": (write, _BUSY),
        "read of a busy tenant": (read, _BUSY),
    }
    costs = dict.fromkeys(operations, 0.0)
    try:
        for _, (name, (work, repetitions)) in itertools.product(
            range(_TENANTS), operations.items()
        ):
            before = cpu_ms()
            for _ in range(repetitions):
                await work()
            costs[name] += (cpu_ms() - before) / repetitions / _TENANTS
    finally:
        with trio.CancelScope(shield=True):
            await baseline.baseline_stop(plain)
    return costs


async def ledger(directory: Path, console: Console) -> list[Figure]:
    """Return a figure for each operation, whose value is the CPU time of all three nodes, and one
    for each count that has a limit. Raises :class:`BenchFailed`."""
    async with systems.started_torpor(
        directory / "nodes",
        _TENANTS,
        checkout=systems.HERE,
        prepared=directory / "prepared",
        settings=["database.hibernation_timeout=1h"],
        inside=[sys.executable, "-m", counted_node.__name__],
    ) as run:
        tenants = _Tenants(run)
        with console.status("ledger: CPU time"):
            await tenants.warm_up()
            costs = await _costs(tenants, partial(_cpu_and_counts, run.ours.nodes))
        with console.status("ledger: system calls"):
            calls = await _traced_costs(tenants, directory / "strace")
    with console.status("ledger: plain rqlited"):
        plain = await _plain_rqlited(directory / "plain")
    figures = [_figure(name, {**costs[name], **calls[name]}, plain.get(name)) for name in costs]
    for (operation, count), limit in _LIMITS.items():
        objective = Objective(most=limit, binding=True)
        figures.append(
            Figure(f"{count}: {operation}", calls[operation][count], "", None, objective)
        )
    return figures


def _figure(operation: str, cost: Totals, plain_ms: float | None) -> Figure:
    cpu = {kind: round(cost.get(kind, 0), 1) for kind in KINDS}
    counts = {name: round(cost.get(name, 0), 1) for name in (*counted_node.COUNTED, *SYSTEM_CALLS)}
    note = ", ".join(f"{kind} {ms:g}" for kind, ms in cpu.items() if ms)
    note += "; " + ", ".join(f"{count:g} {name}" for name, count in counts.items() if count)
    details = {"cpu_ms": cpu, "counts": counts}
    return Figure(f"CPU: {operation}", sum(cpu.values()), "ms", plain_ms, None, note, details)
