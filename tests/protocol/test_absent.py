"""A member that had nothing of its database for a while, since its disk was not there, and has it
again (P54, F112)."""

from __future__ import annotations

from protocol.limits import SECOND
from protocol.wire.messages import JoinRequest
from tests.protocol.setups import all_asleep, asleep
from tests.protocol.several import only


def test_F112_a_member_that_has_its_data_again_is_reckoned_with_again() -> None:
    """p1's disk was not mounted when its node started, and is after the next start. The others told
    their idleness to p2, and p1 waited to be told: nobody ever asked for a sleep."""
    world = asleep()
    world.wiped.add("p1")
    world.lose = only(JoinRequest)
    request = world.query("p2")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert "member absent" in {decision.event for _now, _peer, decision in world.log}
    world.wiped.clear()
    world.crash("p1")
    world.boot("p1")
    world.run(3 * SECOND)
    world.query("p1")
    world.run(40 * SECOND)
    all_asleep(world)
