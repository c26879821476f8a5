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
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from tempfile import TemporaryFile
from typing import Any

import trio
from attrs import define, field

from runtime.node.rqlited.binary import RqlitedMissing, find_binary

NODE, COMMAND = "runtime.node.command", "torpor.cli.main"
"""The modules whose ``main`` a fork can run."""

_SERVER = multiprocessing.get_context("forkserver")
_SERVER.set_forkserver_preload([NODE, "runtime.node.network.session", COMMAND, __name__])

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


async def fork(arguments: Sequence[str], environment: Mapping[str, str], stderr: int | None) -> Any:
    """Start a node, as :func:`runtime.cli.spawned.node.spawn` expects of its ``start``. Returns a
    :class:`Forked`. ``stderr``: a file descriptor, or None for ours."""
    reading, writing = os.pipe()
    try:
        descriptors = {1: writing, 2: 2 if stderr is None else stderr}
        # The first call waits until the server has loaded everything.
        process = await trio.to_thread.run_sync(_start, NODE, arguments, environment, descriptors)
    finally:
        os.close(writing)
    return Forked(process, trio.lowlevel.FdStream(reading))


def run_command(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: str = ""
) -> tuple[int | None, str, str]:
    """Run ``torpor`` to its end. Returns its exit code, standard output and standard error."""
    with TemporaryFile("w+") as given, TemporaryFile("w+") as out, TemporaryFile("w+") as errors:
        given.write(stdin)
        given.seek(0)
        descriptors = {0: given.fileno(), 1: out.fileno(), 2: errors.fileno()}
        process = _start(COMMAND, arguments, environment, descriptors)
        process.join()
        out.seek(0)
        errors.seek(0)
        return process.exitcode, out.read(), errors.read()


def _start(
    program: str,
    arguments: Sequence[str],
    environment: Mapping[str, str],
    descriptors: Mapping[int, int],
) -> BaseProcess:
    """``descriptors``: for each standard descriptor of the fork, the one of ours that it gets."""
    with ExitStack() as stack:
        # A connection is how multiprocessing passes a descriptor.
        passed = {
            theirs: stack.enter_context(Connection(os.dup(ours)))
            for theirs, ours in descriptors.items()
        }
        process = _SERVER.Process(target=_run, args=(program, arguments, dict(environment), passed))
        process.start()
    return process


def _run(
    program: str,
    arguments: Sequence[str],
    environment: Mapping[str, str],
    descriptors: Mapping[int, Connection],
) -> None:
    gc.freeze()  # as `runtime.common.machine.loading` does after its imports
    os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    for descriptor, connection in descriptors.items():
        os.dup2(connection.fileno(), descriptor)
        connection.close()
    if 0 in descriptors:
        sys.stdin = os.fdopen(0, closefd=False)
    sys.argv[0] = "torpor"
    sys.exit(importlib.import_module(program).main(arguments))
