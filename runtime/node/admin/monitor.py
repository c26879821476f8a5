"""Collects the cluster-wide view for ``torpor`` and the console (R64, R67).

Each node counts for itself, and queries the others only while somebody requests a view. So a
cluster that nobody observes sends nothing for monitoring, except each node's name once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import attrs
import msgspec
import trio

from protocol.drop.newest import newest
from protocol.report import advice, views
from protocol.report.advice import Finding
from protocol.state.catalog import size_of
from protocol.turn import Turn
from protocol.wire.records import Record
from runtime.common.machine import state_files, threads, timeouts
from runtime.common.machine.directories import Directories
from runtime.common.settings.node_names import NAME
from runtime.node.admin import health, shared_settings
from runtime.node.admin.health import Consumption
from runtime.node.admin.pace import Pace
from runtime.node.history.handlers import backups
from runtime.node.network.peer_query import PeerQuery
from runtime.node.rqlited import raft_log
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service
from runtime.node.statistics.usage import HOURS, STEP, STEPS, Usage, Use
from torpor.node_names import with_names

NAMES: Final = "names.json"
POLL_S: Final = 0.25
"""Seconds between two checks for nodes whose name is not known."""
FORGET_S: Final = 60.0
"""Seconds after which the counts of retired nodes and dropped databases are forgotten."""
CATCH_UP_S: Final = 2.0
"""Seconds within which a follower of an awake database has the leader's last entries."""
PROBLEMS: Final = 10
"""A node reports at most so many of its problems."""

Counts = dict[str, tuple[int, int, int, int, bool, bool]]
"""Incarnation → queries, last use, wakes, bytes, whether the node's replica is incomplete or has
failed to start, and whether it is ``replacing``."""


class Report(msgspec.Struct):
    """What one node has counted."""

    recent: dict[int, int]
    awake: int
    most_awake: int
    machine: dict[str, float]


class ReplicaReport(msgspec.Struct):
    """What one member reports of its replica of a database. ``state`` is empty if it has none."""

    state: str = ""
    lacking: bool = False
    """Whether the member has no replica, or an incomplete one."""
    forgotten: bool = False
    """Whether the member has forgotten what it had promised, so that it has no say (P62)."""
    leader: bool = False
    error: str = ""
    size: int = 0
    hourly: tuple[int, ...] = ()
    """The replica's wakes in each of the last hours, with the current hour last."""
    decisions: tuple[tuple[float, str, str], ...] = ()
    """The replica's last decisions, each as its age in seconds, its event and its reason."""


