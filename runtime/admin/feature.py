"""Builds the services with which operators manage and observe a cluster."""

from __future__ import annotations

import socket

from runtime.admin import shared_settings
from runtime.admin.applications import Applications
from runtime.admin.databases import Databases
from runtime.admin.health import Consumption
from runtime.admin.metrics.supervisor import MetricsHost
from runtime.admin.monitor import Monitor
from runtime.admin.nodes import Nodes
from runtime.admin.redundancy import Redundancy
from runtime.admin.status import Status
from runtime.admin.tenants import Tenants
from runtime.history.bucket.encryption import Secret
from runtime.network.join.server import JoinServer
from runtime.rqlited.monitors.sizes import SizeMonitor
from runtime.rqlited.supervisor import Supervisor
from runtime.services.local_node import LocalNode
from runtime.settings.load import Settings
from runtime.settings.node_names import name_of
from runtime.statistics.usage import Usage
from runtime.workers.bind import bound
from runtime.workers.workers import GatewayHost


async def add_admin(
    node: LocalNode,
    settings: Settings,
    *,
    usage: Usage,
    sizes: SizeMonitor,
    supervisor: Supervisor,
    gateway: GatewayHost,
    joins: JoinServer | None,
    history_secret: Secret | None,
) -> None:
    """Add the services to the node. Raises :class:`runtime.workers.bind.GatewayFailed`
    if the port for the metrics is taken."""
    name = settings.node.name or name_of(socket.gethostname())
    consumption = Consumption(node.data_dir, supervisor.resources)
    shared = shared_settings.values(settings, gateway.config.issuers, history_secret)
    monitor = Monitor(node, name, usage, sizes.sizes, consumption, shared)
    node.add(
        monitor,
        Status(node, monitor),
        Databases(node, monitor, settings.database.max_size),
        Applications(node),
        Nodes(node, monitor, gateway, joins),
        Redundancy(node),
        Tenants(node, usage, gateway),
    )
    if settings.metrics.listen is not None:
        listener = await bound(str(settings.metrics.listen), "metrics.listen")
        node.add(MetricsHost(listener, node.data_dir))
