"""The faults that a workload can inject into a machine.

Each one logs and counts itself, and is undone when its function returns or its block ends, even on
cancellation. Only killed processes are left for the service manager and the node to restart.
"""

from __future__ import annotations

import random
import resource
import shutil
import signal
import subprocess
import sys
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from typing import Final, Literal, TypeAlias

import psutil
import trio

from tests.harness.cluster import APP, RQLITED, WORKER, Machine, send
from tests.harness.network import Cable

Target: TypeAlias = Literal["machine", "node", "worker", "rqlited"]

_TAKE_PORTS: Final = """
import socket, sys
taken = []
for port in range(int(sys.argv[1]), int(sys.argv[2]) + 1, 2):
    thief = socket.socket()
    try:
        thief.bind(("0.0.0.0", port))
        thief.listen()
        taken.append(thief)
    except OSError:
        thief.close()
sys.stdin.read()
"""
"""Binds every other free port of a range, until its input ends."""


def record(machine: Machine, kind: str, description: str) -> None:
    machine.journal.counts[f"fault: {kind}"] += 1
    machine.journal.log(f"node {machine.number}: {description}")


def _select(machine: Machine, target: Target, chance: random.Random | None) -> list[psutil.Process]:
    """With ``chance``, one random worker or rqlited. Otherwise all workers, or the oldest rqlited."""
    if target in ("machine", "node"):
        return machine.processes()[: 1 if target == "node" else None]
    found = machine.processes(WORKER if target == "worker" else RQLITED)
    if chance is not None and found:
        return [chance.choice(found)]
    return found if target == "worker" else found[:1]


def kill(
    machine: Machine, target: Target, restart_delay: float, chance: random.Random | None = None
) -> None:
    machine.restart_delay = restart_delay
    if processes := _select(machine, target, chance):
        record(machine, "kill", f"SIGKILL to the {target}")
        send(processes, signal.SIGKILL)


async def freeze(
    machine: Machine, target: Target, seconds: float, chance: random.Random | None = None
) -> None:
    if processes := _select(machine, target, chance):
        record(machine, "freeze", f"SIGSTOP to the {target} for {seconds:.1f} s")
        try:
            send(processes, signal.SIGSTOP)
            await trio.sleep(seconds)
        finally:
            send(processes, signal.SIGCONT)


def restart(machine: Machine, restart_delay: float) -> None:
    if machine.node is not None:
        record(machine, "restart", "SIGTERM to the node")
        machine.restart_delay = restart_delay
        machine.node.process.terminate()


def _cable(machine: Machine) -> Cable:
    assert machine.cable is not None, "this fault needs Cluster.start_on_network"
    return machine.cable


def _power_off(machine: Machine) -> None:
    """The cable goes first, so that no peer sees its connections close."""
    _cable(machine).pull()
    send(_cable(machine).processes(), signal.SIGKILL)


async def cut_power(machine: Machine, seconds: float) -> None:
    record(machine, "power", f"no power for {seconds:.1f} s")
    machine.restart_delay = seconds
    try:
        _power_off(machine)
        await trio.sleep(seconds)
    finally:
        _cable(machine).plug()


def lose_machine(machine: Machine) -> None:
    record(machine, "loss", "lost permanently")
    machine.lost = True
    _power_off(machine)


async def partition(side: Sequence[Machine], others: Sequence[Machine], seconds: float) -> None:
    record(side[0], "partition", f"{_numbers(side)} are cut off for {seconds:.1f} s")
    await _drop_packets([*product(side, others), *product(others, side)], seconds)


async def one_way_partition(machine: Machine, senders: Sequence[Machine], seconds: float) -> None:
    record(machine, "one-way", f"receives nothing from {_numbers(senders)} for {seconds:.1f} s")
    await _drop_packets([(sender, machine) for sender in senders], seconds)


def _numbers(machines: Iterable[Machine]) -> str:
    return " and ".join(str(machine.number) for machine in machines)


async def _drop_packets(links: list[tuple[Machine, Machine]], seconds: float) -> None:
    try:
        for sender, receiver in links:
            _cable(sender).lose(_cable(receiver))
        await trio.sleep(seconds)
    finally:
        for sender, receiver in links:
            _cable(sender).reach(_cable(receiver))


async def take_ports(machine: Machine, seconds: float) -> None:
    record(machine, "ports", f"half of its Raft ports are taken for {seconds:.1f} s")
    program = [sys.executable, "-c", _TAKE_PORTS, *map(str, machine.ports.raft)]
    process = await trio.lowlevel.open_process(
        [*_cable(machine).inside, *program], stdin=subprocess.PIPE
    )
    try:
        await trio.sleep(seconds)
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()


async def fill_disk(machine: Machine, *steps: tuple[int, float]) -> None:
    """Each step leaves so many bytes free, for so many seconds."""
    try:
        for free, seconds in steps:
            if machine.fill_disk(free) and (free, seconds) == steps[-1]:
                record(machine, "disk", f"{free >> 10} KB of disk are free for {seconds:.1f} s")
            await trio.sleep(seconds)
    finally:
        machine.empty_disk()


def database_of(rqlited: psutil.Process) -> str:
    """Its name, or "" if the process has exited."""
    with suppress(psutil.Error):
        return " ".join(rqlited.cmdline()).partition(f"/data/{APP}_")[2].partition("/")[0]
    return ""


async def lose_replica(machine: Machine, database: str) -> None:
    """Delete a replica's files and kill its rqlited. The other members have to rebuild it."""
    record(machine, "lose", f"its replica of {database} is deleted")
    trash = machine.data / f".lost-{database}"
    machine.replicas(database)[0].parents[1].rename(trash)
    its = [one for one in machine.processes(RQLITED) if database_of(one) == database]
    send(its, signal.SIGKILL)
    await trio.to_thread.run_sync(shutil.rmtree, trash)


@contextmanager
def limited_memory(machine: Machine, rqlited: psutil.Process, megabytes: int) -> Generator[None]:
    """Let an rqlited allocate only so much more. It may exit at any time."""
    pid, limits = rqlited.pid, None
    with suppress(ProcessLookupError, FileNotFoundError):
        for line in Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith("VmData"):  # what RLIMIT_DATA counts, in KiB
                limits = resource.prlimit(pid, resource.RLIMIT_DATA)
                soft = (int(line.split()[1]) << 10) + (megabytes << 20)
                resource.prlimit(pid, resource.RLIMIT_DATA, (soft, limits[1]))
                record(machine, "memory", f"{database_of(rqlited)} has {megabytes} MB left")
    try:
        yield
    finally:
        if limits is not None:
            with suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_DATA, limits)
