"""Ports for the servers of tests.

A port that was free when it was chosen may be taken before its server listens, or while that
restarts. So each pytest process has its own share of the ports, and hands them out in turn."""

from __future__ import annotations

import fcntl
import os
import random
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from runtime.cli.spawned.node import PortBlock
from runtime.common.machine.ports import Range, can_bind

_ALL = range(15_000, 32_000)
"""The ports for tests, which lie below the ephemeral ports of outgoing connections."""
_SIZE = len(_ALL) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_OWN = _ALL[_WORKER * _SIZE :][:_SIZE]

_left = _OWN[random.randrange(_SIZE) :]  # so that two runs of pytest seldom meet


def _take(count: int) -> Range:
    global _left  # noqa: PLW0603
    if len(_left) < count:
        _left = _OWN
    taken, _left = _left[:count], _left[count:]
    return taken[0], taken[-1]


def free_port(host: str = "127.0.0.1") -> int:
    """A port on which nothing listens at this address."""
    return next(port for _ in _OWN if can_bind(host, port := _take(1)[0]))


@contextmanager
def default_ports() -> Generator[None]:
    """Keep other tests from the ports that ``torpor up`` prefers. Two of these commands would both
    choose port 8080, also if one is between its runs."""
    with Path(__file__).open("rb") as shared:
        fcntl.flock(shared, fcntl.LOCK_EX)
        yield


def port_block(http: int = 64, raft: int = 64) -> PortBlock:
    """The ranges for the databases of one node, which skips the ports that are in use."""
    return PortBlock(_take(http), _take(raft))
