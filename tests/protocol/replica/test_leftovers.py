"""What a node does with data on its disk that belongs to none of its replicas (R51)."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.report import views
from protocol.wire import codec
from protocol.wire.rows import Known
from tests.protocol.setups import asleep, created, drop, message_with, record
from tests.protocol.several import Several

INTERNAL = "myapp_users"


def poll(world: Several, peer: str, *incarnations: str) -> None:
    """Let the node find data of these incarnations, and then run for longer than the grace
    period."""
    with patch.object(limits, "ORPHAN_GRACE", SECOND):
        world.step(
            peer,
            ip.DataFound,
            places=tuple((INTERNAL, incarnation) for incarnation in incarnations),
        )
    world.run(2 * SECOND)


def forgetful(world: Several, peer: str) -> None:
    """Restart the node with a store that knows its cluster, but no database."""
    rows = world.machines[peer].rows
    world.crash(peer)
    for key in [key for key in rows if not isinstance(codec.decode_row(rows[key]), Known)]:
        del rows[key]
    world.boot(peer)
    world.run(5 * SECOND)


def test_R51_orphaned_data_of_a_dropped_database_is_removed_at_the_second_scan() -> None:
    world = created()
    incarnation = record(world).incarnation
    world.crash("p3")
    assert drop(world, "p1") == ""
    forgetful(world, "p3")
    assert not world.syncing()
    poll(world, "p3", incarnation)
    assert ("p3", incarnation) not in world.trash, "the first look moves nothing"
    poll(world, "p3", incarnation)
    assert ("p3", incarnation) in world.trash


def test_orphaned_data_is_removed_at_once_when_its_database_is_dropped() -> None:
    world = asleep()
    incarnation = record(world).incarnation
    world.without_origin.add("p3")  # This prevents a repair.
    forgetful(world, "p3")
    poll(world, "p3", incarnation)
    assert incarnation in world.state("p3").orphans
    assert drop(world, "p1") == ""
    world.run(SECOND)
    assert ("p3", incarnation) in world.trash


def test_data_that_no_node_knows_is_kept_until_an_operator_drops_it() -> None:
    world = created()
    for _ in range(3):
        poll(world, "p1", "ffff-7-00", "no incarnation")
        assert not world.trash
    advice = message_with(world, "p1").splitlines()
    assert any("torpor drop myapp/users --incarnation ffff-7-00" in line for line in advice), advice
    assert world.command("p1", ip.DropDatabase, incarnation="ffff-7-00").problem is None
    assert world.trash == {("p1", "ffff-7-00")}
    assert len(world.incarnations()) == 1


def test_data_of_a_current_replica_is_not_an_orphan() -> None:
    world = created()
    incarnation = record(world).incarnation
    for _ in range(3):
        poll(world, "p1", incarnation)
        assert not world.trash
    assert not world.state("p1").orphans


@pytest.mark.parametrize("reachable", [True, False])
def test_data_of_a_former_member_is_removed_only_while_the_members_are_live(
    reachable: bool,
) -> None:
    world = created(4)
    incarnation = record(world).incarnation
    poll(world, "p4", incarnation)
    if not reachable:
        world.crash("p1")
        world.crash("p2")
        world.run(10 * SECOND)
    poll(world, "p4", incarnation)
    assert (("p4", incarnation) in world.trash) == reachable
    needed = views.scarce(world.state("p4"), world.now)
    assert (incarnation in needed) != reachable, "data that was set aside is kept too"
