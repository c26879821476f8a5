"""The rules of balancing that need a fault which no scenario has. Scenarios cover the others."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol.limits import SECOND
from tests.protocol.led import Led

REBALANCE_AFTER = 10 * SECOND


@pytest.mark.parametrize(("source", "target"), [("p1", "p2"), ("p2", "p3")])
def test_nothing_moves_while_one_node_cannot_reach_the_Raft_port_of_another(
    source: str, target: str
) -> None:
    """p1 leads all three databases. One blocked connection makes no node unhealthy, but a leader at
    its one end could not replicate to the other."""
    world = Led(rebalance_after=REBALANCE_AFTER)
    world.check_ports(source, target, "raft")
    for name in ("second", "third"):
        world.query("p1", name)
        world.run(SECOND)
    for peer in world.machines:
        for replica in world.state(peer).replicas.values():
            run = {"incarnation": replica.incarnation, "run": replica.process.run}
            world.step(peer, ip.LeaderChanged, **run, leader="p1.")

    world.run(3 * REBALANCE_AFTER)
    assert not world.state("p1").unhealthy
    assert not world.events("handover begun")

    world.check_ports(source, target)
    world.run(REBALANCE_AFTER)
    assert world.events("handover begun")
