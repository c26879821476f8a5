"""The limits of applications are part of the directory (R69)."""

from __future__ import annotations

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.cluster import quotas
from protocol.limits import SECOND
from protocol.wire.messages import SyncLimits
from protocol.wire.records import UNSET, AppLimit, join_limits
from tests.protocol.several import Several
from tests.protocol.solo import Solo

SMALL = st.integers(0, 2)
RATES = st.builds(AppLimit, st.just("shop"), st.just("rate"), SMALL, st.sampled_from("ab"), SMALL)


@given(RATES, RATES, RATES)
def test_limit_merge_is_commutative_associative_and_idempotent(
    one: AppLimit, two: AppLimit, three: AppLimit
) -> None:
    assert join_limits(one, two) == join_limits(two, one)
    assert join_limits(join_limits(one, two), three) == join_limits(one, join_limits(two, three))
    assert join_limits(one, one) == one
    assert join_limits(one, two).change == max(one.change, two.change)


def formed() -> Several:
    world = Several(3, 1)
    world.run(2 * SECOND)
    return world


def limit(world: Several, peer: str, app: str = "shop", **values: int) -> fx.Answer:
    return world.command(peer, ip.SetLimits, app=app, values=tuple(values.items()))


def table(world: Several, peer: str) -> dict[str, int]:
    return {quota.kind: quota.value for quota in world.state(peer).quotas.values()}


def test_R69_changes_on_both_sides_of_a_partition_are_merged_limit_by_limit() -> None:
    world = formed()
    world.partition("p1")
    world.run(5 * SECOND)
    assert "when they are back: p2, p3" in limit(world, "p1", size=9, rate=5).detail
    limit(world, "p2", rate=6)
    limit(world, "p2", rate=7, databases=2)
    world.cut.clear()
    world.run(3 * SECOND)
    limit(world, "p1", databases=UNSET)
    world.run(SECOND)
    for peer in world.machines:
        assert table(world, peer) == {"size": 9, "rate": 7, "databases": UNSET}
    assert len(world.roots()) == 1


def test_R69_node_with_a_lost_store_sets_no_limit_before_it_knows_them_all() -> None:
    world = formed()
    limit(world, "p1", rate=5)
    world.run(SECOND)
    world.crash("p3")
    world.machines["p3"].rows.clear()
    world.lose = lambda _from, to, message: to == "p3" and isinstance(message, SyncLimits)
    world.boot("p3")
    world.run(2 * SECOND)
    assert limit(world, "p3", rate=1).problem == "busy"
    assert quotas.history_limit(world.state("p3"), world.now, "blog", 100) == 0
    world.lose = lambda _from, _to, _message: False
    world.run(7 * SECOND)
    assert (table(world, "p3"), world.syncing()) == ({"rate": 5}, set())


def test_R69_invalid_name_and_too_many_limits_are_rejected() -> None:
    world = formed()
    assert limit(world, "p1", "Shop!", rate=1).problem == "invalid-name"
    with patch.object(limits, "QUOTAS", 1):
        problems = [limit(world, "p1", app, rate=1).problem for app in ("shop", "blog", "shop")]
    assert problems == [None, "busy", None]


def test_new_size_limit_applies_to_history_only_after_a_grace_period_that_a_restart_renews() -> (
    None
):
    world = formed()

    def trash(app: str, after: int) -> int:
        return quotas.history_limit(world.state("p2"), world.now + after, app, 100)

    limit(world, "p1", size=9)
    world.run(SECOND)
    assert (trash("shop", limits.HISTORY_GRACE // 2), trash("blog", 0)) == (0, 100)
    limit(world, "p1", size=9)  # Repeating the command must not extend the grace period.
    world.run(SECOND // 10)
    assert trash("shop", limits.HISTORY_GRACE - SECOND // 2) == 9
    world.crash("p2")
    world.boot("p2")
    world.run(3 * SECOND)
    assert (trash("shop", 0), trash("shop", limits.HISTORY_GRACE)) == (0, 9)


def test_R69_creations_in_progress_count_towards_the_database_limit() -> None:
    solo = Solo()
    effects = solo.step(ip.SetLimits, request=-1, app="myapp", values=(("databases", 2),))
    (passed,) = [action for action in effects.actions if isinstance(action, fx.Limits)]
    assert [quota.value for quota in passed.changed] == [2]
    solo.hold = {fx.Start}
    requests = [solo.query(name) for name in ("a", "b", "c", "a")]
    solo.hold = set()
    while solo.held:
        solo.execute(solo.held.pop(0))
    solo.wait(2 * SECOND)
    solo.now = solo.node.now
    assert [solo.answers[request].problem for request in requests] == [
        None,
        None,
        "no-such-database",
        None,
    ]
