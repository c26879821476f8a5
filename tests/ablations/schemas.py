"""Switches that each remove one of the rules by which a shown schema never goes back (P83).

``tests/simulation/test_deploys.py`` shows that the simulation notices each.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from runtime.common.sql.sets import MigrationSet
from runtime.gateway.routing import known_sets
from runtime.gateway.routing.schema_gate import SchemaGate
from runtime.node.changes.activity import Activity
from runtime.node.changes.feed import Feed
from runtime.node.migrations import changes, lease, store
from runtime.node.migrations.commands import Migrations
from runtime.node.migrations.forks import Forks
from runtime.node.migrations.rollouts import Rollouts
from runtime.node.migrations.store import SetStore
from tests.ablations.switches import Switch, never, replaced


def _returning(result: object) -> Callable[..., Awaitable[object]]:
    async def method(*_: object) -> object:
        return result

    return method


def _always(*_: object) -> bool:
    return True


def _unchanged(value: object, **_: object) -> object:
    return value


def _nothing(*_: object) -> None:
    return None


def _target_that_a_pause_lowers(migration_set: MigrationSet) -> int:
    return migration_set.allowed if migration_set.is_released else migration_set.previous


ABLATIONS: Final[dict[str, Callable[[], Switch]]] = {
    "no lease": replaced(known_sets.SetLease, "require", _returning(None)),
    "shown before it has settled": replaced(known_sets.SetLease, "has_settled", _returning(True)),
    "leases are not outlasted": replaced(lease, "OUTLAST_S", 0.0),
    "shown to all but one node": replaced(store, "_marked", _unchanged),
    "sleepers of a first push": replaced(Rollouts, "_unstored", _returning([])),
    "undrop of stored pages": replaced(Forks, "_migrate_undropped", _returning("")),
    "undrop at any schema": replaced(Forks, "shown_schemas", _nothing),
    "no file": replaced(SetStore, "_save", _returning(True)),
    "no rows from other nodes": replaced(SetStore, "pull", _returning(False)),
    "rows of any age": replaced(SetStore, "_may_lack", _always),
    "no last wave": replaced(changes, "_REST_SINCE", 1000),
    "pause lowers the target": replaced(
        MigrationSet, "target", property(_target_that_a_pause_lowers)
    ),
    "forget checks nothing": replaced(Migrations, "_require_stored", _returning(None)),
    "copies of stored pages": replaced(SchemaGate, "store_shown", _returning(None)),
    "feed of stored rows": replaced(Feed, "_shown", _returning("")),
    "long polls go on": replaced(Activity, "on_sets", never),
}
