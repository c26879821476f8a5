"""The operations of all features, by name. :mod:`runtime.requests.operations` says what an
operation is."""

from __future__ import annotations

from typing import Any, Final

from runtime.admin import operations as admin
from runtime.changes import operations as changes
from runtime.fleet import operations as fleet
from runtime.history import operations as history
from runtime.migrations import operations as migrations
from runtime.requests.operations import Operation
from runtime.statistics import operations as statistics

OPERATIONS: Final[dict[str, Operation[Any]]] = {
    declared.name: declared
    for feature in (admin, statistics, history, changes, fleet, migrations)
    for declared in vars(feature).values()
    if isinstance(declared, Operation)
}
"""They are in the order of their declarations, which is the order of ``/docs``."""
