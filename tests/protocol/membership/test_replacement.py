"""A member whose machine is dead is replaced, and no other member is (R44, P50–P53)."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.planner import observe
from protocol.replica import process
from protocol.turn import Turn
from protocol.wire.messages import (
    DropRequest,
    JoinOrder,
    PromiseRequest,
    ReplacementOffer,
    StoreMembers,
)
from protocol.wire.records import Version
from tests.protocol.replaced import REPLACE_AFTER, created, voters
from tests.protocol.setups import agreed, all_asleep, lose, message_with, nothing, record, until
from tests.protocol.several import COPY_BYTES, Group, Several, only


@pytest.mark.slow
def test_R44_P51_member_that_is_down_for_too_long_is_replaced() -> None:
    world = created()
    world.crash("p3")
    world.run(REPLACE_AFTER - SECOND)
    assert not world.events("replacement needed")
    world.lose = only(ReplacementOffer)
    until(world, "no replacement")
    world.lose = nothing
    until(world, "copy complete")
    assert record(world).peers == ("p1", "p2", "p4")
    assert voters(world) == {
        member.node_id(record(world).incarnation) for member in record(world).members
    }
    world.run(60 * SECOND)
    assert len(world.events("member replaced")) == 1
    agreed(world)


def test_node_offers_no_room_for_a_copy_that_would_fill_its_disk() -> None:
    world = created()
    world.step("p4", ip.DiskChanged, short=False, spare=COPY_BYTES - 1)
    world.crash("p3")
    world.run(2 * REPLACE_AFTER)
    assert not world.events("candidate nominated")
    advice = message_with(world, "p1")
    assert "A replica of myapp/users needs 100 MiB" in advice
    world.step("p4", ip.DiskChanged, short=False, spare=COPY_BYTES)
    world.run(limits.ROOMLESS)
    until(world, "copy complete")


def test_member_whose_new_disk_is_too_small_waits_for_room() -> None:
    world = created(3)
    world.step("p3", ip.DiskChanged, short=False, spare=COPY_BYTES - 1)
    lose(world, "p3")
    world.run(60 * SECOND)
    assert not world.events("copy begun")
    assert len(world.events("member readmitted")) == 1, "the member sends no more requests"
    advice = message_with(world, "p3")
    assert "on this node's disk. A replica of myapp/users needs 100 MiB" in advice
    world.step("p3", ip.DiskChanged, short=False, spare=COPY_BYTES)
    until(world, "copy complete")


@pytest.fixture
def short_copy_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten minutes of heartbeats would take seconds to compute."""
    monkeypatch.setattr(limits, "COPY_WINDOW", 45 * SECOND)


@pytest.mark.slow
@pytest.mark.usefixtures("short_copy_window")
@pytest.mark.parametrize("timeout", [0, 5 * SECOND], ids=["awake", "asleep"])
def test_another_node_takes_the_place_of_a_member_without_room(timeout: int) -> None:
    world = created(hibernation_timeout=timeout)
    world.step("p3", ip.DiskChanged, short=False, spare=0)
    world.without_origin.add("p3")
    lose(world, "p3")
    world.run(3 * limits.COPY_WINDOW)
    assert record(world).peers == ("p1", "p2", "p4")


def test_R44_no_member_is_replaced_when_replacement_is_disabled() -> None:
    world = created(replace_after=0)
    world.crash("p3")
    world.run(10 * REPLACE_AFTER)
    assert not world.events("replacement needed")


def test_P64_retired_member_is_replaced_at_once() -> None:
    world = created(replace_after=0)
    world.crash("p3")
    world.run(5 * SECOND)
    world.retire("p1", "p3")
    until(world, "copy complete")
    assert record(world).peers == ("p1", "p2", "p4")


def test_P50_member_that_only_the_leader_cannot_reach_is_not_replaced() -> None:
    """The fault may be on the leader's own node."""
    world = created()
    world.cut = {("p1", "p3"), ("p3", "p1")}
    world.run(REPLACE_AFTER + 10 * SECOND)
    assert world.now - world.state("p1").down_since["p3"] > REPLACE_AFTER
    assert not world.events("candidate nominated")
    assert record(world).peers == ("p1", "p2", "p3")


def test_majority_side_of_a_partition_replaces_the_member_on_the_other_side() -> None:
    world = created(5)
    world.partition("p3", "p5")
    world.run(30 * SECOND)
    assert record(world).peers == ("p1", "p2", "p4")
    world.cut.clear()
    world.run(30 * SECOND)
    agreed(world)
    assert len(world.events("member replaced")) == 1
    assert world.events("replaced here") == ["p3"]


def test_P53_replaced_member_sets_its_replica_aside_when_it_returns() -> None:
    world = created()
    world.crash("p3")
    until(world, "copy complete")
    world.boot("p3")
    request = world.query("p3")
    world.run(10 * SECOND)
    incarnation = record(world).incarnation
    assert ("p3", incarnation) in world.trash
    assert not world.state("p3").replicas
    assert request in world.answers
    agreed(world)


