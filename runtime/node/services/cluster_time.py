"""Keeps this node at the cluster's time, which is the median of the nodes' wall clocks.

The node reads each other node's clock with a request. The reading was taken at some moment of the
round trip, so it is an interval (Cristian's algorithm). The true time is not before a time that a
majority of the clocks has reached, and not after one that a majority has not passed. The node moves
its time only as far as these two bounds require, and otherwise advances it with its monotonic
clock. So a minority of the clocks cannot move it, whichever nodes respond.

A time is expressed here as the moment at which this machine was started, in Unix nanoseconds. That
number stays the same while a clock runs, so readings of different moments can be compared.

See ``specs/design/cluster.md#time``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Set
from typing import Any, Final, NamedTuple

import structlog
import trio

from protocol.cluster.known_nodes import majority
from protocol.inputs import Input
from protocol.report.advice import Finding
from protocol.state.node import NodeState
from runtime.common.machine import timeouts
from runtime.common.machine.clock import Clock, Estimate
from runtime.node.network.network import Network
from runtime.node.network.peer_query import PeerQuery
from runtime.node.services.service import Service
from torpor.backoff import Backoff

TOLERANCE_NS: Final = 10**9
"""Two clocks are considered to agree if they differ by at most this many nanoseconds."""
INTERVAL_S: Final = 10.0
"""The longest pause between two rounds in which the node reads the clocks of the other nodes."""
AWAITED_S: Final = 5.0
"""For this long after the node's start, writes wait if the node has not learned the cluster's time
yet."""
_POLL_S: Final = 0.25
"""The interval at which the node checks whether its wall clock has jumped. After a change of a
clock or of the set of nodes, it is also the first pause between rounds of readings, which then
doubles up to :data:`INTERVAL_S`."""
_JUMP_NS: Final = 50_000_000
"""A change of a clock by more than this is a reason to read all clocks again."""
_MAX_HELD_INPUTS: Final = 1000
"""The maximum number of inputs from the network that :meth:`ClusterTime.offer` holds back until the
clocks have been read."""

log = structlog.stdlib.get_logger("node")


class Interval(NamedTuple):
    """A time of which only a lower and an upper bound are known, in nanoseconds."""

    low: int
    high: int

    @property
    def precise(self) -> bool:
        return self.high - self.low <= TOLERANCE_NS

    def nearest(self, time: int) -> int:
        return min(max(time, self.low), self.high)

    def ahead_of(self, time: int) -> int:
        """Return the least amount by which this interval is ahead of ``time``. The result is
        negative if the interval is behind ``time``, and 0 if it contains it."""
        return self.nearest(time) - time


def median(readings: Collection[Interval], nodes: int) -> Interval | None:
    """Return an interval that contains the median clock of a cluster of ``nodes`` nodes, whatever
    the clocks without a reading show. Returns None unless a majority of the nodes has a reading."""
    needed = majority(nodes)
    if len(readings) < needed:
        return None
    lows = sorted(reading.low for reading in readings)
    highs = sorted(reading.high for reading in readings)
    return Interval(lows[-needed], highs[needed - 1])


class ClusterTime(Service):
    """Keeps ``clock.estimate`` at the cluster's time. The constructor marks the time as not agreed,
    and it stays so until the node has read enough clocks.

    Args:
        state: The engine's state, for the known nodes.
        deliver: Queues an input for the engine, and returns False if the queue is full.
        publish: Passes each new estimate to the gateway's workers.
    """

    def __init__(
        self,
        clock: Clock,
        state: NodeState,
        network: Network,
        deliver: Callable[[Input], bool],
        publish: Callable[[Estimate], None],
    ) -> None:
        self._clock = clock
        self._state = state
        self._network = network
        self._deliver = deliver
        self._publish = publish
        self._me = state.config.peer
        self._query = PeerQuery(network, self._me, "clock", tuple[int, int | None], self._respond)
        self._readings: dict[str, Interval] = {}
        """The readings of the other nodes' wall clocks in the last round, by peer id."""
        self._queried: Set[str] = frozenset()
        """The nodes that were connected when the last complete round began."""
        self._held: list[Input] = []
        self._wakeup = trio.Event()
        self._set(Estimate(agreed=False, awaited=True))

    def offer(self, message: Input) -> bool:
        """Pass an input from the network to the engine. Returns False if there is no room for it.

        A node that lacks the cluster's time first reads the clock of a peer that has just
        connected. The peer's messages tell it of the drops and restores that it has missed, and it
        must not date those by its own clock."""
        if self._clock.estimate.agreed or (
            not self._held and self._network.connected() <= self._queried
        ):
            return self._deliver(message)
        if len(self._held) >= _MAX_HELD_INPUTS:
            return False
        self._held.append(message)
        self._wakeup.set()
        return True

    def _deliver_held(self) -> None:
        for message in self._held:
            self._deliver(message)
        self._held.clear()

    # Rounds of readings.

    async def run(self) -> None:
        """Read the clocks periodically, and more often after a change, until cancelled."""
        awaited_until = trio.current_time() + AWAITED_S
        backoff = Backoff(_POLL_S, INTERVAL_S)
        while True:
            wall = self._read_own_clock().low
            boot = self._clock.estimate.boot
            known = self._state.known
            await self._round()
            if abs(self._clock.estimate.boot - boot) > _JUMP_NS:
                backoff.reset()
            due = trio.current_time() + backoff.next()
            while trio.current_time() < due:
                self._wakeup = trio.Event()
                with trio.move_on_at(timeouts.next_poll(_POLL_S)):
                    await self._wakeup.wait()
                if trio.current_time() >= awaited_until:
                    self._set(self._clock.estimate._replace(awaited=False))
                if (
                    self._held
                    or abs(self._read_own_clock().ahead_of(wall)) > _JUMP_NS
                    or self._state.known != known
                    or self._network.connected() != self._queried
                ):
                    backoff.reset()
                    break

    async def _round(self) -> None:
        # Only readings of one round are combined. Otherwise two clocks that were wrong one after
        # the other could form a majority.
        readings: dict[str, Interval] = {}
        connected = self._network.connected()

        async def read(peer: str) -> None:
            sent = self._clock.uptime_ns()
            response = (await self._query.send([peer])).get(peer)
            received = self._clock.uptime_ns()
            if response is None:
                return
            wall, agreed = response
            readings[peer] = Interval(wall - received, wall - sent)
            reported = None if agreed is None else Interval(agreed - received, agreed - sent)
            self._update(readings, reported)

        self._update(readings, None)
        async with trio.open_nursery() as nursery:
            for peer in sorted(connected):
                nursery.start_soon(read, peer)
        self._readings = readings
        self._queried = connected
        self._deliver_held()

    def _respond(self, _subject: str) -> tuple[int, int | None]:
        """Answer a peer that reads this node's clock: return the wall clock and the cluster's time,
        in Unix nanoseconds. The second is None if this node does not know the cluster's time
        yet."""
        clock = self._clock
        return clock.wall_ns(), clock.now_ns() if clock.estimate.agreed else None

    def _read_own_clock(self) -> Interval:
        before = self._clock.uptime_ns()
        wall = self._clock.wall_ns()
        return Interval(wall - self._clock.uptime_ns(), wall - before)

    def _median(self, readings: dict[str, Interval]) -> Interval | None:
        state = self._state
        # A syncing node that knows no other node may simply not have learned of them yet, so its
        # own clock must not count as a majority.
        if not state.process or (state.syncing and len(state.known) == 1):
            return None
        others = [reading for peer, reading in readings.items() if peer in state.known]
        return median([self._read_own_clock(), *others], len(state.known))

    def _update(self, readings: dict[str, Interval], reported: Interval | None) -> None:
        """Adjust the estimate of the cluster's time to the readings that the current round has
        collected so far. ``reported`` is the cluster's time according to the peer that has just
        responded, if that peer knows it."""
        estimate = self._clock.estimate
        own = self._read_own_clock().high
        bounds = self._median(readings)
        boot = estimate.boot if estimate.agreed else None
        if boot is None and reported is not None and reported.precise:
            # If one of three nodes is down and the other two clocks differ, no majority shows which
            # is wrong. But the peer has kept the time on which an earlier majority agreed, so adopt
            # that.
            boot = reported.nearest(own)
        if bounds is not None and bounds.precise:
            if boot is None or abs(bounds.ahead_of(boot)) > TOLERANCE_NS:
                # Begin with this machine's clock, because no round trip blurs its reading.
                boot = own
        if boot is None:
            latest = max([estimate.boot, *(reading.high for reading in readings.values())])
            self._set(estimate._replace(boot=latest))
            return
        if bounds is not None:
            boot = bounds.nearest(boot)
        moved = boot - (estimate.boot if estimate.agreed else own)
        if abs(moved) > TOLERANCE_NS:
            log.warning("time adjusted to the majority of the clocks", by_s=round(moved / 1e9, 3))
        self._set(Estimate(agreed=True, boot=max(0, boot)))
        self._deliver_held()

    def _set(self, estimate: Estimate) -> None:
        if estimate != self._clock.estimate:
            self._clock.estimate = estimate
            self._publish(estimate)

    # What the operator sees.

    def _offset(self) -> int | None:
        """Return by how many nanoseconds this machine's wall clock is ahead of the cluster's time,
        or None if the cluster's time is not known yet."""
        estimate = self._clock.estimate
        return self._read_own_clock().ahead_of(estimate.boot) if estimate.agreed else None

    def metrics(self) -> dict[str, Any]:
        offset = self._offset()
        return {"clock_offset_seconds": None if offset is None else offset / 1e9}

    def problems(self) -> list[Finding]:
        if (offset := self._offset()) is None:
            return self._disagreements()
        if abs(offset) <= TOLERANCE_NS:
            return []
        summary = f"The clock of {self._me} is {_describe_offset(offset)} the cluster's time"
        detail = (
            "The node uses the cluster's time, but SQL's date functions use the machine's clock. "
            "Correct it, and keep it synchronized with NTP."
        )
        return [Finding("warning", "clock-wrong", summary, detail, node=self._me)]

    def _disagreements(self) -> list[Finding]:
        """Return a warning for each peer whose clock differs from this node's by more than half the
        tolerance. Nodes that are down also prevent an agreement, but the engine reports those."""
        own = self._read_own_clock().high
        detail = (
            "No majority of the clocks agrees, so nothing expires, and writes may get wrong times. "
            "Correct the wrong clock, or start the other nodes."
        )
        return [
            Finding(
                "warning",
                "clocks-disagree",
                f"The clock of {peer} is {_describe_offset(offset)} that of {self._me}",
                detail,
            )
            for peer, reading in sorted(self._readings.items())
            if abs(offset := reading.ahead_of(own)) > TOLERANCE_NS / 2
        ]


def _describe_offset(offset_ns: int) -> str:
    """Describe the offset between two clocks in words, such as "30 days ahead of"."""
    seconds = abs(offset_ns) / 1e9
    direction = "ahead of" if offset_ns > 0 else "behind"
    for unit, size in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit} {direction}"
    return f"{seconds:.1f} s {direction}"
