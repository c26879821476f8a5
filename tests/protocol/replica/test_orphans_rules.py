"""What a node concludes from a scan of its data directory (R51).

``tests/protocol/dispatch/test_boot_rules.py`` has the rules of the grace period.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol.wire import messages as ms
from tests.protocol.driver import ScriptedNode
from tests.protocol.drop.states import member_that_prepared_a_drop
from tests.protocol.replica.states import new_generation, unstarted_rows
from tests.protocol.samples import DATABASE, EPOCH, record
from tests.protocol.states import hibernating_member, ready_node

DATA = (("myapp_users", DATABASE),)


def test_R51_hibernating_replica_counts_as_vanished_only_until_a_start_looks_for_itself() -> None:
    """Its log is left out of a reconfiguration meanwhile, and the scan may have been wrong."""
    node = hibernating_member("p2")

    node.step(ip.DataFound, places=())
    assert node.state.vanished == {DATABASE}

    node.receive(ms.WakeIntent(DATABASE, EPOCH), sender="p5")
    assert not node.state.vanished


@pytest.mark.parametrize("is_bootstrapped", [False, True], ids=["never ran", "being dropped"])
def test_R51_replica_that_needs_no_repair_has_not_vanished(is_bootstrapped: bool) -> None:
    """A member has no directory before its bootstrap, and a drop removes the directory anyway."""
    if is_bootstrapped:
        node = member_that_prepared_a_drop("p2")
    else:
        node = ready_node("p2", *unstarted_rows(new_generation()))

    node.step(ip.DataFound, places=())

    assert not node.state.vanished


@pytest.mark.parametrize("has_synced", [True, False])
def test_R51_drop_sets_orphaned_data_aside_at_once_unless_the_node_syncs(has_synced: bool) -> None:
    """An undrop looks only among the data that was set aside. A syncing node moves nothing."""
    node = ScriptedNode("p4", record())
    if has_synced:
        node.boot_and_sync()
    else:
        node.boot()
    node.step(ip.DataFound, DATA)

    effects = node.receive(ms.Dropped(DATABASE), sender="p1")

    assert bool(effects.actions(fx.RemoveReplica)) == has_synced
