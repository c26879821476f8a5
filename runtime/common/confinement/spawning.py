"""Starts sandbox processes. Every sandbox is started here, and then confines itself with
:func:`runtime.common.confinement.limits.enter`."""

from __future__ import annotations

import socket
import subprocess
from typing import Final

from runtime.common.confinement import unconfined
from runtime.common.machine import priority
from runtime.common.machine.loading import same_release

BUFFER: Final = 4 << 20
"""The buffer size to request for each direction of the socket to a sandbox, in bytes. The kernel
may grant less."""


def pair() -> tuple[socket.socket, socket.socket]:
    """Return a pair of connected, blocking sockets with large buffers: one for the parent, and one
    for its sandbox."""
    ours, theirs = socket.socketpair()
    # Use large buffers, because one side has to wait for the other each time a buffer is full.
    for end in (ours, theirs):
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER)
    return ours, theirs


def spawn(
    module: str,
    *arguments: str,
    stderr: int = subprocess.DEVNULL,
    forks: bool = False,
    **variables: str,
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Run ``module``, and return its process and the socket to its standard input. Raises OSError.

    The kernel kills a sandbox when the thread that has started it ends. So call this in the event
    loop, or in a thread that waits for the process. trio's own threads end after ten idle seconds.

    Args:
        forks: Whether the process is a fork server, whose children work for many databases. If so,
            it inherits our standard error, which it must close before it sees a tenant's data.
        variables: Additions to its environment. Of the node's variables, it has only those that the
            interpreter may need in order to start.
    """
    needed = {
        name: value
        for name, value in same_release().items()
        if name.startswith("PYTHON") or name == "LD_LIBRARY_PATH"
    }
    variables["TZ"] = "UTC0"  # so that a statement gives the same result on every node
    ours, theirs = pair()
    with theirs:
        try:
            process = subprocess.Popen(
                [*unconfined.PYTHON, "-m", module, *arguments],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=None if forks else stderr,
                env=needed | variables,
                start_new_session=True,  # It must not get the Ctrl-C that is meant for the node.
            )
        except BaseException:
            ours.close()
            raise
    # A sandbox works for a tenant, so it must not have a higher priority than other tenants'
    # rqlited processes.
    lower = priority.lower_each if forks else priority.lower
    lower(process.pid, priority.RQLITED)
    return process, ours
