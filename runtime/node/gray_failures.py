"""Runs the detector of gray failures, which finds nodes that are up but cannot do their work in
time (:mod:`protocol.cluster.gray_failures`).

Nothing here waits for the disk or for the engine's driver, so a node can report that its disk
hangs. If the event loop itself blocks on the disk, this node's last health report expires, both at
the peers and in this node's gateway workers.
"""

from __future__ import annotations

import errno
import math
import os
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

import trio

from protocol import limits
from protocol.cluster.gray_failures import REASONS, Detector
from protocol.inputs import DegradationChanged
from protocol.report.advice import Finding
from runtime.common.channel.frames import Lease
from runtime.common.machine import clock, threads, timeouts
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service

PROBE_INTERVAL_S: Final = limits.HEALTH_ROUND / 2 / limits.SECOND
"""Seconds between two test syncs of the disk. That is half a round of the detector, so all nodes
notice a fault of shared storage before any of them compares itself with the others."""


class DiskProbe:
    """Measures how long the disk of ``directory`` takes to sync one block. It does so in a thread
    of its own, so that a busy event loop neither delays a sync nor adds to its time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._tried_since = math.inf
        self.last_sync_s = 0.0

    @property
    def unsynced_s(self) -> float:
        """The seconds for which the probe has been trying to sync without success. It is 0 in the
        pause after a successful sync."""
        return max(0.0, clock.monotonic() - self._tried_since)

    async def run(self) -> None:
        await threads.run(
            self._keep_syncing, limiter=trio.CapacityLimiter(1), abandon_on_cancel=True
        )

    def _keep_syncing(self) -> None:
        file: IO[bytes] | None = None
        with ExitStack() as stack:
            while True:
                threads.check_cancelled()
                self._tried_since = min(self._tried_since, clock.monotonic())
                try:
                    file = file or stack.enter_context(tempfile.TemporaryFile(dir=self._directory))
                    os.pwrite(file.fileno(), b"\0", 0)
                    os.fdatasync(file.fileno())
                    responded = True
                except OSError as error:
                    # A disk that keeps failing counts as one that hangs. A full disk does not,
                    # because it still serves reads and deletes, and is reported separately (P78).
                    responded = error.errno in (errno.ENOSPC, errno.EDQUOT)
                if responded:
                    self.last_sync_s = self.unsynced_s
                    self._tried_since = math.inf
                time.sleep(PROBE_INTERVAL_S)


class GrayFailures(Service):
    """Checks periodically whether this node or a peer is degraded, such as by a slow disk, and
    notifies the engine and the gateway workers. ``send`` queues a frame for all workers."""

    def __init__(self, node: LocalNode, send: Callable[[Lease], object]) -> None:
        self._node = node
        self._send = send
        self._disk = DiskProbe(node.data_dir)
        self._ready_until = math.inf
        self.detector: Final = Detector(node.state)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._disk.run)
            await self.run_rounds()

    async def run_rounds(self) -> None:
        """At each interval of the detector, decide which nodes are degraded, and send this node's
        health report to its peers. Unlike :meth:`run`, this does not start the disk probe."""
        while True:
            await trio.sleep(self.detector.interval / limits.SECOND)
            self._round()

    def _round(self) -> None:
        result = self.detector.round(
            now=round(timeouts.now() * limits.SECOND),
            unsynced_for=round(self._disk.unsynced_s * limits.SECOND),
            last_sync=round(self._disk.last_sync_s * limits.SECOND),
        )
        connected = self._node.network.connected()
        for peer in result.receivers:
            if peer in connected:
                self._node.network.send(peer, result.report)
        for peer, verdict in result.changes:
            self._node.feed(DegradationChanged(0, peer, verdict))
        if result.receivers:
            self._ready_until = clock.monotonic() + result.report.valid_for / limits.SECOND
        else:
            self._ready_until = math.inf
        self._send(self.lease())

    def lease(self) -> Lease:
        """Return the periodic message that shows a gateway worker that its node is alive, so that
        it may go on serving. It also lists the degraded nodes, and says until when this node counts
        as ready for a load balancer."""
        verdicts = self.detector.verdicts
        own = verdicts.get(self._node.peer)
        return Lease(
            self._node.state.versions.written,
            ready_until=self._ready_until if own is None else 0.0,
            not_ready=REASONS[own or "unresponsive"],
            degraded=frozenset(verdicts),
            stopping=self._node.state.stopping,
        )

    def problems(self) -> list[Finding]:
        """Return a finding if this node's disk hangs. The engine cannot report that, because it
        waits for the same disk, and in a cluster of one node there is no peer to report it."""
        seconds = self._disk.unsynced_s
        if seconds * limits.SECOND < limits.HUNG_SYNC:
            return []
        summary = f"The disk has not completed a sync for {seconds:.0f} s"
        return [Finding("critical", "stalled", summary, "Check the disk, and the kernel's log.")]
