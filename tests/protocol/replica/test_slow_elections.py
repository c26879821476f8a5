"""Elections succeed on slow machines, and slowness alone causes little work."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import patch

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND, SECOND
from protocol.wire.messages import LeaseRequest, PreVoteRequest
from tests.protocol.led import Led
from tests.protocol.setups import watch
from tests.protocol.several import only

STRETCH = 4
"""The factor by which the lag in these tests lengthens timeouts."""


def leaderless() -> Led:
    """Return a group that has just lost its leader, and whose campaigns have no effect."""
    world = Led()
    for peer in world.machines:
        world.log_leader(peer, "")
    return world


def lag(world: Led) -> None:
    for peer in world.machines:
        world.state(peer).lag = STRETCH * limits.LAG_STEP - 1
        world.state(peer).lag_at = world.now


def lagging(world: Led, duration: int) -> Iterator[None]:
    """Let this much time pass while all nodes lag, and yield five times a second."""
    for _ in range(5 * duration // SECOND):
        lag(world)
        yield
        world.run(SECOND // 5)


def test_late_responses_lead_to_a_campaign() -> None:
    world = leaderless()
    world.delays = lambda: (2 * limits.PRE_VOTE_WINDOW,)
    actions = watch(world, fx.Campaign | fx.Depose)
    world.run(15 * SECOND)
    assert {type(action) for _, action in actions} == {fx.Campaign}


def test_each_failed_campaign_doubles_the_time_of_the_next() -> None:
    world = leaderless()
    campaigns = watch(world, fx.Campaign)
    world.run(limits.PRE_VOTE_WINDOW - 10 * MILLISECOND)
    for failures in range(3):
        world.run(limits.CAMPAIGN_TIMEOUT << failures)
        assert len(campaigns) == failures + 1


def test_supporters_of_a_dead_candidate_wait_for_only_one_window() -> None:
    world = leaderless()
    campaigns = watch(world, fx.Campaign)
    world.run(SECOND)
    world.crash("p1")
    world.run(limits.PRE_VOTE_WINDOW + 10 * MILLISECOND)
    assert [peer for peer, _ in campaigns] == ["p1", "p2"]


def test_node_that_lags_deposes_late_and_rarely() -> None:
    world = Led()
    world.lose = only(PreVoteRequest)
    depositions = watch(world, fx.Depose)
    world.log_leader("p3", "")
    for _ in lagging(world, 20 * SECOND):
        assert not depositions
    list(lagging(world, 20 * SECOND))
    assert len(depositions) == 1


def test_node_that_lags_rarely_checks_for_slow_requests() -> None:
    world = Led()
    checks = watch(world, fx.CheckLeader)
    count = 0
    for _ in lagging(world, 3 * SECOND):
        world.step("p2", ip.Received, sender="p1", message=LeaseRequest(world.now))
        world.step("p2", ip.LeaderSuspected, incarnation=world.incarnation)
        for peer, check in checks:
            count += peer == "p2"
            checked = {"incarnation": world.incarnation, "token": check.token}
            world.step(peer, ip.LeaderChecked, **checked, leads=True)
        checks.clear()
    assert count == 2


@pytest.mark.parametrize(("node_is_up", "checked"), [(True, 1), (False, 3)])
def test_node_that_lags_checks_one_leader_of_a_live_node_and_all_of_a_dead_one(
    node_is_up: bool, checked: int
) -> None:
    """No check has ended yet, as on a machine that is too slow for its handshakes."""
    world = Led()
    for name in ("second", "third"):
        world.query("p1", name)
        world.run(SECOND)
    checks = watch(world, fx.CheckLeader)
    lag(world)
    if node_is_up:
        world.step("p2", ip.Received, sender="p1", message=LeaseRequest(world.now))
    for replica in world.state("p2").replicas.values():
        run = {"incarnation": replica.incarnation, "run": replica.process.run}
        world.step("p2", ip.LeaderChanged, **run, leader="p1.")
        world.step("p2", ip.LeaderSuspected, incarnation=replica.incarnation)
    assert len(checks) == checked


def test_leader_whose_node_begins_to_lag_checks_again_before_it_steps_down() -> None:
    world = Led()
    world.run(10 * MILLISECOND)  # The check of the last heartbeat ends.
    actions = watch(world, fx.CheckFollowers | fx.StepDown)
    world.step("p1", ip.LeaderSuspected, incarnation=world.incarnation)
    lag(world)
    for expected in (fx.CheckFollowers, fx.StepDown):
        checked = {"incarnation": world.incarnation, "token": actions[-1][1].token}
        world.step("p1", ip.FollowersChecked, **checked, states=("unreachable",) * 2)
        assert isinstance(actions[-1][1], expected)
    assert actions[1][1].timeout == STRETCH * limits.RAFT_PORT_TIMEOUT


@patch.object(limits, "ELECTIONS_AT_ONCE", 2)
def test_node_that_lags_holds_few_pre_votes_at_a_time() -> None:
    world = Led()
    for name in ("second", "third", "waking"):
        world.query("p1", name)
        world.run(SECOND)
    world.lose = only(PreVoteRequest)
    *followers, waking = world.state("p2").replicas.values()
    checks = watch(world, fx.CheckLeader)
    lag(world)
    for replica in followers:
        run = {"incarnation": replica.incarnation, "run": replica.process.run}
        world.step("p2", ip.LeaderChanged, **run, leader="p1.")
        world.step("p2", ip.LeaderSuspected, incarnation=replica.incarnation)
    assert len(checks) == 2

    run = {"incarnation": waking.incarnation, "run": waking.process.run}
    world.step("p2", ip.LeaderChanged, **run, leader="")
    assert waking.process.election.state == "pre_voting", "a wake does not wait for failovers"
    list(lagging(world, 5 * SECOND))
    assert len({check.incarnation for _, check in checks}) == 3
