"""Makes any request for the time, entropy, a file or a socket fail within a block."""

from __future__ import annotations

import builtins
import os
import random
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

import pytest


class Touched(AssertionError):
    """The core touched the world."""


@contextmanager
def tripwires() -> Iterator[None]:
    """Make any such request of this thread fail. Other threads, such as those that libp2p has left
    from earlier tests, are not affected."""
    thread = threading.get_ident()

    def wire(module: ModuleType, name: str) -> None:
        original = getattr(module, name)

        def touched(*arguments: object, **options: object) -> object:
            if threading.get_ident() == thread:
                raise Touched(f"{module.__name__}.{name}")
            return original(*arguments, **options)

        patch.setattr(module, name, touched)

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
            wire(time, name)
        for name in ("urandom", "getpid", "open", "stat", "listdir", "getenv"):
            wire(os, name)
        for name in (
            "random",
            "getrandbits",
            "choice",
            "shuffle",
            "randint",
            "Random",
            "SystemRandom",
        ):
            wire(random, name)
        wire(builtins, "open")
        wire(socket, "socket")
        yield
