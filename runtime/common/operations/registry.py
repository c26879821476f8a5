"""The operations of all features, by name."""

from __future__ import annotations

from typing import Any, Final

from runtime.common.operations import admin, changes, fleet, history, migrations, statistics
from runtime.common.operations.declaration import Operation

OPERATIONS: Final[dict[str, Operation[Any]]] = {
    declared.name: declared
    for feature in (admin, statistics, history, changes, fleet, migrations)
    for declared in vars(feature).values()
    if isinstance(declared, Operation)
}
"""All operations by name. They are in the order of their declarations, in which the API
documentation at ``/docs`` lists them too."""