@pytest.mark.slow
def test_P5_P6_P22_members_converge_after_a_change_that_only_its_dead_author_stored() -> None:
    """Only p1 has stored that p4 replaces p3, and then it dies. p3 returns, and the two members
    that know nothing of the change continue. No epoch may get a second writer, and in the end all
    nodes agree on the members."""
    world = created()
    world.crash("p3")
    world.lose = only(StoreMembers)
    until(world, "replacement needed")
    world.run(3 * SECOND)
    world.crash("p1")
    world.lose = nothing
    world.boot("p3")
    world.run(10 * SECOND)
    world.boot("p1")
    world.run(60 * SECOND)
    agreed(world)
    members = {member.node_id(record(world).incarnation) for member in record(world).members}
    assert voters(world) == members


def test_P52_stray_raft_voter_is_removed() -> None:
    """The voter stands for a member that joined after another one had already taken its place."""
    world = created(hibernation_timeout=5 * SECOND)
    named = set(voters(world))
    voters(world).add("p4.late")
    world.run(15 * SECOND)
    assert voters(world) == named
    all_asleep(world)


def test_R44_database_is_created_while_one_of_three_machines_is_down() -> None:
    """The database has two replicas at first. The third node gets its replica when it returns."""
    world = Several(3, 3, hibernation_timeout=5 * SECOND)
    world.run(2 * SECOND)
    world.crash("p3")
    world.run(5 * SECOND)
    request = world.query("p1")
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert record(world).peers == ("p1", "p2", "p3")
    assert len(voters(world)) == 2
    world.run(20 * SECOND)
    assert world.phases() == {"hibernating"}
    starts = len(world.events("instance started"))
    world.run(60 * SECOND)
    assert len(world.events("instance started")) == starts, "nobody is there who could join"
    world.boot("p3")
    until(world, "reconfigured")
    world.query("p1")
    world.run(30 * SECOND)
    all_asleep(world)
    assert record(world).seal is not None
    assert len(voters(world)) == 3


def test_R44_leader_of_an_always_awake_database_is_replaced_too() -> None:
    """Such a database is not polled for idleness, so those polls cannot reveal that another member
    has become the leader."""
    world = created()
    world.crash("p1")
    until(world, "copy complete")
    assert set(record(world).peers) == {"p2", "p3", "p4"}


def test_repair_does_not_start_without_a_spare_node() -> None:
    """Both remaining nodes are already members."""
    world = created(3, hibernation_timeout=5 * SECOND)
    world.run(15 * SECOND)
    all_asleep(world)
    world.crash("p3")
    world.run(60 * SECOND)
    assert not world.events("repair begun")


@pytest.mark.slow
def test_node_that_became_a_member_after_its_offer_is_not_added_twice() -> None:
    """Two members are down, and p4 was the leader. Before it died, it replaced p5 with p7. p1
    learns that while it searches for a replacement for p4."""
    world = Several(7, 5, replace_after=REPLACE_AFTER, hibernation_timeout=0)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    known, writer = record(world), world.state("p4").store
    p5 = known.member("p5")
    assert p5 is not None
    change = known.at(Version(1, 2, 0, writer), "active").of(
        tuple(
            evolve(p5, peer="p7", host="hp7", raft=0, join=2) if member == p5 else member
            for member in known.members
        )
    )
    world.crash("p4")
    world.crash("p5")
    # One answer is missing, so p1 waits for it, and learns of the change meanwhile.
    world.lose = lambda sender, _to, sent: sender == "p6" and isinstance(sent, ReplacementOffer)
    until(world, "replacement needed")
    world.run(SECOND)
    for peer in ("p1", "p2", "p3"):
        world.deliver("p4", peer, PromiseRequest(known.incarnation, 2, "replace", known.stamp))
        world.deliver("p4", peer, StoreMembers(change))
    world.run(2 * SECOND)
    world.lose = nothing
    world.run(30 * SECOND)
    assert sorted(record(world).peers) == ["p1", "p2", "p3", "p6", "p7"]


def test_P6_candidate_promises_nothing_before_it_is_ordered_to_join() -> None:
    """The member list that makes the candidate count may be known only to its author."""
    world = created()
    world.crash("p3")
    world.lose = only(JoinOrder)
    until(world, "member replaced")
    world.run(12 * SECOND)
    assert world.state("p4").forgotten
    world.lose = nothing
    until(world, "copy complete")
    assert not world.state("p4").forgotten


def test_P53_dead_member_stays_listed_until_its_replacement_can_join() -> None:
    """p4 is a candidate when p1 dies. Only p2 and p3 have the data, and p3 has returned, so p4 gets
    the place of p1."""
    world = created()
    world.crash("p3")
    until(world, "candidate nominated")
    world.crash("p1")
    world.boot("p3")
    world.run(20 * SECOND)
    incarnation = record(world).incarnation
    assert ("p3", incarnation) not in world.trash
    assert world.groups[incarnation].leader is not None
    request = world.query("p3")
    world.run(SECOND)
    assert world.problem(request) is None
    until(world, "copy complete")
    world.boot("p1")
    world.run(20 * SECOND)
    assert world.events("replaced here")[-1] == "p1"
    assert set(record(world).peers) == {"p2", "p3", "p4"}
    agreed(world)


