"""Helpers that create a database in a cluster which soon replaces the members of a dead node."""

from __future__ import annotations

from typing import Any

from protocol import inputs as ip
from protocol.limits import SECOND
from tests.protocol.setups import record
from tests.protocol.several import Several

REPLACE_AFTER = 5 * SECOND


def created(count: int = 4, **settings: Any) -> Several:
    """Return a cluster with a database on p1, p2 and p3, in which p1 is the Raft leader."""
    world = Several(
        count, 3, **{"replace_after": REPLACE_AFTER, "hibernation_timeout": 0} | settings
    )
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    assert record(world).peers == ("p1", "p2", "p3")
    return world


def voters(world: Several) -> set[str]:
    (group,) = world.groups.values()
    return group.voters


def created_with(count: int, replicas: int, hibernation_timeout: int = 0) -> Several:
    settings = {"replace_after": REPLACE_AFTER, "hibernation_timeout": hibernation_timeout}
    world = Several(count, replicas, **settings)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    assert len(record(world).peers) == replicas
    return world


def want(world: Several, replicas: int, *, inherited: bool = False) -> str | None:
    incarnation = record(world).incarnation
    order = {"incarnation": incarnation, "sleep_after": -1, "replicas": replicas}
    return world.command("p1", ip.SetPreference, inherited=inherited, **order).problem
