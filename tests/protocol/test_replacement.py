"""A member whose machine is gone is replaced, and nobody else is (R44, P50–P53)."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.membership import observe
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


def test_R44_P51_who_is_silent_for_too_long_is_replaced() -> None:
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
        one.node_id(record(world).incarnation) for one in record(world).members
    }
    world.run(60 * SECOND)
    assert len(world.events("member replaced")) == 1
    agreed(world)


def test_F329_a_node_offers_no_room_for_a_copy_that_would_fill_its_disk() -> None:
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


def test_F329_a_member_whose_new_disk_is_too_small_waits_for_room() -> None:
    world = created(3)
    world.step("p3", ip.DiskChanged, short=False, spare=COPY_BYTES - 1)
    lose(world, "p3")
    world.run(60 * SECOND)
    assert not world.events("copy begun")
    assert len(world.events("member readmitted")) == 1, "it asks no more"
    advice = message_with(world, "p3")
    assert "on this node's disk. A replica of myapp/users needs 100 MiB" in advice
    world.step("p3", ip.DiskChanged, short=False, spare=COPY_BYTES)
    until(world, "copy complete")


@pytest.fixture
def short_copy_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten minutes of heartbeats would take seconds to compute."""
    monkeypatch.setattr(limits, "COPY_WINDOW", 45 * SECOND)


@pytest.mark.usefixtures("short_copy_window")
@pytest.mark.parametrize("timeout", [0, 5 * SECOND], ids=["awake", "asleep"])
def test_F329_another_node_takes_the_place_of_a_member_without_room(timeout: int) -> None:
    world = created(hibernation_timeout=timeout)
    world.step("p3", ip.DiskChanged, short=False, spare=0)
    world.without_origin.add("p3")
    lose(world, "p3")
    world.run(3 * limits.COPY_WINDOW)
    assert record(world).peers == ("p1", "p2", "p4")


def test_R44_nobody_is_replaced_where_that_is_switched_off() -> None:
    world = created(replace_after=0)
    world.crash("p3")
    world.run(10 * REPLACE_AFTER)
    assert not world.events("replacement needed")


def test_P64_who_was_retired_is_replaced_at_once() -> None:
    world = created(replace_after=0)
    world.crash("p3")
    world.run(5 * SECOND)
    world.retire("p1", "p3")
    until(world, "copy complete")
    assert record(world).peers == ("p1", "p2", "p4")


def test_F73_P50_a_machine_that_the_others_hear_is_not_replaced() -> None:
    """Only the leader's node does not hear it: the fault may be the leader's own."""
    world = created()
    world.cut = {("p1", "p3"), ("p3", "p1")}
    world.run(REPLACE_AFTER + 10 * SECOND)
    assert world.now - world.state("p1").down_since["p3"] > REPLACE_AFTER
    assert not world.events("candidate nominated")
    assert record(world).peers == ("p1", "p2", "p3")


def test_F65_the_side_with_most_nodes_replaces_who_is_on_the_other() -> None:
    world = created(5)
    world.partition("p3", "p5")
    world.run(30 * SECOND)
    assert record(world).peers == ("p1", "p2", "p4")
    world.cut.clear()
    world.run(30 * SECOND)
    agreed(world)
    assert len(world.events("member replaced")) == 1
    assert world.events("replaced here") == ["p3"]


def test_P53_who_comes_back_after_it_was_replaced_sets_its_copy_aside() -> None:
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


def test_P5_P6_P22_a_change_that_nobody_else_stored_gives_no_epoch_a_second_writer() -> None:
    """p1 alone has stored that p4 replaces p3, and dies. p3 comes back, and the two that know
    nothing of the change go on. Later all agree on the members."""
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
    members = {one.node_id(record(world).incarnation) for one in record(world).members}
    assert voters(world) == members


def test_P52_a_voter_that_no_record_names_is_removed() -> None:
    """A member joined when another one had taken its place already."""
    world = created(hibernation_timeout=5 * SECOND)
    named = set(voters(world))
    voters(world).add("p4.late")
    world.run(15 * SECOND)
    assert voters(world) == named
    all_asleep(world)


