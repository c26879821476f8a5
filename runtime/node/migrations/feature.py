"""Builds the services of fleet migrations."""

from __future__ import annotations

from runtime.common.settings.load import Settings
from runtime.common.tasks.migrations import Finding, Task
from runtime.node.history.handlers.dropped import Dropped
from runtime.node.history.service import Histories
from runtime.node.migrations.commands import Migrations
from runtime.node.migrations.forks import Forks
from runtime.node.migrations.lease import SetLease
from runtime.node.migrations.rollouts import Rollouts
from runtime.node.migrations.stops import Stops
from runtime.node.migrations.store import SetStore
from runtime.node.scans.scanner import Scanner
from runtime.node.services.local_node import LocalNode
from runtime.node.workers.workers import GatewayHost


def add_migrations(
    node: LocalNode,
    settings: Settings,
    *,
    gateway: GatewayHost,
    histories: Histories,
    dropped: Dropped,
    scanner: Scanner[Task, Finding],
) -> tuple[SetStore, SetLease, Stops]:
    """Add the services to the node, and return the parts that other features use."""
    store = SetStore(node, gateway)
    lease = SetLease(node, store)
    stops = Stops(node, gateway)
    timeout_s = settings.gateway.migration_timeout
    migrations = Migrations(node.state, store, lease, stops, scanner, timeout_s)
    node.on_record.append(migrations.statuses.record_changed)
    rollouts = Rollouts(node, store, lease, gateway, scanner, histories)
    forks = Forks(store, lease, gateway)
    dropped.shown_schemas = forks.shown_schemas
    node.add(store, lease, rollouts, migrations, forks)
    return store, lease, stops
