"""The ways in which a machine can be sick. Each fault gets all machines, of which the first is to
be the sick one, and lasts until its block ends."""

from __future__ import annotations

import signal
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Final

from attrs import frozen

from tests.harness import faults
from tests.harness.machines import Machine
from tests.launcher import send_signal

ALL_SLOW: Final = (0.3, 0.2, 0.1)
"""The seconds that a flush takes on each machine, when all disks are slow."""


@frozen
class Case:
    """A fault, and what the cluster has to do about it."""

    name: str
    fault: Callable[[Sequence[Machine]], AbstractContextManager[None]]
    grace: float = 20.0
    """Only requests that begin within so many seconds of the fault's beginning may fail."""
    suspects: int = 1
    """The status has to name one of the first so many machines. The others have to stay ready."""
    cause: str = ""
    """A word that the status has to use."""
    unready: bool = False
    """Whether the sick node must stop reporting that it is ready."""
    starts_may_fail: bool = False
    """Whether wakes and creations may fail. Their many syncs time out if no disk is fast."""


@contextmanager
def _dead(machines: Sequence[Machine]) -> Generator[None]:
    with faults.powered_off(machines[:1]):
        machines[0].cable.pull()
        send_signal(machines[0].processes(), signal.SIGKILL)
        yield


def _disk(kind: faults.DiskFault) -> Callable[[Sequence[Machine]], AbstractContextManager[None]]:
    return lambda machines: faults.sick_disk(machines[0].disk, kind)


def _isolated(machines: Sequence[Machine]) -> AbstractContextManager[None]:
    return faults.partitioned(machines[:1], machines[1:])


def _one_link(machines: Sequence[Machine]) -> AbstractContextManager[None]:
    return faults.partitioned(machines[:1], machines[1:2])


@contextmanager
def _all_slow(machines: Sequence[Machine]) -> Generator[None]:
    with ExitStack() as stack:
        for machine, seconds in zip(machines, ALL_SLOW, strict=True):
            stack.callback(machine.disk.heal)
            machine.disk.slow_down(seconds)
        yield


DEAD: Final = Case("dead", _dead, unready=True)
"""The baseline for the latency of writes."""
CASES: Final = {
    case.name: case
    for case in (
        DEAD,
        Case("frozen-disk", _disk("frozen-disk"), grace=8.0, cause="disk", unready=True),
        Case("hung-disk", _disk("hung-disk"), grace=8.0, cause="disk", unready=True),
        Case("slow-disk", _disk("slow-disk"), cause="disk"),
        Case("isolated", _isolated, unready=True),
        Case("one-link", _one_link, suspects=2),
        Case("all-slow", _all_slow, suspects=0, starts_may_fail=True),
    )
}