class Monitor(Service):
    """Keeps this node's counts, and queries those of other nodes. ``name`` is this node's name.
    ``sizes`` has the bytes of each local replica, by incarnation. ``settings`` is the result of
    :func:`runtime.node.admin.shared_settings.values`."""

    def __init__(
        self,
        node: LocalNode,
        name: str,
        usage: Usage,
        sizes: Mapping[str, int],
        consumption: Consumption,
        settings: dict[str, str],
    ) -> None:
        self._node = node
        self._state = node.state
        self._clock = node.clock
        self._names = node.names
        self._usage = usage
        self._consumption = consumption
        self._directory = node.data_dir
        network = node.network
        me = node.peer
        self.sizes = sizes
        self._names.given |= state_files.read(node.data_dir / NAMES, dict[str, str]) | {me: name}
        self._name = PeerQuery(network, me, "name", str, lambda _: name)
        self._report = PeerQuery(network, me, "report", Report, self._own_report)
        self._count = PeerQuery(network, me, "counts", Counts, self._own_counts)
        self._problems = PeerQuery(network, me, "problems", list[Finding], self._own_problems)
        self._settings = PeerQuery(network, me, "settings", dict[str, str], lambda _: settings)
        self._replica = PeerQuery(network, me, "replica", ReplicaReport, self._own_replica)
        self._log_end = PeerQuery(network, me, "log end", tuple[int, int], self._own_log_end)
        self._reports: dict[str, Report] = {}
        """The last report of each node. It is kept so that counts do not shrink while a node is
        down."""
        self._counts: dict[str, Counts] = {}
        """The last counts of each node, by peer id. They are kept for the same reason."""
        self._unresponsive: set[str] = set()
        """Nodes that did not answer for an earlier page of the current listing."""
        self._awake = deque([0] * STEPS, STEPS)
        self._pace = Pace()

    async def run(self) -> None:
        """Learn the names of other nodes, and sample the cluster's load, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._learn_names)
            nursery.start_soon(self._sample)
            while True:
                await trio.sleep(FORGET_S)
                self._forget_counts()

    def _forget_counts(self) -> None:
        known = self._state.known
        self._counts = {peer: self._counts[peer] for peer in known if peer in self._counts}
        for counts in self._counts.values():
            for incarnation in counts.keys() - self._state.records.keys():
                del counts[incarnation]

    async def _sample(self) -> None:
        while True:
            await trio.sleep(STEP)
            self._awake.append(size_of(self._state.catalog.groups("active")))
            now = self._clock()
            self._pace.note(now, health.unfinished(self._state, now), self._state.records)

    def forecast(self) -> list[Finding]:
        """When the repairs that are under way will be done."""
        if not self._pace.under_way:
            return []
        now = self._clock()
        return self._pace.forecast(now, health.unfinished(self._state, now), self._state.records)

    def needless_wakes(self) -> list[Finding]:
        """Which settings would save wakes. Only the node that shows the status reports this,
        because the other members have had the same wakes."""
        return self._usage.needless_wakes()

    async def _learn_names(self) -> None:
        """Request the name of each other node, once for each of its processes. Names are stored,
        because the name of a dead machine is the one that an operator needs most."""
        queried: dict[str, str] = {}
        while True:
            await timeouts.sleep_until_poll(POLL_S)
            live = self._node.live()
            new = {
                peer: view.process
                for peer, view in self._state.peers.items()
                if peer in live and queried.get(peer) != view.process
            }
            for peer, name in (await self._name.send(new)).items():
                queried[peer] = new[peer]
                if NAME.fullmatch(name) and self._names.given.get(peer) != name:
                    self._names.given[peer] = name
                    await state_files.write(self._directory / NAMES, self._names.given)

    async def answers(self, peer: str) -> bool:
        """Return whether ``peer`` responds right now. Being live is not enough, because a node
        counts as live for some time after it has stopped."""
        return peer in await self._name.send(self._node.live() & {peer})

    def metrics(self) -> dict[str, Any]:
        return {
            **health.of_cluster(self._state, self._clock()),
            **self._consumption.sample(),
            "peers_unhealthy": [
                (self._names.shown().get(view.peer, view.peer), view.unhealthy, 1)
                for view in views.peers(self._state, self._clock())
                if view.unhealthy
            ],
            "stored_bytes": sum(self.sizes.values()),
        }

    async def overview(self) -> dict[str, Any]:
        """Return the resources of each node that responds, and the cluster's recent requests and
        awake databases."""
        live = self._node.live()
        fresh = await self._report.send(live)
        reports = self._reports | fresh
        self._reports = {peer: reports[peer] for peer in self._state.known if peer in reports}
        steps = range(self._usage.step - STEPS, self._usage.step)
        return {
            "machines": {
                peer: {"awake": report.awake, "most_awake": report.most_awake, **report.machine}
                for peer, report in fresh.items()
            },
            "step_s": STEP,
            "requests": [
                sum(report.recent.get(at, 0) for report in reports.values()) for at in steps
            ],
            "awake": list(self._awake),
        }

    async def uses(self, records: Sequence[Record], *, first: bool) -> list[dict[str, Any]]:
        """One page of databases, with the counts of all nodes. A node that does not answer delays
        a listing only once: it is not queried again before the ``first`` page of the next one."""
        live = self._node.live()
        queried = live if first else live - self._unresponsive
        answers = await self._count.send(
            queried, " ".join(record.incarnation for record in records)
        )
        self._unresponsive = live - answers.keys()
        for peer, counts in answers.items():
            kept = self._counts.setdefault(peer, {})
            for record in records:
                kept.pop(record.incarnation, None)
            kept.update(counts)
        cut_off = health.cut_off(self._state, self._clock())
        return [self._row(record, live, cut_off) for record in records]

    def problems_here(self) -> list[Finding]:
        """Return what the services of this node find, beside the engine's findings."""
        return [finding for service in self._node.services for finding in service.problems()]

    async def problems_elsewhere(self) -> list[Finding]:
        """What only other nodes know to be wrong. A node stays live for some time after its last
        heartbeat, so it counts as healthy only if it responds now."""
        others = self._node.live() - {self._state.config.peer}
        reported = await self._problems.send(others)
        # Only the nodes that have responded are queried, so that the others cause no second delay.
        settings = await self._settings.send([*reported, self._node.peer])
        # For these kinds of problems, one line is enough for the whole cluster.
        alike = backups.MISSING, backups.SUPERSEDED
        shared = [finding for finding in self.problems_here() if finding.kind in alike]
        found = [
            attrs.evolve(finding, summary=f"Reported by {peer}: {finding.summary}", node=peer)
            for peer in sorted(reported)
            for finding in reported[peer]
            if finding not in shared
        ]
        found += shared_settings.differences(settings)
        turn = Turn(self._state, self._clock())
        connected = self._node.network.connected()
        return found + [
            advice.without_response(turn, peer, connected=peer in connected)
            for peer in sorted(others - reported.keys())
        ]

    def _row(self, record: Record, live: set[str], cut_off: set[str]) -> dict[str, Any]:
        """Combine the counts of all nodes for one database. Queries are added up, because only one
        node counts each. Wakes are not, because every member counts each."""
        creation = record.creation
        nothing = (0, 0, 0, 0, False, False)
        counts = {
            peer: self._counts[peer].get(creation.incarnation, nothing)
            for peer in self._state.known
            if peer in self._counts
        }
        queries, last_used, wakes, sizes, _, _ = zip(nothing, *counts.values(), strict=True)
        lacking = {peer for peer, (*_, incomplete, _) in counts.items() if incomplete}
        replacing = any(peer_counts[-1] for peer, peer_counts in counts.items() if peer in live)
        replicas, verdict = health.replicas(record, live - lacking, cut_off)
        return {
            "incarnation": creation.incarnation,
            "state": "replacing" if replacing else record.phase,
            "health": verdict,
            "replicas": replicas,
            "size": max(sizes) or None,
            "queries": sum(queries),
            "wakes": max(wakes),
            "last_used": max(last_used) or None,
        }

    async def replicas(self, record: Record) -> dict[str, Any]:
        """The seal of a database, and what each member reports of its replica, if it responds."""
        responses = await self._replica.send(
            self._node.live().intersection(record.peers), record.incarnation
        )
        names = self._names.shown()
        return {
            "phase": record.phase,
            "sealed_at": None if record.seal is None else record.seal.applied,
            "members": [
                {
                    "peer": peer,
                    "name": names.get(peer, "a retired node"),
                    "answers": peer in responses,
                }
                | msgspec.structs.asdict(responses.get(peer, ReplicaReport()))
                for peer in record.peers
            ],
        }

    async def log_ends(self, internal: str, incarnation: str) -> dict[str, tuple[int, int]]:
        """The (term, index) at which each responding node's log ends."""
        return await self._log_end.send(self._node.live(), f"{internal}/{incarnation}")

    async def lacking(self, record: Record) -> tuple[str, ...]:
        """The members that report that they have no complete replica, or have lost their store."""
        members = (await self.replicas(record))["members"]
        return tuple(
            member["peer"] for member in members if member["lacking"] or member["forgotten"]
        )

    async def sole_writes(self, peer: str) -> tuple[str, ...] | None:
        """Return the first database whose newest log entries only ``peer`` has, as a tuple with its
        APP/NAME. The tuple is empty if there is no such database, and the result is None if the
        peer does not respond. A member that was down may stay behind for long, because a
        hibernating database is not woken to update it."""
        for record in list(self._state.records.values()):
            if peer not in record.peers:
                continue
            query = partial(self.log_ends, record.creation.internal, record.incarnation)
            if (last := (ends := await query()).get(peer)) is None:
                return None
            replicates = len(record.peers) > 1 and record.phase == "active"
            deadline = trio.current_time() + (CATCH_UP_S if replicates else 0)
            while newest(
                {member: ends.get(member, ()) for member in record.peers} | {peer: last}
            ) == [peer]:
                if trio.current_time() >= deadline:
                    return (record.creation.label,)
                await trio.sleep(CATCH_UP_S / 20)
                ends = await query()
        return ()

    async def _own_log_end(self, subject: str) -> tuple[int, int]:
        internal, _, incarnation = subject.partition("/")
        directories = Directories(self._directory)

        files = directories.replica(internal, incarnation)
        return await threads.run(raft_log.end_of, files, abandon_on_cancel=True)

    def _own_counts(self, incarnations: str) -> Counts:
        lacking = advice.lacking(self._state) | health.forgotten(self._state)
        lacking |= health.failing(self._state)
        counts: Counts = {}
        for key in incarnations.split():
            use = self._usage.databases.get(key, Use())
            size = self.sizes.get(key, 0)
            replacing = key in self._state.awake and self._state.replicas[key].state == "replacing"
            if any(
                figures := (use.queries, use.last_used, use.wakes, size, key in lacking, replacing)
            ):
                counts[key] = figures
        return counts

    def _own_report(self, _subject: str) -> Report:
        return Report(
            dict(self._usage.recent),
            self._state.load(),
            self._state.config.max_databases,
            self._consumption.sample(),
        )

    def _own_problems(self, _subject: str) -> list[Finding]:
        found = (*self.problems_here(), *advice.local(self._state, self._clock()))
        return advice.worst_first(found)[:PROBLEMS]

    def _own_replica(self, incarnation: str) -> ReplicaReport:
        replica = self._state.replicas.get(incarnation)
        now = self._clock()
        if replica is None:
            return ReplicaReport(lacking=not self._state.syncing)
        hourly = self._usage.databases.get(incarnation, Use()).hourly
        hour = self._usage.hour
        names = self._names.shown()
        return ReplicaReport(
            replica.state,
            replica.needs_copy
            or bool(replica.membership.joining)
            or incarnation in self._state.vanished,
            incarnation in self._state.forgotten and not replica.needs_copy,
            replica.leads,
            with_names(advice.error_of(replica), names),
            self.sizes.get(incarnation, 0),
            tuple(hourly.get(hour - ago, 0) for ago in reversed(range(HOURS))),
            tuple(
                (
                    (now - recorded.at) / 1e6,
                    recorded.decision.event,
                    with_names(recorded.decision.because, names),
                )
                for recorded in replica.decisions
            ),
        )