def test_R44_a_database_is_created_while_one_of_three_machines_is_down() -> None:
    """It has two copies at first. The third node makes its own as soon as it is back."""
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


def test_R44_the_leader_of_a_database_that_never_sleeps_is_replaced_too() -> None:
    """Nobody samples such a database, so nobody would notice that another member leads it."""
    world = created()
    world.crash("p1")
    until(world, "copy complete")
    assert set(record(world).peers) == {"p2", "p3", "p4"}


def test_F68_no_repair_begins_that_is_not_possible() -> None:
    """Two of three nodes are left, so there is no other node."""
    world = created(3, hibernation_timeout=5 * SECOND)
    world.run(15 * SECOND)
    all_asleep(world)
    world.crash("p3")
    world.run(60 * SECOND)
    assert not world.events("repair begun")


def test_F5_a_node_that_became_a_member_since_it_offered_is_not_taken_twice() -> None:
    """Two members are gone, and p4 led. It had p7 put in place of p5 before it died itself. p1 learns
    that while it looks for a node in place of p4."""
    world = Several(7, 5, replace_after=REPLACE_AFTER, hibernation_timeout=0)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    known, writer = record(world), world.state("p4").store
    p5 = known.member("p5")
    assert p5 is not None
    change = known.at(Version(1, 2, 0, writer), "active").of(
        tuple(
            evolve(p5, peer="p7", host="hp7", raft=0, join=2) if one == p5 else one
            for one in known.members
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


def test_P6_a_candidate_promises_nothing_before_it_is_ordered_to_join() -> None:
    """The list that gives it a say may be known to its author alone."""
    world = created()
    world.crash("p3")
    world.lose = only(JoinOrder)
    until(world, "member replaced")
    world.run(12 * SECOND)
    assert world.state("p4").forgotten
    world.lose = nothing
    until(world, "copy complete")
    assert not world.state("p4").forgotten


def test_P53_F63_who_is_gone_stays_a_member_until_another_one_can_join() -> None:
    """p4 waits beside the members when p1 dies. Only p2 and p3 have the data, and p3 is back. So p4
    gets the place of p1."""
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


def test_P53_no_list_leaves_a_member_out_whose_voter_is_still_in_the_group() -> None:
    """The others may need its copy: the group has counted on it until now."""
    world = created()
    world.crash("p3")
    with patch.object(Group, "remove", lambda *_: (False, 0)):
        until(world, "member not admitted")
        world.run(10 * SECOND)
        assert record(world).peers == ("p1", "p2", "p3", "p4")
    until(world, "copy complete")
    assert record(world).peers == ("p1", "p2", "p4")


def test_R44_a_candidate_is_removed_when_the_machine_is_back() -> None:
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


def test_F187_two_members_that_want_the_same_epoch_do_not_wait_for_a_dead_third() -> None:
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


def test_F189_a_database_does_not_fall_asleep_while_its_new_copy_is_due() -> None:
    """Its repair takes longer than it would stay awake without clients. Where no other node could
    make a copy, it sleeps as always."""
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
def test_F338_the_time_without_a_vote_begins_anew_for_each_repair(leads: bool) -> None:
    """A follower does not count that time. A leader stops when it sees that all members vote."""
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


def test_F341_a_second_member_that_gets_another_address_while_it_copies_gets_its_vote() -> None:
    world = Several(3, 1, hibernation_timeout=0)
    world.run(2 * SECOND)
    world.query("p1")
    world.run(2 * SECOND)
    preference = {"incarnation": record(world).incarnation, "sleep_after": 0, "replicas": 2}
    world.command("p1", ip.SetPreference, inherited=True, **preference)
    until(world, "copy begun")
    (new,) = [one.peer for one in record(world).members if not one.raft]
    world.crash(new)
    world.machines[new].config = evolve(world.machines[new].config, host="elsewhere")
    world.run(SECOND)
    world.boot(new)
    world.run(10 * SECOND)
    assert (len(voters(world)), record(world).member(new).host) == (2, "elsewhere")


@pytest.mark.usefixtures("short_copy_window")
def test_F342_a_member_without_room_is_replaced_although_another_one_leads_by_now() -> None:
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
