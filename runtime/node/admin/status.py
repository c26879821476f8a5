"""Answers ``torpor status``, the console and the metrics, from the engine's views and from what the
node's services report (R61).

The engine only knows a monotonic clock, so times of day are added here. A problem's ``text`` is for
the command line, and its ``summary`` suits any interface.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any

import attrs
import trio

from protocol.report import views
from protocol.report.advice import Finding, worst_first
from runtime.common.machine import clock
from runtime.common.operations import admin as operations
from runtime.common.operations.declaration import Arguments
from runtime.node.admin.monitor import Monitor
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Request, Service, handles
from torpor.node_names import with_names


class Status(Service):
    def __init__(self, node: LocalNode, monitor: Monitor) -> None:
        self._node = node
        self._monitor = monitor

    @handles(operations.WHOAMI)
    def whoami(self, _arguments: Arguments, request: Request) -> operations.Whoami:
        caller = request.caller
        now = clock.now() if clock.estimate().agreed else None
        nodes_down = None
        if caller.scope in ("admin", "operator"):
            nodes_down = views.nodes_down(self._node.state, self._node.clock())
        return operations.Whoami(
            caller.key, caller.app, caller.scope, caller.databases, now, request.expires, nodes_down
        )

    @handles(operations.NODE_STATUS)
    def of_node(self, _arguments: Arguments) -> dict[str, Any]:
        """Return this node's status. Its ``problems`` are only those that this node knows without
        querying another one."""
        view = self._view()
        status = self._node_as_json(view) | {"metrics": ""}  # MetricsHost sets the URL, if any.
        for service in self._node.services:
            status.update(service.status_fields())
        return status | {"problems": self._problem_rows(view.advice)}

    @handles(operations.CLUSTER_STATUS)
    async def of_cluster(self, arguments: Arguments) -> dict[str, Any]:
        """Return this node's status, with what the other nodes report. All queries run at once,
        so that a node which does not respond delays the status only once."""
        fields: dict[str, Any] = {}

        async def collect(service: Service) -> None:
            fields.update(await service.cluster_status_fields())

        async with trio.open_nursery() as nursery:
            for service in self._node.services:
                nursery.start_soon(collect, service)
            fields["problems"] = await self.all_problems(arguments)
        return self.of_node(arguments) | fields

    @handles(operations.PROBLEMS)
    async def all_problems(self, _arguments: Arguments) -> list[dict[str, Any]]:
        """Return the problems of the whole cluster."""
        elsewhere = await self._monitor.problems_elsewhere()
        return self._problem_rows((*self._view().advice, *elsewhere))

    @handles(operations.LIST_NODES)
    def nodes(self, _arguments: Arguments) -> list[dict[str, Any]]:
        return self._node_as_json(self._view())["peers"]

    @handles(operations.NAMES)
    def names(self, _arguments: Arguments) -> dict[str, str]:
        return self._node.names.shown()

    @handles(operations.OVERVIEW)
    async def overview(self, _arguments: Arguments) -> dict[str, Any]:
        return await self._monitor.overview()

    @handles(operations.FIGURES)
    def figures(self, _arguments: Arguments) -> dict[str, Any]:
        """Return the values of the metrics. No other node is queried."""
        figures: dict[str, Any] = {"name": self._node.names.shown()[self._node.peer]}
        for service in self._node.services:
            figures.update(service.metrics())
        return figures

    def _view(self) -> views.NodeView:
        return views.node(self._node.state, self._node.clock())

    def _node_as_json(self, view: views.NodeView) -> dict[str, Any]:
        node = of(view)
        names = self._node.names.shown()
        del node["advice"]
        for described in (node, *node["peers"]):
            described["name"] = names[described["peer"]]
        return node

    def _problem_rows(self, findings: Iterable[Finding]) -> list[dict[str, Any]]:
        monitor = self._monitor
        own = (*monitor.problems_here(), *monitor.forecast(), *monitor.needless_wakes())
        return problems((*findings, *own), self._node.names.shown(), clock.now())


def database(view: views.DatabaseView, now: int) -> dict[str, Any]:
    """Convert the engine's view of a database to JSON types. Each recent decision about it gets its
    age in seconds, which is computed from ``now``, the engine's time in microseconds."""
    decisions = [
        {
            "ago_s": round((now - recorded.at) / 1e6, 3),
            "event": recorded.decision.event,
            "because": recorded.decision.because,
            "invariant": recorded.decision.invariant,
            "fields": dict(recorded.decision.fields),
        }
        for recorded in view.decisions
    ]
    return {**of(attrs.evolve(view, decisions=())), "decisions": decisions}


def of(view: Any) -> dict[str, Any]:
    """Convert one of the engine's views to JSON types. Bytes become hex, and the durations in the
    entries of peers become seconds."""
    plain = attrs.asdict(
        view,
        value_serializer=lambda _of, _field, value: (
            value.hex() if isinstance(value, bytes) else value
        ),
    )
    for peer in plain.get("peers", ()):
        for key in ("last_seen", "maintenance"):
            span = peer.pop(key)
            peer[f"{key}_s"] = None if span is None else round(span / 1e6, 3)
    if (seal := getattr(view, "seal", None)) is not None:
        plain["seal"] = seal._asdict()
    return plain


def problems(
    findings: Iterable[Finding], names: Mapping[str, str], now: float
) -> list[dict[str, Any]]:
    """Convert findings to the JSON rows of the status, with the most severe first.

    Args:
        findings: In any order.
        names: The name of each node, by peer id.
        now: Unix seconds.

    Returns:
        For each: ``severity``, ``kind``, ``node`` (a name, or empty), ``databases`` (how many it
        affects), ``since`` (Unix seconds, or None), ``text``, with times in the local zone, and
        ``summary``, which is the first sentence of that text without its time.
    """
    rows: list[dict[str, Any]] = []
    for finding in worst_first(findings):
        since = None if finding.age is None else round(now - finding.age / 1e6)
        summary = finding.summary
        if since is not None:
            today = time.localtime(since)[:3] == time.localtime(now)[:3]
            form = "%H:%M" if today else "%Y-%m-%d %H:%M"
            summary += f" since {time.strftime(form, time.localtime(since))}"
        rows.append(
            {
                "severity": finding.severity,
                "kind": finding.kind,
                "node": names.get(finding.node, finding.node),
                "databases": finding.databases,
                "since": since,
                "text": with_names(str(attrs.evolve(finding, summary=summary)), names),
                "summary": with_names(finding.summary, names),
            }
        )
    return rows
