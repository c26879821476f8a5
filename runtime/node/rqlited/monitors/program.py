"""Finds out whether this node can start rqlited at all (P78).

The test is ``rqlited -version``, confined like a real start. It involves no database, so a damaged
replica cannot make its node unhealthy. It runs when the program's file has changed, after a failed
start, and again and again while it fails."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from typing import Final

import trio

from runtime.common.confinement import confined_start
from runtime.common.machine import timeouts
from runtime.node.rqlited import confinement
from runtime.node.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 1.0
WITHIN_S: Final = 60.0
"""Seconds after which ``rqlited -version`` counts as hung. No load on the machine explains such a
delay."""


class ProgramMonitor:
    """Tests whether this node can start rqlited. ``on_change(error)`` is called whenever the result
    changes, with an empty ``error`` if rqlited can be started again."""

    def __init__(self, supervisor: Supervisor, on_change: Callable[[str], None]) -> None:
        config = supervisor.config
        self._supervisor = supervisor
        self._binary = config.binary
        self._on_change = on_change
        self._confinement = confinement.bare(config.binary) if config.confine else None
        self._last_fingerprint = self._fingerprint()
        self._error = ""

    async def run(self) -> None:
        """Test the program whenever a test is due, until cancelled."""
        while True:
            await timeouts.sleep_until_poll(INTERVAL_S)
            before, self._last_fingerprint = self._last_fingerprint, self._fingerprint()
            if self._error or self._last_fingerprint != before:
                before_error, self._error = self._error, await self._test_program()
                if self._error != before_error:
                    self._on_change(self._error)

    def _fingerprint(self) -> tuple[int, ...]:
        """Return a value that changes when the program's file changes, or a start of rqlited
        fails."""
        try:
            stat = self._binary.path.stat()
        except OSError:
            return ()
        return self._supervisor.failed_starts, stat.st_ino, stat.st_ctime_ns

    async def _test_program(self) -> str:
        """Run ``rqlited -version``, and return why it has failed, or an empty string."""
        path = self._binary.path
        null = subprocess.DEVNULL
        try:
            process = await confined_start.open_process(
                self._confinement, [str(path), "-version"], stdin=null, stdout=null, stderr=null
            )
        except OSError as error:
            return f"{path}: {error.strerror}"
        try:
            with trio.move_on_after(WITHIN_S):
                code = await process.wait()
                return f"{path} -version ends with status {code}" if code else ""
            return f"{path} -version hangs"
        finally:
            process.kill()
