"""Each member starts its Raft group from an origin, once (P12), and a creation with contents counts
only when a majority holds them (H6)."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MILLISECOND, SECOND
from protocol.local import bootstrap
from protocol.wire.messages import CreationStored, FetchOrigin
from protocol.wire.records import EMPTY, Origin, Position
from tests.protocol.setups import drop, formed, nothing, record, restored, until, watch
from tests.protocol.several import Several, only
from tests.protocol.solo import Solo

ORIGIN = Origin("aa-1-00", Position(1, 42))
ALL = ("p1", "p2", "p3")


def modes(starts: list[tuple[str, fx.Start]], peer: str) -> list[str]:
    return [start.mode for who, start in starts if who == peer]


def order(world: Several, peer: str = "p1", name: str = "users", **fields: Any) -> int:
    world.requests += 1
    given = {"app": "myapp", "name": name, "origin": ORIGIN} | fields
    world.step(peer, ip.CreateFrom, request=-world.requests, **given)
    return -world.requests


def fork(world: Several, peer: str = "p1", **fields: Any) -> Any:
    request = order(world, peer, **fields)
    world.run(2 * SECOND)
    return world.answers[request]


def serves(world: Several, peer: str) -> bool:
    request = world.query(peer)
    world.run(3 * SECOND)
    return request in world.answers and world.problem(request) is None


# --- the empty origin -----------------------------------------------------------------------------


def test_P12_all_members_bootstrap_with_the_same_voters_and_none_joins() -> None:
    world = formed()
    starts = watch(world, fx.Start)
    assert serves(world, "p1")
    assert [modes(starts, peer) for peer in ALL] == [["bootstrap", "restart"]] * 3
    listed = tuple(
        (record(world).node_id(member), member.address) for member in record(world).members
    )
    assert {start.voters for _, start in starts} == {listed, ()}
    assert not any(start.join for _, start in starts)


@pytest.mark.parametrize("dead", ALL)
def test_P13_any_majority_serves_a_new_database(dead: str) -> None:
    world = formed()
    world.query("p1")
    until(world, "database created")
    world.crash(dead)
    assert serves(world, "p2" if dead == "p1" else "p1")
    starts = watch(world, fx.Start)
    world.boot(dead)
    assert serves(world, dead)
    assert "join" not in modes(starts, dead)


@pytest.mark.parametrize("rf", [1, 3])
def test_drop_frees_the_name_when_most_members_are_retired_before_they_ran(rf: int) -> None:
    world = formed(5, rf)
    world.query("p1")
    until(world, "database created")
    first = record(world)
    lost = first.peers[: first.quorum]
    for peer in lost:
        world.crash(peer)
    left = max(world.machines.keys() - set(lost))
    world.run(15 * SECOND)
    for peer in lost:
        world.retire(left, peer)
    world.run(2 * SECOND)
    assert not world.events("new database serves")
    assert drop(world, left) == ""
    world.query(left)
    until(world, "new database serves")
    assert record(world).incarnation != first.incarnation


def test_member_that_lost_its_store_joins_instead_of_bootstrapping() -> None:
    world = formed()
    assert serves(world, "p1")
    starts = watch(world, fx.Start)
    world.wiped.add("p3")
    restored(world, "p3", {})
    until(world, "copy complete")
    assert "bootstrap" not in modes(starts, "p3")


def test_P62_rolled_back_store_may_not_bootstrap_again() -> None:
    world = formed()
    fork(world)
    copy = dict(world.machines["p3"].rows)
    assert serves(world, "p1")
    starts = watch(world, fx.Start)
    restored(world, "p3", copy)
    world.query("p3")
    world.run(5 * SECOND)
    assert world.events("store rolled back")
    assert "bootstrap" not in modes(starts, "p3")


def test_bootstrap_is_repeated_only_if_a_crash_interrupted_it() -> None:
    solo = Solo(hold={fx.Start}, bootstraps=False)
    solo.query()
    assert solo.release(fx.Start).mode == "bootstrap"
    solo.boot()
    solo.query()
    again = solo.release(fx.Start)
    assert again.mode == "bootstrap"
    solo.exited(again.incarnation, again.run, "bootstrapped")
    assert solo.release(fx.Start).mode == "restart"
    solo.boot()
    solo.query()
    assert solo.release(fx.Start).mode == "restart"


# --- another origin -------------------------------------------------------------------------------


def test_H6_fork_is_created_asleep_and_bootstraps_at_its_first_wake() -> None:
    world = formed()
    starts, begun = watch(world, fx.Start), watch(world, fx.BeginGeneration)
    answer = fork(world, "p2", expires=99)
    assert (answer.problem, answer.detail) == (None, record(world).incarnation)
    assert (record(world).generation.origin, record(world).creation.expires) == (ORIGIN, 99)
    assert (world.phases(), set(world.states().values())) == ({"hibernating"}, {"hibernating"})
    assert (starts, sorted(peer for peer, _ in begun)) == ([], list(ALL))
    world.step("p3", ip.DataFound, places=())
    assert not world.state("p3").vanished
    assert serves(world, "p3")
    assert [modes(starts, peer) for peer in ALL] == [["bootstrap", "restart"]] * 3
    assert {start.generation.origin for _, start in starts} == {ORIGIN}


def test_H6_creation_leaves_nothing_if_only_a_minority_fetches_its_origin() -> None:
    world = formed()
    world.without_origin = {"p2", "p3"}
    answer = fork(world)
    assert answer.problem == "instance-failed"
    assert "p2: history lacks it" in answer.detail
    assert not world.incarnations()
    assert [world.state(peer).load() for peer in ALL] == [0, 0, 0]
    assert serves(world, "p1")
    assert not record(world).generation.origin.history


def test_H6_minority_fetches_the_origin_later_also_after_a_restart() -> None:
    world = formed()
    world.without_origin = {"p3"}
    assert fork(world).problem is None
    world.crash("p3")
    world.boot("p3")
    world.run(SECOND)
    begun = watch(world, fx.BeginGeneration)
    world.without_origin = set()
    world.run(limits.ORIGIN_RETRY)
    assert [peer for peer, _ in begun] == ["p3"]


def test_H6_slow_origin_fetch_outlasts_the_creation_deadline_and_the_offer_leases() -> None:
    world = formed()
    world.lose = only(FetchOrigin)
    request = order(world)
    world.run(2 * limits.OFFER_LEASE)
    assert request not in world.answers
    world.lose = nothing
    world.run(2 * SECOND)
    assert world.problem(request) is None
    assert serves(world, "p2")


def test_H6_creation_fails_when_the_members_that_fetch_go_down() -> None:
    world = formed()
    world.lose = only(FetchOrigin)
    request = order(world)
    world.run(SECOND)
    world.crash("p2")
    world.crash("p3")
    world.run(10 * SECOND)
    assert "p2: down; p3: down" in world.answers[request].detail  # type: ignore[union-attr]


def test_P11_another_node_finishes_a_stored_fork() -> None:
    world = formed()
    world.lose = only(CreationStored)
    order(world)
    world.run(SECOND)
    world.crash("p1")
    world.lose = nothing
    world.run(limits.OFFER_LEASE)
    assert serves(world, "p2")
    assert record(world).generation.origin == ORIGIN


def test_P10_fork_to_an_existing_name_is_rejected_even_by_a_node_that_missed_it() -> None:
    world = formed(5)
    world.partition("p5")
    world.query("p1")
    world.run(SECOND // 2)
    world.cut = set()
    assert not world.state("p5").records
    assert [fork(world, peer).problem for peer in ("p5", "p1")] == ["exists", "exists"]
    assert not record(world).generation.origin.history


def test_P10_exactly_one_of_two_forks_to_one_name_succeeds() -> None:
    world = formed()
    requests = {peer: order(world, peer, expires=int(peer[1])) for peer in ("p1", "p2")}
    world.run(5 * SECOND)
    (winner,) = [peer for peer, request in requests.items() if world.problem(request) is None]
    assert record(world).creation.expires == int(winner[1])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_P10_only_the_winner_of_competing_creations_is_acknowledged(seed: int) -> None:
    """This holds even if the winner's last attempt was superseded, and another coordinator finished
    its creation."""
    world, chance = formed(), Random(seed)
    world.delays = lambda: (chance.choice((1, 5, 30, 150)) * MILLISECOND,)
    requests = {peer: order(world, peer, origin=EMPTY) for peer in ALL}
    for _ in range(200):
        world.run(50 * MILLISECOND)
        for peer, request in requests.items():
            if request in world.answers and world.problem(request) == "busy":
                requests[peer] = order(world, peer, origin=EMPTY)  # The real node retries too.
    assert sorted(world.problem(request) or "" for request in requests.values()) == [
        "",
        "exists",
        "exists",
    ]


@pytest.mark.parametrize(
    ("fields", "problem"), [({"name": "No"}, "invalid-name"), ({"replicas": 2}, "bad-request")]
)
def test_R3_fork_with_an_invalid_name_or_replica_count_is_rejected(
    fields: dict[str, Any], problem: str
) -> None:
    assert fork(formed(), **fields).problem == problem


def test_R69_forks_count_for_the_limit_of_their_application() -> None:
    world = formed()
    world.command("p1", ip.SetLimits, app="myapp", values=(("databases", 1),))
    requests = [order(world, name=name) for name in ("a", "b")]
    world.run(2 * SECOND)
    assert [world.problem(request) for request in requests] == [None, "quota-reached"]


def test_H6_fork_prefers_the_nodes_that_have_its_origin() -> None:
    world = formed(5)
    fork(world, sources=("p3", "p4", "p5"))
    assert sorted(record(world).peers) == ["p3", "p4", "p5"]


def test_H6_evicted_origin_is_not_fetched_before_its_first_use() -> None:
    world = formed()
    fetches = watch(world, fx.Fetch)
    assert fork(world, evicted=True).problem is None
    assert (fetches, record(world).generation.evicted) == ([], True)
    assert all(bootstrap.pending(*world.state(peer).replicas.values()) for peer in ALL)


def test_R8_fork_that_never_ran_is_dropped() -> None:
    world = formed()
    fork(world)
    assert drop(world, "p2") == ""
    world.run(SECOND)
    assert not [key for key in world.machines["p1"].rows if key.startswith("unstarted/")]
