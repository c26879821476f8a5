"""A member that has lost its data is rebuilt from the others, one member at a time. Its voter is
removed first (P51), and it then joins under a new node id (P54) and a promised epoch (P53)."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.membership import change, join
from protocol.turn import Turn
from protocol.wire.messages import JoinOrder, JoinRequest, RecordUpdate, SealRequest, StoreMembers
from protocol.wire.records import Stamp
from tests.protocol.setups import created, die, lose, record, until
from tests.protocol.several import Group, Several, only

COPYING = ("starting", "ready")


def starts(world: Several, peer: str) -> list[fx.Start]:
    """Return a list that collects each later start of rqlited on this machine."""
    seen: list[fx.Start] = []
    execute = world.execute

    def intercept(machine: Any, action: Any) -> None:
        if machine.peer == peer and isinstance(action, fx.Start):
            seen.append(action)
        execute(machine, action)

    world.execute = intercept  # type: ignore[method-assign]
    return seen


@pytest.mark.parametrize("peer", ["p1", "p2", "p3"])
def test_P54_member_without_data_rejoins_and_the_next_sleep_is_sealed(peer: str) -> None:
    world = created()
    (group,) = world.groups.values()
    before = set(group.voters)
    lose(world, peer)
    until(world, "copy complete")
    assert group.voters == {
        member.node_id(record(world).incarnation) for member in record(world).members
    }
    assert len(before - group.voters) == 1, "P51: its former node id has left"
    member = record(world).member(peer)
    assert member is not None
    assert member.join > 0
    until(world, "sleep sealed")


def test_P6_member_joins_only_after_a_majority_stored_the_new_list() -> None:
    world = created()
    (group,) = world.groups.values()
    world.lose = only(StoreMembers)
    lose(world, "p3")
    world.run(15 * SECOND)
    assert len(group.voters) == 2, "the former node id has left"
    assert not world.events("copy begun")
    world.lose = lambda _from, _to, _message: False
    world.query("p1")
    until(world, "copy complete")


def test_P53_partial_copy_always_starts_with_join_addresses() -> None:
    """A partial copy has no Raft configuration. Without join addresses, it would bootstrap its own
    group and acknowledge writes that no other member has."""
    world = created()
    lose(world, "p3")
    until(world, "copy begun")
    world.crash("p3")
    seen = starts(world, "p3")
    world.boot("p3")
    until(world, "copy complete")
    assert seen
    assert all(start.join for start in seen)


def test_rebuilt_replica_serves_once_it_has_caught_up_with_the_leader() -> None:
    remove = Group.remove

    def far_ahead(group: Group, peer: str, node_ids: tuple[str, ...]) -> tuple[bool, int]:
        ok, applied = remove(group, peer, node_ids)
        return ok, applied + 100

    world = created()
    with patch.object(Group, "remove", far_ahead):
        lose(world, "p3")
        until(world, "copy begun")
    world.run(SECOND)
    assert world.states()["p3"] == "waking"
    assert not any(replica.gate.open for replica in world.state("p3").replicas.values())
    (group,) = world.groups.values()
    group.applied += 100
    world.run(SECOND)
    assert world.states()["p3"] == "active"


def test_P52_lost_join_order_is_sent_again() -> None:
    world = created()
    world.lose = only(JoinOrder)
    lose(world, "p3")
    until(world, "member readmitted")
    world.run(SECOND // 10)
    world.lose = lambda _from, _to, _message: False
    until(world, "copy complete")
    assert len(world.events("member readmitted")) == 1


def test_P53_member_admitted_twice_concurrently_follows_the_record() -> None:
    """Another leader has admitted the member under a newer node id, so the Raft group no longer
    knows the running process."""
    world = created()
    old = record(world)
    anew = tuple(
        evolve(member, join=9) if member.peer == "p3" else member for member in old.members
    )
    world.wiped.add("p3")  # The data on p3 belongs to another node id.
    for peer in world.machines:
        record_update = RecordUpdate(
            evolve(old, members=anew, stamp=Stamp(1, 0, old.stamp.sequence + 1))
        )
        world.step(peer, ip.Received, sender="p1" if peer != "p1" else "p2", message=record_update)
    assert world.events("join superseded") == ["p3"]
    until(world, "copy complete")
    (group,) = world.groups.values()
    assert group.voters == {member.node_id(old.incarnation) for member in record(world).members}


def test_last_replica_of_three_admits_no_member() -> None:
    """The remaining member is not a quorum, and no member may bootstrap a second group."""
    world = created()
    (group,) = world.groups.values()
    before = set(group.voters)
    lose(world, "p2")
    lose(world, "p3")
    world.run(30 * SECOND)
    assert group.voters == before
    assert not world.events("copy begun")


def test_P31_stale_absence_of_a_rebuilt_coordinator_does_not_block_the_sleep() -> None:
    """A late report that p1 has no replica reaches p3 after p1 has been rebuilt. If p3 kept
    believing it, p3 would report its idleness to p2, while p1 waited for p3."""
    world = created()
    for replica in world.state("p3").replicas.values():
        replica.membership.absent.add("p1")
    until(world, "sleep sealed")


def test_P54_replica_that_keeps_crashing_rqlited_is_rebuilt() -> None:
    world = created()
    world.damaged.add("p3")
    die(world, "p3")
    for _ in range(12):
        world.query("p1")  # Keep the database awake for the rebuild.
        world.run(SECOND)
    assert world.events("replica unusable") == world.events("copy complete") == ["p3"]
    until(world, "sleep sealed")


def test_unusable_replica_is_retried_if_the_quorum_needs_it() -> None:
    """p2 is down, so p1 cannot admit a member. Meanwhile, the cause of the crashes on p3 has gone
    away."""
    world = created()
    world.crash("p2")
    world.damaged.add("p3")
    die(world, "p3")
    until(world, "replica unusable")
    world.damaged.clear()
    (group,) = world.groups.values()
    assert group.leader is None
    until(world, "woken", len(world.events("woken")) + 1)
    assert group.leader is not None
    assert not world.events("member readmitted")


def test_late_voter_removal_does_not_resume_an_abandoned_join() -> None:
    """The round took too long and was abandoned before rqlited responded."""
    world = created()
    (replica,) = world.state("p1").replicas.values()
    late = {"epoch": replica.epochs.promise.epoch, "ok": True, "applied": 9, "detail": ""}
    world.step(
        "p1", ip.VotersRemoved, incarnation=replica.incarnation, run=replica.process.run, **late
    )
    assert replica.membership.change is None
    assert not world.events("copy begun")


def test_node_that_lost_many_replicas_copies_two_at_a_time() -> None:
    """Each copy is read from a leader that serves clients meanwhile."""
    world = Several(3, hibernation_timeout=300 * SECOND)
    world.run(2 * SECOND)
    for name in ("one", "two", "three", "four"):
        world.query("p1", name)
        world.run(2 * SECOND)
    replica = world.state("p3").replicas
    assert len(replica) == 4
    world.crash("p3")
    world.wiped.add("p3")
    world.boot("p3")
    most = 0
    for _ in range(60_000):
        replicas = world.state("p3").replicas.values()
        copying = [
            replica
            for replica in replicas
            if replica.membership.lost and replica.process.state in COPYING
        ]
        most = max(most, len(copying))
        if len(world.events("copy complete")) == 4:
            break
        world.run(SECOND // 1000)
    assert len(world.events("copy complete")) == 4, world.story()
    assert most == limits.REBUILDS


@pytest.mark.parametrize("stage", ["awake", "closing", "voted", "following"])
def test_P30_join_request_is_ignored_while_a_sleep_is_being_prepared(stage: str) -> None:
    """The member will repeat its request. A probe of the voters now would replace the probe of the
    counters, which the vote needs."""
    world = created()
    (replica,) = world.state("p1").replicas.values()
    replica.sleep.stage, replica.sleep.epoch = stage, 7
    own = replica.record.member("p3")
    assert own is not None
    turn = Turn(world.state("p1"), world.now)
    change.on_request(turn, "p3", JoinRequest(replica.incarnation, "once", own))
    assert (replica.membership.change is not None) == (stage == "awake")


def test_P7_superseded_join_cancels_the_drain_timer_of_a_vote() -> None:
    world = created()
    world.lose = only(SealRequest)
    (replica,) = world.state("p3").replicas.values()
    while not replica.vote:
        world.run(limits.MILLISECOND)
    replica.process.runs_as += 1
    turn = Turn(world.state("p3"), world.now)
    join.follow(turn, replica)
    assert not turn.state.timers.is_set("drain", replica.incarnation)
