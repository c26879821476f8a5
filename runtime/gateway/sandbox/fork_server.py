"""A process that makes others by ``fork``, each for one application.

To start Python for each application would take too long. What takes over one of the processes can
neither falsify nor see what others do. Each confines itself before it reads anything, and to end it
at any moment, it is killed. Another one takes a few milliseconds.

The process that makes them reads nothing of strangers. The worker sends it a number together with a
socket, on which the new process then gets its questions. The number alone means that this process
shall end.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable
from typing import Final, NoReturn

from runtime.gateway.sandbox import limits
from runtime.gateway.sandbox.framing import READY

NUMBER: Final = struct.Struct(">I")

Serve = Callable[[socket.socket], None]
"""What a new process does, until the worker closes this socket."""


def main(serve: Serve) -> int:
    """The process."""
    control = socket.socket(fileno=sys.stdin.fileno())
    own = os.getpid()
    os.environ["TZ"] = "UTC0"  # as rqlited's
    time.tzset()
    gc.collect()
    gc.freeze()  # so a new process copies less of the memory that they share
    control.sendall(READY)
    running: dict[int, int] = {}
    killed: set[int] = set()
    while True:
        message, sockets, _flags, _sender = socket.recv_fds(control, NUMBER.size, 1)
        if not message:
            return 0
        killed = {pid for pid in killed if not os.waitpid(pid, os.WNOHANG)[0]}
        (number,) = NUMBER.unpack(message)
        if sockets:
            pid = os.fork()
            if not pid:
                _become(own, sockets[0], serve)
            os.close(sockets[0])
            running[number] = pid
        else:
            pid = running.pop(number)
            os.kill(pid, signal.SIGKILL)  # not reaped yet, so the number is still its own
            killed.add(pid)


def _become(parent: int, job: int, serve: Serve) -> NoReturn:
    """The rest of a new process's life. Its socket takes the place of its parent's."""
    try:
        limits.end_with(parent)
        os.dup2(job, sys.stdin.fileno())
        serve(socket.socket(fileno=sys.stdin.fileno()))
    finally:
        os._exit(0)