@pytest.mark.slow
def test_P53_member_stays_listed_while_its_raft_voter_cannot_be_removed() -> None:
    """The others may still need its replica, because the Raft group has counted on it until now."""
    world = created()
    world.crash("p3")
    with patch.object(Group, "remove", lambda *_: (False, 0)):
        until(world, "member not admitted")
        world.run(10 * SECOND)
        assert record(world).peers == ("p1", "p2", "p3", "p4")
    until(world, "copy complete")
    assert record(world).peers == ("p1", "p2", "p4")


def test_R44_candidate_is_removed_when_the_machine_is_back() -> None:
    world = created()
    world.crash("p3")
    until(world, "candidate nominated")
    world.crash("p4")
    world.boot("p3")
    world.run(REPLACE_AFTER + 20 * SECOND)
    assert record(world).peers == ("p1", "p2", "p3")
    world.boot("p4")
    world.run(5 * SECOND)
    assert not world.state("p4").replicas
    agreed(world)


def test_rivals_for_one_epoch_do_not_wait_for_a_dead_third_member() -> None:
    world = created(3)
    incarnation = record(world).incarnation
    world.crash("p3")
    world.run(5 * SECOND)
    for peer, other in (("p1", "p2"), ("p2", "p1")):
        world.step(
            peer, ip.Received, sender=other, message=DropRequest(incarnation, world.now + SECOND)
        )
    world.run(SECOND // 10)
    assert sorted(world.events("epoch lost")) == ["p1", "p2"], world.story()
    world.step("p1", ip.Received, sender="p2", message=DropRequest(incarnation, world.now + SECOND))
    world.run(SECOND // 10)
    assert world.states() == {"p1": "dropping", "p2": "dropping"}


def test_database_stays_awake_while_a_replacement_replica_is_due() -> None:
    """The repair takes longer than the database would stay awake without clients. If no other node
    could hold a replica, the database sleeps as usual."""
    for nodes, slept in ((3, True), (4, False)):
        world = created(nodes, replace_after=0, hibernation_timeout=8 * SECOND)
        world.lose = only(ReplacementOffer)
        world.crash("p3")
        world.retire("p1", "p3")
        world.run(15 * SECOND)
        assert bool(world.events("sleep committed")) == slept, world.story()
        world.run(40 * SECOND)
        assert world.events("sleep committed")


@pytest.mark.parametrize("leads", [False, True])
def test_time_without_a_vote_begins_anew_for_each_repair(leads: bool) -> None:
    """A follower does not measure the time without a vote. A leader stops measuring it when it sees
    that all members vote."""
    world = created()
    (replica,) = world.state("p1").replicas.values()
    voters, replica.process.leader = replica.process.voters, leads
    replica.process.voters = voters[:2]
    observe.lost(Turn(world.state("p1"), world.now), replica)
    if leads:
        process.probe(Turn(world.state("p1"), world.now), replica, "vote")
        who = {
            "incarnation": replica.incarnation,
            "run": replica.process.run,
            "token": replica.process.probe[0],
        }
        world.step("p1", ip.Probed, **who, ok=True, leader=True, voters=voters)
    replica.process.voters, replica.process.leader = voters[:2], True
    later = Turn(world.state("p1"), world.now + 2 * limits.JOIN_LEASE)
    assert observe.lost(later, replica) == ()


def test_second_member_becomes_a_voter_despite_an_address_change_while_copying() -> None:
    world = Several(3, 1, hibernation_timeout=0)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    preference = {"incarnation": record(world).incarnation, "sleep_after": 0, "replicas": 2}
    world.command("p1", ip.SetPreference, inherited=True, **preference)
    until(world, "copy begun")
    (new,) = [member.peer for member in record(world).members if not member.raft]
    world.crash(new)
    world.machines[new].config = evolve(world.machines[new].config, host="elsewhere")
    world.run(SECOND)
    world.boot(new)
    world.run(10 * SECOND)
    assert (len(voters(world)), record(world).member(new).host) == (2, "elsewhere")


@pytest.mark.slow
@pytest.mark.usefixtures("short_copy_window")
def test_member_without_disk_space_is_replaced_despite_a_leader_change() -> None:
    world = Several(4, 3, hibernation_timeout=0)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    world.step("p3", ip.DiskChanged, short=False, spare=COPY_BYTES - 1)
    lose(world, "p3")
    world.run(30 * SECOND)
    (group,) = world.groups.values()
    group.yields.add(group.leader)
    world.run(limits.COPY_WINDOW + 30 * SECOND)
    assert (record(world).peers, len(voters(world))) == (("p1", "p2", "p4"), 3)
    before = world.state("p1").probes
    world.run(100 * SECOND)
    assert world.state("p1").probes - before < 10, "nobody is absent any more"
