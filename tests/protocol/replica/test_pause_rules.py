"""When an unused replica is paused, and what a leader concludes from a check of its followers (P81).

p1 leads. The result of a check has the states of p2 and p3, in that order. A leader that stays
paused while a follower lacks entries leaves acknowledged writes on fewer disks than it should.
"""

from __future__ import annotations

from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND
from protocol.wire import messages as ms
from protocol.wire.records import Record, Stamp
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.membership.states import node_id
from tests.protocol.replica.states import node_begins_to_lag
from tests.protocol.samples import DATABASE, record
from tests.protocol.states import SLEEP_EPOCH, draining_member, serving_member


def leader(stored: Record | None = None) -> ScriptedNode:
    return serving_member("p1", stored, hibernation_timeout=0)


def becomes_unused(node: ScriptedNode, **fields: Any) -> Output:
    return node.rqlited_reports(ip.UsageChanged, in_use=False, **fields)


def is_used(node: ScriptedNode) -> Output:
    return node.rqlited_reports(ip.UsageChanged, in_use=True)


def check_finds(node: ScriptedNode, began: Output, *states: ip.FollowerState) -> Output:
    """Deliver the result of the check that is among the effects ``began``."""
    return node.step(ip.FollowersChecked, DATABASE, began.action(fx.CheckFollowers).token, states)


def leader_resumed_for_p3() -> ScriptedNode:
    """Return an unused leader that runs, because its last check has found p3 behind."""
    node = leader()
    check_finds(node, becomes_unused(node), "current", "behind")
    is_used(node)
    return node


# --- pausing --------------------------------------------------------------------------------------


def test_P81_unused_leader_is_stopped_once_and_checks_its_followers() -> None:
    node = leader()

    effects = becomes_unused(node)

    assert effects.action(fx.Pause).stops
    assert effects.action(fx.CheckFollowers).addresses == ("hp2:7001", "hp3:7001")
    assert check_finds(node, effects, "current", "current").is_empty
    assert not node.advance(node.config.health_interval).actions(fx.CheckFollowers)


def test_P81_unused_follower_is_marked_as_paused_but_not_stopped() -> None:
    """It has to store the leader's next write."""
    assert not becomes_unused(serving_member("p2")).action(fx.Pause).stops


def test_replica_in_use_is_not_paused() -> None:
    assert not is_used(leader()).actions(fx.Pause)


def test_only_member_is_neither_paused_nor_checked() -> None:
    node = leader(record(phase="active", members=("p1",), replicas=1))

    effects = node.advance(node.config.health_interval) + becomes_unused(node)

    assert not effects.actions(fx.Pause)
    assert not effects.actions(fx.CheckFollowers)


def test_usage_of_an_earlier_run_is_ignored() -> None:
    node = leader()

    assert becomes_unused(node, run=node.replica.process.run - 1).is_empty


def test_leader_is_not_paused_while_a_candidate_copies_from_it() -> None:
    """No check sees the candidate, because it has no Raft address yet."""
    node = leader()
    before = becomes_unused(node)
    is_used(node)
    named = record(phase="active", candidates=("p4",), stamp=Stamp(1, 4, 0))
    node.receive(ms.RecordUpdate(named), sender="p2")

    effects = becomes_unused(node) + check_finds(node, before, "current", "current")

    assert not effects.actions(fx.Pause)


def test_pause_is_put_off_until_a_proposed_sleep_has_failed() -> None:
    """The runtime reports only once that the replica is unused."""
    node = draining_member("p2")
    assert not becomes_unused(node).actions(fx.Pause)

    node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "a member is in use"), sender="p1")

    assert node.advance(limits.PAUSE_RETRY).actions(fx.Pause)


# --- followers that lack entries ------------------------------------------------------------------


def test_P81_paused_leader_is_resumed_for_a_follower_that_is_behind() -> None:
    node = leader()

    effects = check_finds(node, becomes_unused(node), "current", "behind")

    assert effects.actions(fx.Resume)
    assert node.advance(limits.PAUSE_RETRY).actions(fx.CheckFollowers)


def test_P81_leader_runs_until_its_follower_has_caught_up() -> None:
    node = leader_resumed_for_p3()

    behind = becomes_unused(node)
    behind += check_finds(node, behind, "current", "behind")
    caught_up = check_finds(node, node.advance(limits.PAUSE_RETRY), "current", "current")

    assert not behind.actions(fx.Pause)
    assert not behind.actions(fx.Resume)
    assert caught_up.actions(fx.Pause)


