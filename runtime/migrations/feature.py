"""Builds the services of fleet migrations."""

from __future__ import annotations

from runtime.history.service import Histories
from runtime.migrations.commands import Migrations
from runtime.migrations.rollouts import Rollouts
from runtime.migrations.store import SetStore
from runtime.migrations.tasks import Finding, Task
from runtime.scans.scanner import Scanner
from runtime.services.local_node import LocalNode
from runtime.settings.load import Settings
from runtime.workers.workers import GatewayHost


def add_migrations(
    node: LocalNode,
    settings: Settings,
    *,
    gateway: GatewayHost,
    histories: Histories,
    scanner: Scanner[Task, Finding],
) -> SetStore:
    """Add the services to the node, and return the store of the migration sets."""
    store = SetStore(node, gateway)
    node.add(
        store,
        Rollouts(node, store, gateway, scanner, histories),
        Migrations(node.state, store, scanner, settings.gateway.migration_timeout),
    )
    return store
