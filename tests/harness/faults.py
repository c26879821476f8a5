"""The faults that a workload can inject into a machine.

Each one is undone when its function returns or its block ends, even on cancellation. Only killed
processes are left for the service manager and the node to restart. The functions also log and count
their faults, which the context managers leave to their callers.
"""

from __future__ import annotations

import errno
import os
import random
import signal
import threading
from collections.abc import Generator, Iterable, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import product
from typing import Final, Literal

import psutil
import trio

from runtime.common.pages.layout import PAGE, STORED
from runtime.node.rqlited import relay_server
from tests import launcher, syscalls
from tests.harness import network
from tests.harness.disks import Disk
from tests.harness.machines import Machine
from tests.launcher import APP

type Target = Literal["machine", "node", "worker", "relay", "rqlited"]
type DiskFault = Literal["frozen-disk", "hung-disk", "slow-disk"]

SLOW_FLUSH: Final = 0.5
"""The seconds that a flush takes on a slow disk."""


def record(machine: Machine, kind: str, description: str) -> None:
    machine.journal.counts[f"fault: {kind}"] += 1
    machine.journal.log(f"node {machine.number}: {description}")


def _select(machine: Machine, target: Target) -> list[psutil.Process]:
    """All processes of the machine, its node, all its workers, its relay, or its oldest rqlited."""
    match target:
        case "machine":
            return machine.processes()
        case "node":
            return machine.processes()[:1]
        case "worker":
            return machine.processes("runtime.gateway.worker")
        case "relay":
            return machine.processes(relay_server.__name__)
        case "rqlited":
            return machine.processes("-raft-addr=")[:1]


def kill(machine: Machine, target: Target, restart_delay: float) -> None:
    machine.restart_delay = restart_delay
    if processes := _select(machine, target):
        record(machine, "kill", f"SIGKILL to the {target}")
        launcher.send_signal(processes, signal.SIGKILL)


async def freeze(machine: Machine, target: Target, seconds: float) -> None:
    if not (processes := _select(machine, target)):
        return
    try:
        with syscalls.frozen(process.pid for process in processes):
            record(machine, "freeze", f"the {target} is frozen for {seconds:.1f} s")
            await trio.sleep(seconds)
    except syscalls.NotAttached as because:
        machine.journal.log(f"node {machine.number} cannot be traced: {because}")


def restart(machine: Machine, restart_delay: float) -> None:
    if machine.node.running:
        record(machine, "restart", "SIGTERM to the node")
        machine.restart_delay = restart_delay
        machine.node.process.terminate()


async def shift_clock(machine: Machine, offset: int, seconds: float) -> None:
    """Let the machine's wall clock be ``offset`` seconds ahead, or behind if that is negative."""
    record(machine, "clock", f"its clock is off by {offset:+} s for {seconds:.1f} s")
    try:
        machine.clocks.set(machine.node, offset)
        await trio.sleep(seconds)
    finally:
        machine.clocks.set(machine.node, 0)


@contextmanager
def powered_off(machines: Sequence[Machine]) -> Generator[None]:
    """Keep the nodes of machines that lose power in the block from starting until it ends."""
    for machine in machines:
        machine.powered = False
        machine.restart_delay = 0
    try:
        yield
    finally:
        for machine in machines:
            machine.powered = True
            machine.restart_delay = 0.5
            machine.cable.plug()


async def cut_power(machines: Sequence[Machine], kind: str, seconds: float) -> None:
    """The machines lose power at one moment. ``kind``: the name under which that is counted."""
    record(machines[0], kind, f"no power on {_numbers(machines)} for {seconds:.1f} s")
    with powered_off(machines):
        launcher.cut_power([machine.node for machine in machines])
        await trio.sleep(seconds)


def lose_machine(machine: Machine) -> None:
    record(machine, "loss", "lost permanently")
    machine.lost = True
    launcher.cut_power([machine.node])


async def lose_packets(machine: Machine, share: float, seconds: float) -> None:
    record(machine, "lossy", f"its link loses {share:.0%} of the packets for {seconds:.1f} s")
    try:
        machine.cable.set_loss(share)
        await trio.sleep(seconds)
    finally:
        machine.cable.set_loss(0)


def partitioned(side: Sequence[Machine], others: Sequence[Machine]) -> AbstractContextManager[None]:
    """Within the block, no packet passes between the two groups. Clients still reach both."""
    return _packets_dropped([*product(side, others), *product(others, side)])


async def partition(
    side: Sequence[Machine], others: Sequence[Machine], kind: str, seconds: float
) -> None:
    """``kind``: the name under which the partition is counted."""
    record(side[0], kind, f"{_numbers(side)} cannot reach {_numbers(others)} for {seconds:.1f} s")
    with partitioned(side, others):
        await trio.sleep(seconds)


async def one_way_partition(machine: Machine, senders: Sequence[Machine], seconds: float) -> None:
    record(machine, "one-way", f"receives nothing from {_numbers(senders)} for {seconds:.1f} s")
    with _packets_dropped([(sender, machine) for sender in senders]):
        await trio.sleep(seconds)


