"""A member temporarily lacks its data, because its disk is not mounted (P54)."""

from __future__ import annotations

from protocol.limits import SECOND
from protocol.wire.messages import JoinRequest
from tests.protocol.setups import all_asleep, asleep
from tests.protocol.several import only


def test_database_sleeps_again_after_an_absent_member_regains_its_data() -> None:
    """The disk of p1 is not mounted when its node starts, and is mounted at the next start. If the
    others still took p1 for absent, they would report their idleness to p2 while p1 waited for
    their reports, and no member would propose a sleep."""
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
