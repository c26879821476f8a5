"""Makes a program listen on signed sockets (:mod:`runtime.common.machine.signed_tcp`), although it
has no option for that.

A seccomp filter suspends each ``listen()`` of the program. We replace the socket with a signed one
on the same port, and let the call continue (``man 2 seccomp_unotify``). So there is no moment at
which a port admits anybody else. A ``listen()`` that we do not answer fails, also if we have died.

See ``specs/design/security.md#other-users-of-the-machine``."""

from __future__ import annotations

import errno
import os
import select
import socket
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue
from typing import Final

from seccompy import Action, Filter, FilterFlag
from seccompy.notify import AddFdFlag, Listener, Notification, RespFlag

from runtime.common.confinement import seccomp
from runtime.common.machine import signed_tcp
from runtime.common.machine.ports import LOOPBACK

_FLAGS: Final = FilterFlag.NEW_LISTENER | FilterFlag.WAIT_KILLABLE_RECV
"""Without the second flag (Linux 5.19), one of Go's frequent signals could restart a call that we
have answered, and we would take it for that of the next port."""


def obstacle() -> str:
    """Return why :func:`protect` cannot work on this machine, or an empty string if it can."""
    if not seccomp.available():
        return "seccomp is not available"
    try:
        signed_tcp.create("trial").close()
    except OSError as error:
        return f"the kernel rejects TCP signatures ({error.strerror})"
    try:
        with ThreadPoolExecutor(1) as throwaway:
            throwaway.submit(protect, (), "trial").result()
    except OSError as error:
        return f"the kernel rejects seccomp notifications ({error.strerror})"
    return ""


def protect(ports: Sequence[int], key: str) -> None:
    """Have the program that the calling thread starts next sign its loopback ports with ``key``.
    ``ports`` are in the order in which it listens on them. The thread can never listen again, so it
    has to be a throwaway. Raises OSError."""
    rules = Filter(Action.ALLOW, flags=_FLAGS)
    rules.notify("listen")
    loaded = SimpleQueue[Listener | None]()
    # Start this thread before the filter is loaded. If it inherited the filter, the kernel would
    # never report that the filter's last user has exited.
    threading.Thread(target=_serve, args=(loaded, ports, key), name="ports", daemon=True).start()
    calls = None
    try:
        calls = rules.load()
    finally:
        loaded.put(calls)


def _serve(loaded: SimpleQueue[Listener | None], ports: Sequence[int], key: str) -> None:
    """Answer one ``listen()`` for each port, unless the program exits first. This needs a thread,
    because handing a socket over blocks until the program is scheduled."""
    if (calls := loaded.get()) is None:
        return
    # An error means that the program was killed during its call.
    with calls, suppress(OSError):
        for port in ports:
            if (call := _next_call(calls)) is None:
                return
            try:
                _replace_socket(calls, call, port, key)
            except OSError as error:
                calls.respond(call.id, error=error.errno or errno.EIO)
            else:
                calls.respond(call.id, flags=RespFlag.CONTINUE)


def _next_call(calls: Listener) -> Notification | None:
    """Wait for the program's next ``listen()``. Returns None once the program has exited."""
    poll = select.poll()
    poll.register(calls, select.POLLIN)
    while not any(events & select.POLLHUP for _, events in poll.poll()):
        try:
            return calls.recv()
        except OSError as error:
            # ENOENT means that a signal has interrupted the call, which will be made again.
            if error.errno != errno.ENOENT:
                raise
    return None


def _replace_socket(calls: Listener, call: Notification, port: int, key: str) -> None:
    with signed_tcp.create(key) as signed:
        # The program's socket has this option too, so both can be bound while neither listens.
        signed.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        signed.bind((LOOPBACK, port))
        calls.addfd(
            call.id,
            signed.fileno(),
            flags=AddFdFlag.SETFD,
            newfd=call.args[0],
            newfd_flags=os.O_CLOEXEC,
        )