def test_P82_degraded_follower_does_not_keep_its_leader_running() -> None:
    """It may never catch up, and all of its leaders would take CPU time meanwhile."""
    node = leader()
    node.step(ip.DegradationChanged, "p3", "slow-disk")

    effects = check_finds(node, becomes_unused(node), "current", "behind")
    effects += node.receive_heartbeat("p3") + node.advance(0)

    assert not effects.actions(fx.Resume)
    assert not effects.actions(fx.CheckFollowers)


@pytest.mark.parametrize(("sender", "checks"), [("p2", False), ("p3", True)])
def test_P81_unreachable_follower_is_checked_again_with_its_next_heartbeat(
    sender: str, checks: bool
) -> None:
    """It may have missed writes, and its paused leader does not notice that it is back."""
    node = leader()
    assert check_finds(node, becomes_unused(node), "current", "unreachable").is_empty

    effects = node.receive_heartbeat(sender) + node.advance(0)

    assert bool(effects.actions(fx.CheckFollowers)) == checks


def test_P81_check_that_began_before_the_last_use_is_repeated() -> None:
    """That use may have been a write, which a follower still lacks."""
    node = leader()
    before = becomes_unused(node)
    is_used(node)
    node.advance(MILLISECOND)
    assert becomes_unused(node).actions(fx.Pause)

    assert check_finds(node, before, "current", "current").actions(fx.CheckFollowers)


def test_leader_that_was_used_during_a_check_is_paused_with_a_new_check() -> None:
    node = leader_resumed_for_p3()
    before = becomes_unused(node)
    is_used(node)
    node.advance(MILLISECOND)
    becomes_unused(node)

    effects = check_finds(node, before, "current", "current")

    assert effects.actions(fx.Pause)
    assert effects.actions(fx.CheckFollowers)


def test_result_of_an_earlier_check_is_ignored() -> None:
    node = leader()
    earlier = becomes_unused(node)
    check_finds(node, earlier, "current", "behind")
    latest = node.advance(limits.PAUSE_RETRY)

    assert check_finds(node, earlier, "current", "current").is_empty
    assert check_finds(node, latest, "current", "behind").actions(fx.Resume)


# --- stepping down --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("states", "steps_down"),
    [
        (("current", "unreachable"), False),
        (("behind", "unreachable"), False),
        (("unreachable", "unreachable"), True),
        (("current", "later term"), True),
    ],
)
def test_P81_leader_in_use_steps_down_without_a_majority_or_for_a_later_term(
    states: tuple[ip.FollowerState, ...], steps_down: bool
) -> None:
    """Raft has no timer that would end the writes that wait in such a leader."""
    node = leader()

    effects = check_finds(node, node.advance(node.config.health_interval), *states)

    assert bool(effects.actions(fx.StepDown)) == steps_down
    assert not effects.actions(fx.Pause)
    assert not effects.actions(fx.CheckFollowers)


@pytest.mark.parametrize("is_read", [True, False], ids=["no voter", "voters unknown"])
def test_P81_later_term_of_a_member_that_may_have_been_removed_only_resumes_the_leader(
    is_read: bool,
) -> None:
    """A removed member raises its term with each campaign, and would depose the only leader that
    can repair it. If it is a voter after all, the running leader learns the term through Raft."""
    node = leader()
    node.rqlited_reports(ip.LeaderChanged, leader=node_id("p1"))
    if is_read:
        node.receive(ms.SleepRequest(DATABASE, 0), sender="p4")
        node.probe_returns(voters=(node_id("p1"), node_id("p2")))

    effects = check_finds(node, becomes_unused(node), "current", "later term")

    assert not effects.actions(fx.StepDown)
    assert effects.actions(fx.Resume)


def test_P81_unused_leader_that_has_failed_to_step_down_is_checked_again() -> None:
    node = leader()
    assert check_finds(node, becomes_unused(node), "later term", "current").actions(fx.StepDown)

    assert node.advance(limits.PAUSE_RETRY).actions(fx.CheckFollowers)


@pytest.mark.parametrize(("state", "repeats"), [("unreachable", True), ("current", False)])
def test_P81_leader_that_has_begun_to_lag_repeats_a_failed_check_with_more_time(
    state: ip.FollowerState, repeats: bool
) -> None:
    """It may have missed the responses itself, and an election would add to its load."""
    node = leader()
    began = node.advance(node.config.health_interval)
    node_begins_to_lag(node)

    effects = check_finds(node, began, state, state)

    assert not effects.actions(fx.StepDown)
    assert bool(effects.actions(fx.CheckFollowers)) == repeats
