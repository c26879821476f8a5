"""Makes any request for the time, entropy, a file or a socket fail within a block."""

from __future__ import annotations

import builtins
import os
import random
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest


class Touched(AssertionError):
    """The core touched the world."""


@contextmanager
def tripwires() -> Iterator[None]:
    """Make any request for the time, entropy, a file or a socket fail within a block."""

    def wire(name: str) -> object:
        def touched(*_args: object, **_more: object) -> None:
            raise Touched(name)

        return touched

    clocks = (
        "time",
        "time_ns",
        "monotonic",
        "monotonic_ns",
        "perf_counter",
        "perf_counter_ns",
        "sleep",
    )
    with pytest.MonkeyPatch.context() as patch:
        for name in clocks:
            patch.setattr(time, name, wire(f"time.{name}"))
        for name in ("urandom", "getpid", "open", "stat", "listdir", "getenv"):
            patch.setattr(os, name, wire(f"os.{name}"))
        for name in (
            "random",
            "getrandbits",
            "choice",
            "shuffle",
            "randint",
            "Random",
            "SystemRandom",
        ):
            patch.setattr(random, name, wire(f"random.{name}"))
        patch.setattr(builtins, "open", wire("open"))
        patch.setattr(socket, "socket", wire("socket.socket"))
        yield
