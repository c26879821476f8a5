"""Hides the machine that runs a life, so that its options and steps alone decide what happens.

One other decision of a node, such as to renew a lease, changes all later random latencies, and so
which races the life has. Threads other than the life's own keep the real clocks and disks.
"""

from __future__ import annotations

import itertools
import os
import random
import threading
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio

from runtime.common.machine import cores, inotify, ports
from runtime.common.machine.saturation import CpuSaturation
from runtime.gateway import main as gateway
from runtime.node.scans import scanner

_CORES = 2
_BLOCK = 4096
_BLOCKS = (16 << 30) // _BLOCK
_EMPTY_DISK = os.statvfs_result((_BLOCK, _BLOCK, *6 * [_BLOCKS], 0, 255))


def _in_this_thread(simulated: Callable[..., Any], real: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that is ``simulated`` in the calling thread, and ``real`` in all others."""
    own = threading.get_ident()

    def call(*arguments: object) -> Any:
        function = simulated if threading.get_ident() == own else real
        return function(*arguments)

    return call


def _scheduling_order(seed: int) -> SimpleNamespace:
    """Return a generator for the order of trio's tasks. trio has one for the whole process, so any
    other thread that runs trio would take numbers from it."""
    own = random.Random(seed)
    others = random.Random()
    methods = {
        name: _in_this_thread(getattr(own, name), getattr(others, name))
        for name in ("random", "shuffle", "uniform")
    }
    return SimpleNamespace(**methods)


@contextmanager
def hidden(seed: int) -> Generator[None]:
    """Hide the machine from the calling thread. ``seed`` decides the order of trio's tasks."""
    readings = itertools.count()

    def stopwatch(*_: object) -> float:
        """The runtime measures its own work with the real clocks, and that takes next to no time.
        A worker that is preempted between two of them would believe that it was suspended."""
        return next(readings) / 1e6

    # A forked process shares its parent's instance of inotify, and the two take each other's events.
    events = inotify._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    assert events >= 0, "this user has no instance of inotify left"
    replacements = [
        (time, "monotonic", _in_this_thread(stopwatch, time.monotonic)),
        (time, "clock_gettime", _in_this_thread(stopwatch, time.clock_gettime)),
        (time, "thread_time", _in_this_thread(stopwatch, time.thread_time)),
        (os, "statvfs", _in_this_thread(lambda _path: _EMPTY_DISK, os.statvfs)),
        (gateway, "Scheduler", partial(gateway.Scheduler, cpu_clock=stopwatch)),
        (CpuSaturation, "saturated", lambda _self: False),
        (cores, "usable", lambda: _CORES),
        (scanner, "SANDBOXES", _CORES // 2),
        (ports, "can_bind", lambda _host, _port: True),
        (inotify, "_instance", lambda: events),
        (inotify, "_watches", {}),
        # trio has these two switches for Hypothesis, and pytest-trio uses them too.
        (trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True),
        (trio._core._run, "_r", _scheduling_order(seed)),
    ]
    with ExitStack() as stack:
        stack.callback(os.close, events)
        for owner, name, replacement in replacements:
            stack.enter_context(patch.object(owner, name, replacement))
        yield
