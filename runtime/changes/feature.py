"""Builds the services of the change feed."""

from __future__ import annotations

from runtime.changes.activity import Activity
from runtime.changes.feed import Feed
from runtime.changes.log import Logs
from runtime.history.service import Histories
from runtime.machine.directories import Directories
from runtime.rqlited.supervisor import Supervisor
from runtime.services.local_node import LocalNode


def add_changes(
    node: LocalNode,
    *,
    directories: Directories,
    supervisor: Supervisor,
    histories: Histories,
    secret: bytes,
) -> None:
    """Add the services to the node. For ``secret``, see :class:`Feed`."""
    activity = Activity(node, supervisor.running)
    logs = Logs(directories, histories, supervisor.run_of)
    node.add(activity, Feed(node, histories, logs, activity, secret))
