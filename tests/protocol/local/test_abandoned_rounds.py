"""A round that its coordinator abandons cancels its timers, which would otherwise end the next
round."""

from __future__ import annotations

from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.wire.messages import RollbackNotice, SleepVote
from tests.protocol.setups import created, until


def test_deadline_of_a_sleep_ended_by_a_rollback_does_not_end_the_next_sleep() -> None:
    """p1 coordinates a sleep, and learns right after the commit that its store was rolled back. The
    members are voting for the next sleep when the stops of the first one would be overdue. If that
    deadline survived, it would discard the new round, and the voters would keep their gates closed
    until their drains timed out."""
    world = created()
    until(world, "sleep committed", 3)
    world.step(
        "p1",
        ip.Received,
        sender="p2",
        message=RollbackNotice("", world.state("p1").life + 1, "", 0),
    )
    world.run(SECOND)
    world.query("p2")
    world.run(4 * SECOND)
    world.lose = lambda _sender, to, message: to == "p1" and isinstance(message, SleepVote)
    world.run(15 * SECOND)
    assert not world.events("sleep incomplete"), world.story()


def test_rqlited_exit_cancels_the_vote_deadline_of_a_sleep_round() -> None:
    """p1's rqlited dies while p1 counts the votes for a sleep."""
    world = created()
    world.lose = lambda _sender, to, message: to == "p1" and isinstance(message, SleepVote)
    while (
        world.state("p1").replicas
        and not next(iter(world.state("p1").replicas.values())).sleep.round
    ):
        world.run(SECOND // 100)
    state = world.state("p1")
    (replica,) = state.replicas.values()
    assert state.timers.is_set("votes", replica.incarnation)
    dead = {"code": -9, "cause": "crashed", "wal_empty": False}
    world.step(
        "p1", ip.ProcessExited, incarnation=replica.incarnation, run=replica.process.run, **dead
    )
    assert replica.sleep.round is None
    assert not state.timers.is_set("votes", replica.incarnation)
