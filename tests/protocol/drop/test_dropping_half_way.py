"""Drops during a partition, and with members that lack a vote or have lost their promises."""

from __future__ import annotations

import pytest

from protocol import inputs as ip
from protocol.limits import SECOND
from protocol.wire.messages import DropRequest, PrepareDrop, PromiseRequest, RecordUpdate
from tests.protocol.setups import (
    asleep,
    created,
    drop,
    lose,
    message_with,
    nothing,
    order,
    record,
    run_until,
    slept_and_woken,
)
from tests.protocol.several import COPY_BYTES, Several, only


def sleepless(members: int) -> Several:
    world = Several(members, members, hibernation_timeout=0)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(3 * SECOND)
    return world


def without_room(world: Several, *peers: str, then: int = 20 * SECOND) -> None:
    """These members lose their copies and their votes, and cannot begin new copies."""
    for peer in peers:
        world.step(peer, ip.DiskChanged, short=False, spare=COPY_BYTES - 1)
        lose(world, peer)
        world.run(then)


def test_R8_database_of_which_most_copies_are_lost_can_be_dropped() -> None:
    world = sleepless(5)
    for peer in ("p3", "p4", "p5"):
        lose(world, peer)
    world.run(10 * SECOND)
    assert drop(world, "p1") == ""


@pytest.mark.slow
def test_R8_drop_completes_when_it_needs_members_without_a_replica() -> None:
    world = sleepless(5)
    without_room(world, "p4", "p5")
    world.crash("p3")
    world.retire("p1", "p3")
    world.run(10 * SECOND)
    assert drop(world, "p1") == ""


@pytest.mark.slow
def test_drop_does_not_start_while_unreachable_members_could_serve() -> None:
    world = sleepless(5)
    without_room(world, "p4", "p5")
    world.partition("p1", "p2")
    world.run(5 * SECOND)
    (group,) = world.groups.values()
    assert drop(world, "p3") == "members-unheard"
    assert group.leader
    world.cut.clear()
    world.run(30 * SECOND)
    assert len(world.incarnations()) == 1
    assert "dropping" not in world.states().values()


@pytest.mark.slow
def test_started_drop_does_not_complete_while_unreachable_members_could_serve() -> None:
    world = sleepless(5)
    without_room(world, "p4", "p5")
    world.lose = lambda _from, to, message: (
        to in ("p1", "p2") and isinstance(message, DropRequest | PrepareDrop)
    )
    order(world, "p3")
    run_until(world, lambda: world.states()["p5"] == "dropping")
    world.partition("p1", "p2")
    world.run(30 * SECOND)
    assert not world.events("database dropped")
    assert "retire those that are down" in message_with(world, "p3")
    assert "drop it again" not in message_with(world, "p3"), "that would be refused"
    for peer in ("p1", "p2"):
        world.crash(peer)
        world.retire("p3", peer)
    world.run(20 * SECOND)
    assert world.events("database dropped")


def test_drop_succeeds_with_one_of_five_members_down() -> None:
    world = sleepless(5)
    world.crash("p5")
    assert drop(world, "p1") == ""


@pytest.mark.slow
def test_two_of_five_members_with_lost_promises_block_a_drop_and_report_it() -> None:
    world = created(5, rf=5)
    slept_and_woken(world)
    for peer in ("p4", "p5"):
        world.crash(peer)
        world.machines[peer].rows = {}
    for peer in ("p4", "p5"):
        world.boot(peer)
    world.run(10 * SECOND)
    assert drop(world, "p1") == "members-unheard"
    assert "torpor node retire p5 --force" in message_with(world, "p4")
    world.retire("p1", "p5")
    assert drop(world, "p1") == ""


@pytest.mark.slow
def test_member_that_runs_without_a_vote_is_not_relied_on_when_a_voter_leaves() -> None:
    world = sleepless(7)
    (group,) = world.groups.values()
    fewer = {"incarnation": record(world).incarnation, "sleep_after": -1, "replicas": 6}
    world.command("p1", ip.SetPreference, inherited=True, **fewer)
    run_until(world, lambda: len(group.voters) == 6)
    world.lose = lambda _from, _to, request: (
        isinstance(request, PromiseRequest) and request.purpose == "replace"
    )
    for peer in sorted(node_id.partition(".")[0] for node_id in group.voters)[3:]:
        world.crash("p1")  # p1 forgets how long the leaving member has had no vote.
        world.boot("p1")
        without_room(world, peer, then=3 * SECOND)
    assert (len(record(world).joined), len(group.voters)) == (7, 4)


def p1_prepares(world: Several) -> None:
    order(world, "p1")
    run_until(world, lambda: world.states()["p1"] == "dropping")


def is_ended_while_p2_serves(world: Several) -> bool:
    """Cut off p1, and return whether the others write a record that aborts its prepared drop."""
    world.partition("p1")
    world.lose = nothing
    for _ in range(30):
        world.query("p2")
        world.run(SECOND)
    (prepared,), (serving,) = (world.state(peer).replicas.values() for peer in ("p1", "p2"))
    assert serving.record.phase == "active"
    return serving.record.version.epoch > prepared.drop.epoch


def test_failed_drop_is_aborted_by_members_that_restarted_after_a_failed_attempt() -> None:
    world = sleepless(3)
    world.lose = only(PrepareDrop)
    p1_prepares(world)
    world.lose = lambda _from, _to, message: isinstance(message, PromiseRequest | PrepareDrop)
    world.run(20 * SECOND)
    for peer in ("p2", "p3"):
        world.crash(peer)
        world.boot(peer)
    assert is_ended_while_p2_serves(world)


def test_failed_drop_is_aborted_even_if_it_overtook_the_record_of_a_wake() -> None:
    world = asleep()
    held: list[tuple[str, str, RecordUpdate]] = []

    def hold(sender: str, to: str, message: object) -> bool:
        if isinstance(message, RecordUpdate):
            held.append((sender, to, message))
        return isinstance(message, RecordUpdate | PrepareDrop)

    world.lose = hold
    world.query("p2")
    run_until(world, lambda: held)
    p1_prepares(world)
    for sender, to, record_update in held.copy():
        world.step(to, ip.Received, sender=sender, message=record_update)
    assert is_ended_while_p2_serves(world)
