"""Drives a node's detector of gray failures, as :mod:`runtime.node.gray_failures` does."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from protocol.cluster.gray_failures import Detector
from protocol.inputs import DegradationChanged
from protocol.limits import SUPPORT_USABLE
from sim.streams import between
from sim.world.network import Network
from sim.world.site import NodeHandle, Site


class GrayFailures:
    """Runs the periodic rounds of one node's detector. Each round measures a sync of the disk,
    sends health reports to peers, and tells the engine which nodes have become degraded or have
    recovered.

    ``sync_time`` returns the duration of a sync that begins now (µs), and ``is_paused`` whether the
    node's process is stopped. The rounds have a random stream of their own, so they do not shift
    the times of other events.
    """

    def __init__(
        self,
        machine: Site,
        node: NodeHandle,
        network: Network,
        sync_time: Callable[[Random], int],
        is_paused: Callable[[], bool],
    ) -> None:
        self.detector = Detector(node.engine.state)
        self._machine = machine
        self._node = node
        self._network = network
        self._sync_time = sync_time
        self._is_paused = is_paused
        self._rng = machine.streams["health reports"]
        self._now = 0
        self._last_sync = 0
        self._sync_began = 0
        self._sync_takes = 0

    def start(self) -> None:
        phase = between(self._rng, (0, self.detector.interval))
        self._machine.schedule.after(phase, self._round)

    def _round(self) -> None:
        if not self._node.alive:
            return
        interval = self.detector.interval
        self._machine.schedule.after(interval, self._round)
        if self._is_paused():
            return
        self._now += interval
        if self._now >= self._sync_began + self._sync_takes:
            self._last_sync = self._sync_takes
            self._sync_began = self._now
            self._sync_takes = self._sync_time(self._rng)
        result = self.detector.round(self._now, self._last_sync, self._now - self._sync_began)
        for peer in result.receivers:
            self._network.report(self._machine, peer, result.report)
        for peer, verdict in result.changes:
            self._node.feed(DegradationChanged, peer, verdict)
            self._machine.suspected_until[peer] = self._machine.schedule.now + SUPPORT_USABLE
