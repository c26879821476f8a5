"""Encodes a large engine state in a forked child, so that the control loop does not wait for it.

Encoding takes about 0.2 ms for each database. ``fork`` gives the child a consistent copy-on-write
view of the state in a few milliseconds, as in Redis's ``BGSAVE``. The node has threads, so the
child must not need a lock that another thread may have held at the fork: it neither logs nor
imports."""

from __future__ import annotations

import gc
import os
import signal
import warnings
from typing import Final, NoReturn

from protocol import recording
from protocol.node import Node
from runtime.common.machine import descriptors, memory_files

_NICE: Final = 5


class ForkedCheckpoint:
    """A child process that encodes the present state of ``engine`` as a checkpoint for the flight
    recorder. To reap the child, call :meth:`result` until it returns the checkpoint, or call
    :meth:`cancel`. The constructor raises OSError if the fork fails."""

    def __init__(self, engine: Node) -> None:
        self._file = memory_files.create("checkpoint")
        try:
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                self._pid = os.fork()
        except OSError:
            os.close(self._file)
            raise
        if self._pid == 0:
            _encode(engine, self._file)

    def result(self, *, wait: bool = False) -> bytes | None:
        """Return the packed checkpoint, or None while the child runs. Raises ChildProcessError if
        the child failed."""
        ended, status = os.waitpid(self._pid, 0 if wait else os.WNOHANG)
        if not ended:
            return None
        with os.fdopen(self._file, "rb") as file:
            if code := os.waitstatus_to_exitcode(status):
                raise ChildProcessError(f"the process that encodes the state ended with {code}")
            file.seek(0)
            return file.read()

    def cancel(self) -> None:
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        os.close(self._file)


def _encode(engine: Node, descriptor: int) -> NoReturn:
    code = 1
    try:
        gc.disable()
        signal.set_wakeup_fd(-1)
        # If the node is killed, this child must not keep its ports or the lock of its directory.
        descriptors.close_all(kept={descriptor})
        os.nice(_NICE)
        with os.fdopen(descriptor, "wb") as file:
            file.write(recording.packed(recording.checkpoint(engine)))
        code = 0
    finally:
        os._exit(code)
