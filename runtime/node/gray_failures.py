"""Drives the detector of gray failures (:mod:`protocol.cluster.gray_failures`).

Nothing here waits for the disk or for the engine's driver, so a node can report that its disk
hangs. If the event loop itself blocks on the disk, the reports stop, and so do the workers' leases.
"""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import IO, Final

import trio

from protocol import limits
from protocol.cluster.gray_failures import REASONS, Detector
from protocol.inputs import DegradationChanged
from protocol.report.advice import Finding
from runtime.channel.frames import Lease
from runtime.machine import clock, threads, timeouts
from runtime.services.local_node import LocalNode
from runtime.services.service import Service


class DiskProbe:
    """Measures how long the disk of ``directory`` takes to sync one block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._thread = trio.CapacityLimiter(1)
        """The probe has a thread of its own, because a busy node has none to spare."""
        self._tried_since: float | None = None
        self.last_sync_s = 0.0

    @property
    def unsynced_s(self) -> float:
        """For how long a sync has been tried without success."""
        return 0.0 if self._tried_since is None else max(0.0, timeouts.now() - self._tried_since)

    async def probe(self) -> None:
        """Sync once, unless the last sync is still under way."""
        if self._thread.borrowed_tokens:
            return
        if self._tried_since is None:
            self._tried_since = timeouts.now()
        with suppress(OSError):  # A disk that keeps failing counts as one that hangs.
            self.last_sync_s = await threads.run(
                self._sync, limiter=self._thread, abandon_on_cancel=True
            )
            self._tried_since = None

    def _sync(self) -> float:
        began = clock.monotonic()
        try:
            if self._file is None:
                self._file = tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115 (see close)
            os.pwrite(self._file.fileno(), b"\0", 0)
            os.fdatasync(self._file.fileno())
        except OSError as error:
            # A full disk still serves reads and deletes, and is a condition of its own (P78).
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
        return clock.monotonic() - began

    def close(self) -> None:
        """Close the file, unless a thread that hangs still uses it."""
        if self._file is not None and not self._thread.borrowed_tokens:
            self._file.close()


class GrayFailures(Service):
    """Runs the detector's rounds. ``send`` queues a frame for all gateway workers."""

    def __init__(self, node: LocalNode, send: Callable[[Lease], object]) -> None:
        self._node = node
        self._send = send
        self._disk = DiskProbe(node.data_dir)
        self.detector: Final = Detector(node.state)

    async def run(self) -> None:
        with closing(self._disk):
            async with trio.open_nursery() as nursery:
                while True:
                    nursery.start_soon(self._disk.probe)
                    await trio.sleep(self.detector.interval / limits.SECOND)
                    self._round()

    def _round(self) -> None:
        result = self.detector.round(
            now=round(timeouts.now() * limits.SECOND),
            last_sync=round(self._disk.last_sync_s * limits.SECOND),
            unsynced_for=round(self._disk.unsynced_s * limits.SECOND),
        )
        for peer in self._node.network.connected().intersection(result.receivers):
            self._node.network.send(peer, result.report)
        for peer, verdict in result.changes:
            self._node.feed(DegradationChanged(0, peer, verdict))
        if result.changes:
            self._send(self.lease())

    def lease(self) -> Lease:
        """Return the frame that renews a worker's lease, which carries the verdicts."""
        verdicts = self.detector.verdicts
        own = verdicts.get(self._node.peer)
        reason = "" if own is None else REASONS[own]
        return Lease(self._node.state.versions.written, reason, frozenset(verdicts))

    def problems(self) -> list[Finding]:
        """Report a disk that hangs. The engine cannot, because it waits for that disk, and an only
        node has no peer that would."""
        seconds = self._disk.unsynced_s
        if seconds * limits.SECOND < limits.HUNG_SYNC:
            return []
        summary = f"The disk has not completed a sync for {seconds:.0f} s"
        return [Finding("critical", "stalled", summary, "Check the disk, and the kernel's log.")]
