"""An operator sets the sleep timeout of one database, overriding the settings of its nodes (R4)."""

from __future__ import annotations

from protocol import inputs as ip
from protocol.limits import SECOND
from tests.protocol.setups import agreed, created, record, until
from tests.protocol.several import Several


def prefer(world: Several, peer: str, sleep_after: int = -1, replicas: int = 0) -> str:
    incarnation = record(world).incarnation
    order = {"incarnation": incarnation, "sleep_after": sleep_after, "replicas": replicas}
    answer = world.command(peer, ip.SetPreference, **order)
    assert answer.problem is None
    return answer.detail


def test_R4_database_that_shall_never_sleep_stays_awake_also_after_a_restart() -> None:
    world = created()
    assert "never" in prefer(world, "p2", 0)
    world.run(60 * SECOND)
    assert not world.events("sleep committed")
    for peer in ("p1", "p2", "p3"):
        world.crash(peer)
    for peer in ("p1", "p2", "p3"):
        world.boot(peer)
    world.run(20 * SECOND)
    assert set(world.states().values()) <= {"active", "idle"}
    prefer(world, "p3", -1)
    until(world, "hibernated")


def test_R4_preference_lengthens_the_sleep_timeout_of_a_database() -> None:
    world = created()
    prefer(world, "p1", 30 * SECOND)
    world.run(20 * SECOND)
    assert not world.events("sleep committed")
    world.run(20 * SECOND)
    assert world.phases() == {"hibernating"}


def test_preferences_from_both_sides_of_a_partition_converge() -> None:
    world = created()
    world.partition("p3")
    prefer(world, "p1", 0)
    prefer(world, "p3", 40 * SECOND)
    prefer(world, "p3", 50 * SECOND)
    world.cut.clear()
    world.run(10 * SECOND)
    agreed(world)
    assert record(world).preference.sleep_after == 50 * SECOND