async def cut_port(
    machine: Machine, others: Sequence[Machine], service: network.Service, seconds: float
) -> None:
    """Cut only the messages between nodes, or only Raft's, between a machine and some others."""
    description = f"has no {service} connection with {_numbers(others)} for {seconds:.1f} s"
    record(machine, service, description)
    with network.cut(service, machine.cable, [other.cable for other in others]):
        await trio.sleep(seconds)


def _numbers(machines: Iterable[Machine]) -> str:
    return " and ".join(str(machine.number) for machine in machines)


@contextmanager
def _packets_dropped(links: list[tuple[Machine, Machine]]) -> Generator[None]:
    try:
        for sender, receiver in links:
            sender.cable.lose(receiver.cable)
        yield
    finally:
        for sender, receiver in links:
            sender.cable.reach(receiver.cable)


@contextmanager
def sick_disk(disk: Disk, kind: DiskFault) -> Generator[None]:
    """The disk has this fault until the block ends, or until it loses power."""
    try:
        match kind:
            case "frozen-disk":
                disk.freeze()
            case "hung-disk":
                disk.hang()
            case "slow-disk":
                disk.slow_down(SLOW_FLUSH)
        yield
    finally:
        disk.heal()


async def stall_disk(machine: Machine, kind: DiskFault, seconds: float) -> None:
    """A thread ends this fault. Another task may read a node's file meanwhile, and so block the
    event loop until the disk is healed."""
    record(machine, kind, f"has a {kind.replace('-', ' ')} for {seconds:.1f} s")
    timer = threading.Timer(seconds, machine.disk.heal)
    with sick_disk(machine.disk, kind):
        timer.start()
        try:
            await trio.sleep(seconds)
        finally:
            timer.cancel()
            timer.join()


async def fill_disk(machine: Machine, *steps: tuple[int, float]) -> None:
    """Each step leaves so many bytes free, for so many seconds."""
    try:
        for free, seconds in steps:
            machine.disk.fill(free)
            if (free, seconds) == steps[-1]:
                record(machine, "disk", f"{free >> 10} KB of disk are free for {seconds:.1f} s")
            await trio.sleep(seconds)
    finally:
        machine.disk.empty()


async def fail_call(
    machine: Machine, target: Target, chance: random.Random, seconds: float
) -> None:
    """Fail one write, sync or rename within so many seconds: of the node if that is the target, and
    otherwise of one of its rqlited processes, which may start meanwhile."""
    pids = [process.pid for process in _select(machine, "node")]
    program: syscalls.Program = "python"
    pattern = syscalls.below(machine.node.data)
    if target != "node":
        program = "rqlited"
        pids += [process.pid for process in machine.processes("-raft-addr=")]
        # Most calls are on the Raft log, so the other files would hardly be hit by chance.
        pattern = chance.choice((pattern, syscalls.WAL, syscalls.WAL, "/rsnapshots"))
    nth = chance.choice((1, 1, 2, 3, 5, 8))  # A short fault may see only a few calls.
    error = chance.choice((errno.EIO, errno.ENOSPC))
    machine.restart_delay = 1.0
    try:
        with syscalls.failing(pids, pattern, nth=nth, error=error, program=program) as trace:
            with trio.move_on_after(seconds):
                while not trace.ended:  # noqa: ASYNC110 (the tracer is another process)
                    await trio.sleep(0.1)
    except syscalls.NotAttached as because:
        machine.journal.log(f"node {machine.number} cannot be traced: {because}")
        return
    if trace.failed:
        record(machine, "syscall", f"{errno.errorcode[error]} from {trace.failed}")


def decay(descriptor: int, data: bytes, at: int) -> None:
    """Change bytes of a file as a failing disk does. Unlike a program, it leaves the time alone."""
    before = os.fstat(descriptor)
    os.pwrite(descriptor, data, at)
    os.utime(descriptor, ns=(before.st_atime_ns, before.st_mtime_ns))


def flip_bytes(machine: Machine, chance: random.Random) -> None:
    """Flip a byte of a tenant's page in some of the machine's database files and snapshots."""
    machine.disk.heal()  # A write to a frozen disk would block the whole run.
    files = [*machine.node.data.glob(f"{APP}_*/*/rqlite/db.sqlite")]
    files += machine.node.data.glob(f"{APP}_*/*/rqlite/rsnapshots/*.db")
    for path in chance.sample(sorted(files), min(3, len(files))):
        with suppress(OSError), path.open("r+b", 0) as file:  # rqlited may have replaced it
            contents = file.read()
            # Only the row of a tenant's page fills a leaf.
            leaves = [
                at
                for at in range(0, len(contents) - PAGE + 1, PAGE)
                if contents[at : at + 5] == b"\x0d\0\0\0\1"
                and int.from_bytes(contents[at + 8 : at + 10]) < PAGE - STORED
            ]
            if leaves:
                at = chance.choice(leaves) + chance.randrange(PAGE - STORED, PAGE)
                decay(file.fileno(), bytes([contents[at] ^ 0xFF]), at)
                record(
                    machine, "flip", f"a byte of {path.relative_to(machine.node.data)} is flipped"
                )
