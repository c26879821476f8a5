"""Runs nodes and the ``torpor`` command in forks of a process that has loaded their code. Loading
takes most of their CPU time, and the tests start hundreds of each.

A fork has the arguments, the environment and the life of the real command. The real commands are
run by the tests of :mod:`tests.node.test_start`, of the pages and of the wheels, and by the demo."""

from __future__ import annotations

import gc
import importlib
import multiprocessing
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any

import trio
from attrs import define, field

from runtime.rqlited.binary import RqlitedMissing, find_binary

NODE, COMMAND = "runtime.node.command", "runtime.cli.torpor"
"""The modules whose ``main`` a fork can run."""

_SERVER = multiprocessing.get_context("forkserver")
_SERVER.set_forkserver_preload([NODE, "runtime.transport.session", COMMAND, __name__])

# The server imports this module, so its forks inherit the binary's digest and need not compute it.
with suppress(RqlitedMissing):
    find_binary()


@define(eq=False)
class Forked:
    """What :class:`trio.Process` offers, as far as those who start nodes need it."""

    _process: BaseProcess
    stdout: trio.lowlevel.FdStream
    _looking: trio.Lock = field(factory=trio.Lock)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    async def wait(self) -> int:
        async with self._looking:
            while self.returncode is None:
                await trio.lowlevel.wait_readable(self._process.sentinel)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


async def fork(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    stderr: int | None,
    program: str = NODE,
) -> Any:
    """Start a program, as :func:`runtime.spawned.spawn` expects of its ``start``, and return a
    :class:`Forked`. ``stderr``: a file descriptor, or None for ours."""
    reading, writing = os.pipe()
    out = Connection(writing, readable=False)
    error = Connection(os.dup(2 if stderr is None else stderr), readable=False)
    with out, error:
        given = program, arguments, dict(environment), out, error
        process = _SERVER.Process(target=_run, args=given)
        await trio.to_thread.run_sync(process.start)  # The first call waits until all is loaded.
    return Forked(process, trio.lowlevel.FdStream(reading))


def _run(
    program: str,
    arguments: Sequence[str],
    environment: Mapping[str, str],
    out: Connection,
    error: Connection,
) -> None:
    gc.freeze()  # as `runtime.loading` does after its imports
    os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    for connection, descriptor in ((out, 1), (error, 2)):
        os.dup2(connection.fileno(), descriptor)
        connection.close()
    sys.argv[0] = "torpor"
    sys.exit(importlib.import_module(program).main(arguments))
