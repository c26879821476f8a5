"""Builds the services of fleet migrations."""

from __future__ import annotations

import trio

from runtime.gateway.node_side.workers import GatewayHost
from runtime.history.service import Histories
from runtime.machine.directories import Directories
from runtime.migrations.commands import Migrations
from runtime.migrations.rollouts import Rollouts
from runtime.migrations.scans import Scans
from runtime.migrations.store import SetStore
from runtime.rqlited.supervisor import Supervisor
from runtime.services.local_node import LocalNode
from runtime.settings.load import Settings


def add_migrations(
    node: LocalNode,
    settings: Settings,
    *,
    directories: Directories,
    supervisor: Supervisor,
    gateway: GatewayHost,
    histories: Histories,
    tasks: trio.Nursery,
) -> tuple[SetStore, Scans]:
    """Add the services to the node, and return those that a query across databases uses too.
    ``tasks`` is a nursery that outlives all of them."""
    store = SetStore(node, gateway)
    scans = Scans(
        node.state,
        directories,
        histories,
        node.network,
        run_of=supervisor.run_of,
        live=node.live,
        limits=gateway.config.of_sessions,
        tasks=tasks,
    )
    node.add(
        store,
        Rollouts(node, store, gateway, scans, histories),
        Migrations(node.state, store, scans, settings.gateway.migration_timeout),
    )
    return store, scans
