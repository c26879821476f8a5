"""Builds the services of the change feed."""

from __future__ import annotations

from runtime.common.machine.directories import Directories
from runtime.node.changes.activity import Activity
from runtime.node.changes.feed import Feed
from runtime.node.changes.log import Logs
from runtime.node.history.service import Histories
from runtime.node.migrations.lease import SetLease
from runtime.node.migrations.store import SetStore
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.services.local_node import LocalNode


def add_changes(
    node: LocalNode,
    *,
    directories: Directories,
    supervisor: Supervisor,
    histories: Histories,
    sets: SetStore,
    set_lease: SetLease,
    secret: bytes,
) -> None:
    """Add the services of the change feed to the node. ``secret`` signs the feed's cursors, and
    must be the same on all nodes."""
    activity = Activity(node, supervisor.running)
    sets.on_change.append(activity.on_sets)
    logs = Logs(directories, histories, supervisor.run_of)
    node.add(activity, Feed(node, histories, logs, activity, set_lease, secret))
