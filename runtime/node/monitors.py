"""Runs the monitors that check the rqlited processes, their files, the disk and the peers' ports,
and reports the problems that they find."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import trio
from attrs import asdict

from protocol.cluster import health, quotas
from protocol.inputs import DiskChanged, RqlitedChecked
from protocol.report.advice import Finding
from protocol.turn import Turn
from protocol.wire.records import Record
from runtime.common.channel.frames import ShortOfDisk
from runtime.common.machine import timeouts
from runtime.common.machine.quota import AT_ITS_LIMIT, Quota
from runtime.common.settings.load import Settings
from runtime.node.admin.peer_ports import PeerPorts
from runtime.node.rqlited.monitors.bounds import INTERVAL_S, BoundsMonitor
from runtime.node.rqlited.monitors.damage import DamageMonitor
from runtime.node.rqlited.monitors.deleted import DeletedFilesMonitor
from runtime.node.rqlited.monitors.logs import LogMonitor
from runtime.node.rqlited.monitors.program import ProgramMonitor
from runtime.node.rqlited.monitors.replication import ReplicationMonitor
from runtime.node.rqlited.monitors.scrub import ScrubMonitor
from runtime.node.rqlited.monitors.sizes import SizeMonitor
from runtime.node.rqlited.monitors.stall import StallMonitor
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service
from runtime.node.workers.workers import GatewayHost


class Monitors(Service):
    """All monitors of one node.

    Args:
        origin_size: Estimates the bytes of a database that has not run on this node yet. See
            :meth:`runtime.node.history.service.Histories.origin_size`.
    """

    def __init__(
        self,
        node: LocalNode,
        settings: Settings,
        *,
        supervisor: Supervisor,
        gateway: GatewayHost,
        origin_size: Callable[[Record], int | None],
    ) -> None:
        self._state = state = node.state
        self._clock = node.clock
        self._gateway = gateway
        self._supervisor = supervisor
        replicas = state.replicas
        directories = supervisor.config.directories

        def size_of(app: str) -> int:
            return quotas.value(state, app, "size", settings.database.max_size_per_app)

        def max_size_of(incarnation: str) -> int:
            own = quotas.of_database(state, incarnation)
            return min(filter(None, (own, settings.database.max_size)), default=0)

        def on_room(short: bool, spare: int, stored: int, exhausted: bool) -> None:
            node.feed(DiskChanged(0, short, spare, stored, exhausted))

        self.damage: Final = DamageMonitor(supervisor)
        self.sizes: Final = SizeMonitor(
            supervisor,
            directories,
            replicas,
            Quota(max_size_of),
            Quota(size_of),
            gateway.limit,
            origin_size,
        )
        node.on_record.append(self.sizes.limit_changed)
        self._stalls = StallMonitor(supervisor)
        self._bounds = BoundsMonitor(
            supervisor,
            supervisor.config.reserve,
            settings.rqlite.max_memory,
            lambda shortage: gateway.take_writes(not shortage),
            on_room,
            lambda: self.sizes.total,
        )
        self._other_monitors = (
            LogMonitor(supervisor, gateway.snapshots.unpinned),
            DeletedFilesMonitor(supervisor),
            ReplicationMonitor(supervisor),
            ScrubMonitor(supervisor, directories, replicas, node.wake),
            ProgramMonitor(supervisor, lambda error: node.feed(RqlitedChecked(0, error))),
            PeerPorts(node),
        )

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            for monitor in (
                self.damage,
                self.sizes,
                self._stalls,
                self._bounds,
                *self._other_monitors,
            ):
                nursery.start_soon(monitor.run)
            nursery.start_soon(self._restrict_growth)

    async def _restrict_growth(self) -> None:
        """Keep the gateway workers notified of the databases that have no quorum without members
        that are short of disk, so that those databases cannot grow. A leader that has free space
        would otherwise fill its followers' disks, and then lose its quorum even for reads."""
        state = self._state
        sent = ShortOfDisk()
        while True:
            await timeouts.sleep_until_poll(INTERVAL_S)
            turn = Turn(state, self._clock())
            groups = state.catalog.groups() if state.unhealthy else ()
            incarnations = frozenset(
                incarnation
                for group in groups
                if turn.me in group.example.peers and health.needs_reserve(turn, group.example)
                for incarnation in group.records
            )
            if incarnations != sent.incarnations:
                sent = ShortOfDisk(incarnations)
                self._gateway.restrict(sent)

    def problems(self) -> list[Finding]:
        findings: list[Finding] = []
        for incarnation, stall in self._stalls.found().items():
            process = f"The rqlited of {self._name(incarnation)} (pid {stall.pid})"
            summary = f"{process} is stalled for {stall.seconds:.0f} s"
            detail = "It survives SIGKILL." if stall.killed else "It is about to be restarted."
            findings.append(Finding("warning", "stalled", summary, detail))
        if damaged := self._summarize_names(self._supervisor.recently_damaged()):
            summary = f"The replica of {damaged} needed a repair within the last hour"
            detail = "Check the disk, and search the node's log for `replica damaged`."
            findings.append(Finding("warning", "replica-damaged", summary, detail))
        if touched := self._summarize_names(self._supervisor.recently_touched()):
            summary = f"Another program has opened the files of {touched} within the last hour"
            detail = (
                "Keep backup tools and sqlite3 out of the data directory. For a safe copy, use "
                "`torpor export`, or the backups in a bucket."
            )
            findings.append(Finding("warning", "replica-touched", summary, detail))
        if self._bounds.shortage:
            detail = "It is too full to wake a database." if self._state.disk_exhausted else ""
            findings.append(Finding("critical", "disk-full", self._bounds.shortage, detail))
        return findings + [
            Finding("warning", "quota-reached", text) for text in self._size_limits_reached()
        ]

    def status_fields(self) -> dict[str, Any]:
        return {
            "stalled": [
                {"database": self._name(incarnation), **asdict(stall)}
                for incarnation, stall in self._stalls.found().items()
            ],
            "shortage": self._bounds.shortage,
            "full": self._size_limits_reached(),
        }

    def metrics(self) -> dict[str, Any]:
        return {"writes_refused": int(bool(self._bounds.shortage))}

    def _summarize_names(self, incarnations: list[str]) -> str:
        """Return a text such as ``app/users and 2 more`` for those of these databases that still
        exist. It is empty if none exists."""
        names = [self._name(each) for each in incarnations if each in self._state.records]
        return f"{names[0]} and {len(names) - 1} more" if len(names) > 1 else "".join(names)

    def _size_limits_reached(self) -> list[str]:
        """Return a sentence for each database and application that has reached its size limit."""
        databases = [
            f"{self._name(incarnation)} holds as much as its size limit allows"
            for incarnation in self.sizes.full.databases
            if incarnation in self._state.records
        ]
        return databases + [
            f"the databases of {app} {AT_ITS_LIMIT}" for app in self.sizes.full.applications
        ]

    def _name(self, incarnation: str) -> str:
        record = self._state.records.get(incarnation)
        return incarnation if record is None else record.creation.label
