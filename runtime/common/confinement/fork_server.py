"""A fork server: it forks a sandbox in milliseconds, where starting Python would take too long.

Each child serves one database and confines itself before it reads anything, so an exploit in one
can neither see nor alter another. The server itself reads no client input. The worker sends it a
number with a socket, to fork a child on that socket, or the number with a signal for that child.
A child's first message is its pid.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import struct
import sys
from collections.abc import Callable
from typing import Final, NoReturn

from runtime.common.confinement import lazy_imports, limits
from runtime.common.confinement.framing import READY, send

ORDER: Final = struct.Struct(">IB")
"""The format of a worker's message to the fork server: the number by which the worker identifies a
child, and the signal to send to that child."""

Serve = Callable[[socket.socket], None]
"""The main function of a forked child. It gets the child's socket to the worker, and runs until the
worker closes that socket."""


def main(serve: Serve) -> int:
    """Run the fork server, whose standard input is a socket to the worker, until the worker closes
    that socket. Each child runs ``serve``."""
    control = socket.socket(fileno=sys.stdin.fileno())
    server_pid = os.getpid()
    # Until here, an error such as a missing module went to the node's log. A sandbox must not be
    # able to write there, so standard error now goes nowhere, as standard output does.
    os.dup2(sys.stdout.fileno(), sys.stderr.fileno())
    lazy_imports.complete()
    gc.collect()
    # Freezing makes a child copy less of the memory that it shares with this process.
    gc.freeze()
    send(control, READY)
    running: dict[int, int] = {}
    killed: set[int] = set()
    while True:
        message, sockets, _flags, _sender = socket.recv_fds(control, ORDER.size, 1)
        if not message:
            return 0
        killed = {pid for pid in killed if not os.waitpid(pid, os.WNOHANG)[0]}
        number, signal_number = ORDER.unpack(message)
        if sockets:
            pid = os.fork()
            if not pid:
                _run_child(server_pid, sockets[0], serve)
            os.close(sockets[0])
            running[number] = pid
        elif number in running:
            # The child has not been reaped yet, so no other process can have its pid.
            os.kill(running[number], signal_number)
            if signal_number == signal.SIGKILL:
                killed.add(running.pop(number))


def _run_child(parent: int, socket_descriptor: int, serve: Serve) -> NoReturn:
    """Run ``serve`` in a newly forked child, and then exit. The child's own socket to the worker
    replaces the fork server's socket as standard input."""
    try:
        limits.end_with(parent)
        os.dup2(socket_descriptor, sys.stdin.fileno())
        channel = socket.socket(fileno=sys.stdin.fileno())
        send(channel, b"%d" % os.getpid())
        serve(channel)
    finally:
        os._exit(0)
