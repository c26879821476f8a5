"""How the leader admits a member that has no data (P6, P51–P53). ``test_copy_rules.py`` has that
member's side.

The database has the members p1, p2 and p3. The node under test is the leader p1, and p3 has lost
its data. An admission takes these steps, within ``REBUILD_WINDOW``:

    JoinRequest → Probe (does p1 lead?) → PromiseRequest → RemoveVoters → StoreMembers → JoinOrder

``membership.change`` is the admission under way. The epoch of the admission, ``JOIN_EPOCH``,
becomes p3's *join stamp*, which is part of its new Raft node id.

After the order, p1 waits up to ``JOIN_LEASE``, the order's *lease*, for p3 to join. A request's
*token* identifies one start of its sender. A node *fences* an epoch by promising it to nobody.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from protocol.wire.records import Preference, Stamp
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, NODES, member, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    idle_member,
    serving_member,
    waking_member,
)

JOIN_EPOCH = EPOCH + 1
UNKNOWN_DATABASE = "s9-1-00"
REQUEST_OF_P3 = ms.JoinRequest(DATABASE, token="first", offer=member("p3"))
REQUEST_OF_P2 = ms.JoinRequest(DATABASE, token="other", offer=member("p2"))
READY = ms.ReplicaStatus(DATABASE, promised=JOIN_EPOCH, state="active", ready=True)
PROMISE = ms.PromiseResponse(DATABASE, JOIN_EPOCH, granted=True, status=READY)
LIST_STORED = ms.MembersStored(DATABASE, JOIN_EPOCH, stored=True)


def node_ids(*names: str) -> tuple[str, ...]:
    """Return the Raft node ids that these members have before the admission."""
    return tuple(member(name).node_id(DATABASE) for name in names)


def leader_that_probes_for_a_join() -> ScriptedNode:
    """Return p1, which has received p3's join request, and checks whether it leads."""
    node = serving_member("p1")
    node.receive(REQUEST_OF_P3, sender="p3")
    return node


def leader_that_has_requested_an_epoch() -> ScriptedNode:
    """Return p1, which has promised ``JOIN_EPOCH`` to itself, and needs p2's promise too."""
    node = leader_that_probes_for_a_join()
    node.probe_returns()
    return node


def leader_that_removes_the_former_voter() -> ScriptedNode:
    """Return p1, which waits for rqlited to remove p3's former node id."""
    node = leader_that_has_requested_an_epoch()
    node.receive(PROMISE, sender="p2")
    return node


def leader_that_has_sent_the_new_list() -> ScriptedNode:
    """Return p1, which has stored the new list of members, and waits for p2 to store it too."""
    node = leader_that_removes_the_former_voter()
    node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True, applied=50)
    return node


def leader_that_has_sent_the_join_order() -> ScriptedNode:
    """Return p1, which waits for p3 to complete its copy."""
    node = leader_that_has_sent_the_new_list()
    node.receive(LIST_STORED, sender="p2")
    return node


def leader_whose_member_p3_is_overdue() -> ScriptedNode:
    """Return p1. p3 has had no data and no vote for longer than a copy may take, so p1 wants to
    replace it, and has begun a probe for that."""
    node = serving_member("p1")
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "absent"), sender="p3")
    node.advance(node.config.hibernation_timeout // 4)
    node.probe_returns(voters=node_ids("p1", "p2"))
    node.advance(limits.COPY_WINDOW + node.config.health_interval)
    return node


def leader_that_has_requested_an_epoch_to_replace_p3() -> ScriptedNode:
    """Return p1. p3 is dead, and the candidate p4 has requested to join in its place."""
    stored = record(phase="active", candidates=("p4",))
    node = serving_member("p1", stored, replace_after=limits.SECOND)
    node.peer_goes_down("p3")
    node.receive_heartbeat("p2", reachable=("p1", "p2", "p4", "p5"))
    node.advance(2 * node.config.health_interval)
    node.receive(ms.JoinRequest(DATABASE, token="first", offer=member("p4")), sender="p4")
    node.probe_returns()
    return node


def restart_rqlited_because_raft_ports_are_blocked(node: ScriptedNode) -> None:
    """Let p1 find that it reaches no Raft port. It then stops its rqlited, which has not exited
    yet."""
    node.advance(1)
    for peer in node.peers:
        node.step(ip.PortsChecked, peer, process="first", closed=("raft",))
    node.advance(0)
    assert node.replica.process.state == "stopping"


# --- the join request -----------------------------------------------------------------------------


def test_P52_join_request_causes_one_probe_however_often_it_is_repeated() -> None:
    """Any member may get the request, so it first checks whether it leads. The sender repeats its
    request until it has an order."""
    node = serving_member("p1")

    assert node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)
    assert node.receive(REQUEST_OF_P3, sender="p3").is_empty


@pytest.mark.parametrize(
    ("sender", "join_request"),
    [
        ("p3", evolve(REQUEST_OF_P3, incarnation=UNKNOWN_DATABASE)),
        ("p4", evolve(REQUEST_OF_P3, offer=member("p4"))),
        ("p2", REQUEST_OF_P3),
    ],
    ids=["unknown database", "not a member", "for another member"],
)
def test_P52_join_request_is_ignored_unless_a_member_sends_it_for_itself(
    sender: str, join_request: ms.JoinRequest
) -> None:
    """An admission removes a voter, so only the member concerned may cause one."""
    node = serving_member("p1")

    assert node.receive(join_request, sender=sender).is_empty


def test_P61_syncing_leader_ignores_a_join_request() -> None:
    """A syncing node may have an outdated record, so it changes no members."""
    node = serving_member("p1")
    node.receive(ms.RollbackNotice(store="", life=2, process="", promised=0), sender="p4")
    assert node.state.syncing

    assert not node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


def test_P52_leader_that_drains_for_a_sleep_ignores_a_join_request() -> None:
    """Its rqlited is about to stop. Here p2 leads, and p1 has proposed the sleep."""
    node = draining_member("p2", leader="p2")

    assert not node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


def test_P52_leader_ignores_a_join_request_until_its_own_sleep_round_has_ended() -> None:
    """A node changes no members while it coordinates a sleep. Here newer records have made p1
    reopen its gate, but its own attempt at a sleep stays open until the deadline for the votes."""
    node = idle_member("p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")
    node.receive(ms.PromiseResponse(DATABASE, SLEEP_EPOCH, True, READY), sender="p2")
    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=7)), sender="p2")
    node.receive(ms.RecordUpdate(record(phase="active", epoch=8)), sender="p2")
    assert node.replica.gate.open

    during_the_round = node.receive(REQUEST_OF_P3, sender="p3")
    node.advance(limits.VOTE_WINDOW)
    after_the_round = node.receive(REQUEST_OF_P3, sender="p3")

    assert not during_the_round.actions(fx.Probe)
    assert after_the_round.actions(fx.Probe)


def test_P52_leader_whose_rqlited_is_stopping_ignores_a_join_request() -> None:
    """An admission needs a running rqlited, which removes the former voter."""
    node = serving_member("p1")
    restart_rqlited_because_raft_ports_are_blocked(node)

    assert not node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


def test_P52_leader_ignores_a_join_request_until_the_wake_is_recorded() -> None:
    """Members join only a database that is awake according to its record. Here p2 leads, and p1
    records the wake."""
    node = waking_member("p2")
    node.rqlited_becomes_ready(leader=True)

    before = node.receive(REQUEST_OF_P3, sender="p3")
    node.receive(ms.PromiseRequest(DATABASE, EPOCH + 2, "wake", node.record.stamp), sender="p1")
    node.receive(ms.RecordUpdate(record(phase="active", epoch=EPOCH + 2)), sender="p1")
    after = node.receive(REQUEST_OF_P3, sender="p3")

    assert not before.actions(fx.Probe)
    assert after.actions(fx.Probe)


def test_P52_leader_that_requests_an_epoch_for_a_sleep_ignores_a_join_request() -> None:
    """An admission needs an epoch of its own, and a node requests only one at a time."""
    node = idle_member("p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    assert node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3").sent(ms.PromiseRequest)

    assert not node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


def test_P52_leader_that_collects_offers_for_a_new_replica_ignores_a_join_request() -> None:
    """The leader makes one change of members at a time, and the sender repeats its request."""
    node = serving_member("p1")
    node.step(ip.SetPreference, request=-1, incarnation=DATABASE, sleep_after=-1, replicas=5)
    assert node.probe_returns().sent(ms.ReplacementNeeded)

    assert not node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


def test_P52_leader_that_admits_one_member_ignores_the_request_of_another() -> None:
    """Members join one at a time, because each is without a vote for a while."""
    node = leader_that_removes_the_former_voter()

    assert node.receive(REQUEST_OF_P2, sender="p2").is_empty


def test_R44_overdue_member_is_not_admitted_while_another_node_may_replace_it() -> None:
    """It has failed to get a copy for so long that it counts as lost."""
    node = leader_whose_member_p3_is_overdue()

    assert not node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


def test_R44_overdue_member_is_admitted_if_no_other_node_has_room() -> None:
    """The database would otherwise stay short of a replica."""
    node = leader_whose_member_p3_is_overdue()
    assert node.probe_returns().sent(ms.ReplacementNeeded)
    node.receive(ms.ReplacementOffer(DATABASE, "hp4", room=0), sender="p4")
    node.receive(ms.ReplacementOffer(DATABASE, "hp5", room=0), sender="p5")

    assert node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)


# --- the probe ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("ok", "leader", "continues"),
    [(True, True, True), (True, False, False), (False, True, False)],
    ids=["leader", "follower", "probe failed"],
)
def test_P51_only_the_leader_requests_an_epoch_for_a_join(
    ok: bool, leader: bool, continues: bool
) -> None:
    """Only the leader can change Raft's configuration. Any other member ends the admission."""
    node = leader_that_probes_for_a_join()

    effects = node.probe_returns(ok=ok, leader=leader)

    assert bool(effects.sent(ms.PromiseRequest)) == continues
    assert (node.replica.membership.change is not None) == continues


def test_P51_result_of_another_probe_does_not_advance_an_admission() -> None:
    """Only the probe that was made for this request shows that the node leads now."""
    node = serving_member("p1")
    probe = node.receive(REQUEST_OF_P3, sender="p3").action(fx.Probe)

    assert node.probe_returns(token=probe.token + 1).is_empty


def test_P51_probe_that_returns_after_the_deadline_requests_no_epoch() -> None:
    """The admission has ended, and only the member's next request begins another."""
    node = leader_that_probes_for_a_join()
    node.advance(limits.REBUILD_WINDOW)

    assert not node.probe_returns().sent(ms.PromiseRequest)


def test_P51_admission_ends_if_a_sleep_is_proposed_during_the_probe() -> None:
    """The leader has closed its gate, and its rqlited is about to stop."""
    node = idle_member("p1")
    assert node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)
    node.receive(ms.PromiseRequest(DATABASE, SLEEP_EPOCH, "sleep", node.record.stamp), sender="p2")
    node.receive(ms.SleepProposal(DATABASE, SLEEP_EPOCH), sender="p2")

    assert not node.probe_returns().sent(ms.PromiseRequest)
    assert node.replica.membership.change is None


def test_P51_admission_ends_if_the_others_hibernate_during_the_probe() -> None:
    """The leader follows them, so its rqlited is about to stop."""
    node = leader_that_probes_for_a_join()
    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=SLEEP_EPOCH)), sender="p2")

    assert not node.probe_returns().sent(ms.PromiseRequest)
    assert node.replica.membership.change is None


def test_P51_admission_ends_if_an_epoch_for_a_sleep_is_requested_during_the_probe() -> None:
    """An admission needs an epoch of its own, and a node requests only one at a time."""
    node = idle_member("p1")
    assert node.receive(REQUEST_OF_P3, sender="p3").actions(fx.Probe)
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")

    node.probe_returns()

    assert node.replica.membership.change is None


# --- the epoch ------------------------------------------------------------------------------------


def test_P51_join_removes_the_former_voter_together_with_stray_voters() -> None:
    """A stray voter, which the record does not list, never responds but raises the number of votes
    that a majority needs. So it leaves with p3's former node id, before the new one is added."""
    node = leader_that_probes_for_a_join()
    node.probe_returns(voters=(*node_ids("p1", "p2", "p3"), "p9.late"))

    effects = node.receive(PROMISE, sender="p2")

    assert effects.action(fx.RemoveVoters).node_ids == (*node_ids("p3"), "p9.late")


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(evolve(PROMISE, epoch=JOIN_EPOCH - 1), id="earlier epoch"),
        pytest.param(evolve(PROMISE, epoch=JOIN_EPOCH + 1), id="later epoch"),
        pytest.param(evolve(PROMISE, granted=False), id="rejected"),
        pytest.param(evolve(PROMISE, status=evolve(READY, ready=False)), id="rqlited not ready"),
    ],
)
def test_P51_voter_is_removed_only_after_a_ready_majority_has_promised_the_epoch(
    response: ms.PromiseResponse,
) -> None:
    """The promises exclude other coordinators. The change also needs a Raft quorum without the
    member that is being repaired."""
    node = leader_that_has_requested_an_epoch()

    assert not node.receive(response, sender="p2").actions(fx.RemoveVoters)


def test_P51_leader_that_has_promised_a_newer_epoch_removes_no_voter() -> None:
    """It can no longer write the new list of members in its own epoch."""
    node = leader_that_has_requested_an_epoch()
    node.receive(
        ms.PromiseRequest(DATABASE, JOIN_EPOCH + 1, "wake", node.record.stamp), sender="p2"
    )

    assert not node.receive(PROMISE, sender="p2").actions(fx.RemoveVoters)


def test_P51_promise_that_arrives_after_the_admissions_deadline_removes_no_voter() -> None:
    """The epoch is still won in time, but the admission for which it was requested has ended."""
    node = leader_that_probes_for_a_join()
    node.advance(limits.REBUILD_WINDOW - 1)
    assert node.probe_returns().sent(ms.PromiseRequest)
    node.advance(1)

    assert not node.receive(PROMISE, sender="p2").actions(fx.RemoveVoters)


def test_P51_admission_ends_if_the_joiner_is_no_longer_listed_when_the_epoch_is_won() -> None:
    """The leader plans again under the epoch, because it may have learned of a newer list."""
    node = leader_that_has_requested_an_epoch()
    without_p3 = record(phase="active", members=("p1", "p2"), stamp=Stamp(1, EPOCH, 0))
    node.receive(ms.RecordUpdate(without_p3), sender="p2")

    assert not node.receive(PROMISE, sender="p2").actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


def test_P51_admission_ends_if_the_other_member_is_down_when_its_promise_arrives() -> None:
    """No majority could store the new list, so p3 would lose its vote for nothing."""
    node = leader_that_has_requested_an_epoch()
    node.peer_goes_down("p2")

    assert not node.receive(PROMISE, sender="p2").actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


def test_P51_admission_ends_if_rqlited_is_stopping_when_the_epoch_is_won() -> None:
    """Only a running leader can remove a voter."""
    node = leader_that_has_requested_an_epoch()
    restart_rqlited_because_raft_ports_are_blocked(node)

    assert not node.receive(PROMISE, sender="p2").actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


def test_P51_admission_ends_when_the_leaders_rqlited_crashes() -> None:
    """Any failure ends the change, and the next leader plans it again from what is there."""
    node = leader_that_has_requested_an_epoch()

    node.rqlited_exits("crashed")

    assert node.replica.membership.change is None
    assert not node.receive(PROMISE, sender="p2").actions(fx.RemoveVoters)


def test_R44_candidate_takes_the_place_of_a_member_that_is_still_dead() -> None:
    """The dead voter leaves first, or a majority of four would need the candidate during its copy.
    The candidate gets a new node id, so its former one is removed too."""
    node = leader_that_has_requested_an_epoch_to_replace_p3()

    effects = node.receive(PROMISE, sender="p2")

    assert effects.action(fx.RemoveVoters).node_ids == node_ids("p3", "p4")


def test_R44_candidate_is_removed_if_the_dead_member_returns() -> None:
    """That member still has its vote and its data, so no place is free and no copy is needed."""
    node = leader_that_has_requested_an_epoch_to_replace_p3()
    node.receive_heartbeat("p3")

    effects = node.receive(PROMISE, sender="p2")

    assert effects.sent_one(ms.RecordUpdate).record.peers == ("p1", "p2", "p3")
    assert not effects.actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


# --- the removal of the voter ---------------------------------------------------------------------


def test_P53_new_member_list_is_sent_once_after_the_voter_has_left() -> None:
    """Raft then has every acknowledged write without that voter, so a list may omit its node id."""
    node = leader_that_removes_the_former_voter()

    first = node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True)
    repeated = node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True)

    assert first.sent_one(ms.StoreMembers).record.member("p3") == member("p3", join=JOIN_EPOCH)
    assert not first.sent(ms.JoinOrder)
    assert repeated.is_empty


@pytest.mark.parametrize("epoch", [JOIN_EPOCH - 1, JOIN_EPOCH + 1], ids=["earlier", "later"])
def test_P53_removal_of_another_epoch_does_not_advance_an_admission(epoch: int) -> None:
    """It says nothing about the voter that this admission has to remove."""
    node = leader_that_removes_the_former_voter()

    assert node.rqlited_reports(ip.VotersRemoved, epoch=epoch, ok=True).is_empty


def test_P53_removal_that_ends_after_the_deadline_sends_no_list() -> None:
    """The admission has ended, and only the member's next request begins another."""
    node = leader_that_removes_the_former_voter()
    node.advance(limits.REBUILD_WINDOW)

    assert node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True).is_empty


def test_P53_admission_ends_if_the_removal_fails() -> None:
    """The former node id may still be a voter, so no list may omit it."""
    node = leader_that_removes_the_former_voter()

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=False)

    assert effects.logged == ["member not admitted"]
    assert not effects.messages
    assert node.replica.membership.change is None


def test_P53_admission_ends_if_a_newer_epoch_is_promised_during_the_removal() -> None:
    """The leader can no longer write the new list of members in its own epoch."""
    node = leader_that_removes_the_former_voter()
    node.receive(
        ms.PromiseRequest(DATABASE, JOIN_EPOCH + 1, "wake", node.record.stamp), sender="p2"
    )

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True)

    assert effects.logged == ["member not admitted"]
    assert not effects.messages
    assert node.replica.membership.change is None


@pytest.mark.parametrize("removed", [True, False], ids=["removed", "removal failed"])
def test_P51_second_member_is_ordered_to_copy_without_becoming_a_voter(removed: bool) -> None:
    """Once it votes, nothing can be written without it, so it stays a candidate during its copy.
    The order needs no new list, but any former node id must have left the group."""
    two = Preference(change=1, replicas=2)
    stored = record(phase="active", members=("p1",), candidates=("p2",), preference=two)
    node = serving_member("p1", stored)
    node.receive(REQUEST_OF_P2, sender="p2")
    node.probe_returns()

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=removed)

    assert effects.recipients(ms.JoinOrder) == (["p2"] if removed else [])
    assert not node.record.counts("p2")


# --- the new list and the order -------------------------------------------------------------------


def test_P6_join_order_is_sent_once_when_a_majority_has_stored_the_list() -> None:
    """The list is valid from then on. The order names the index that the leader had applied after
    the removal, which the copy has to reach."""
    node = leader_that_removes_the_former_voter()
    node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True, applied=77)

    first = node.receive(LIST_STORED, sender="p2")
    repeated = node.receive(LIST_STORED, sender="p2")

    assert first.recipients(ms.JoinOrder) == ["p3"]
    assert first.sent_one(ms.JoinOrder) == ms.JoinOrder(node.record, REQUEST_OF_P3.token, index=77)
    assert first.sent_one(ms.RecordUpdate).record == node.record
    assert "member readmitted" in first.logged
    assert repeated.is_empty


@pytest.mark.parametrize(
    ("sender", "response"),
    [
        pytest.param("p2", evolve(LIST_STORED, epoch=JOIN_EPOCH - 1), id="earlier epoch"),
        pytest.param("p2", evolve(LIST_STORED, epoch=JOIN_EPOCH + 1), id="later epoch"),
        pytest.param("p2", evolve(LIST_STORED, incarnation=UNKNOWN_DATABASE), id="other database"),
        pytest.param("p2", evolve(LIST_STORED, stored=False), id="rejected"),
        pytest.param("p3", LIST_STORED, id="from the joiner"),
        pytest.param("p4", LIST_STORED, id="from a non-member"),
    ],
)
def test_P6_only_another_member_that_has_stored_this_list_counts_for_the_order(
    sender: str, response: ms.MembersStored
) -> None:
    """A later coordinator must find the list in every majority. The joiner does not count, because
    it may have forgotten its promises."""
    node = leader_that_has_sent_the_new_list()

    assert not node.receive(response, sender=sender).sent(ms.JoinOrder)


def test_P6_join_order_of_five_members_needs_three_that_have_stored_the_list() -> None:
    """The leader and one other member are no majority of five."""
    five = record(phase="active", members=NODES, preference=Preference(change=1, replicas=5))
    node = serving_member("p1", five)
    node.receive(REQUEST_OF_P3, sender="p3")
    node.probe_returns()
    node.receive(PROMISE, sender="p2")
    node.receive(PROMISE, sender="p4")
    node.rqlited_reports(ip.VotersRemoved, epoch=JOIN_EPOCH, ok=True)

    assert not node.receive(LIST_STORED, sender="p2").sent(ms.JoinOrder)
    assert node.receive(LIST_STORED, sender="p4").sent(ms.JoinOrder)


def test_P6_response_before_the_list_was_sent_does_not_count() -> None:
    """No order may be sent while the former node id may still be a voter."""
    node = leader_that_removes_the_former_voter()

    assert node.receive(LIST_STORED, sender="p2").is_empty


def test_P6_response_after_the_deadline_causes_no_order() -> None:
    """The admission has ended, and only the member's next request begins another."""
    node = leader_that_has_sent_the_new_list()
    node.advance(limits.REBUILD_WINDOW)

    assert node.receive(LIST_STORED, sender="p2").is_empty


# --- the lease of the order -----------------------------------------------------------------------


def test_P52_leader_repeats_its_order_until_the_lease_ends() -> None:
    """The order may have been lost. The leader begins no other change during the lease, because the
    member may still join."""
    node = leader_that_has_sent_the_join_order()

    during_the_lease = node.advance(limits.JOIN_LEASE - 1)
    just_in_time = node.receive(REQUEST_OF_P3, sender="p3")
    node.advance(1)
    too_late = node.receive(REQUEST_OF_P3, sender="p3")

    assert not during_the_lease.actions(fx.Probe)
    assert just_in_time.recipients(ms.JoinOrder) == ["p3"]
    assert len(just_in_time.messages) == 1
    assert not too_late.sent(ms.JoinOrder)


@pytest.mark.parametrize("token", ["a lower token", "the higher token"])
def test_P52_new_request_of_the_joiner_begins_another_admission(token: str) -> None:
    """A new token means that the member has started again, and would ignore the old order."""
    node = leader_that_has_sent_the_join_order()

    effects = node.receive(evolve(REQUEST_OF_P3, token=token, stamp=JOIN_EPOCH), sender="p3")

    assert effects.actions(fx.Probe)
    assert not effects.messages


def test_P52_request_from_before_the_admission_gets_only_a_status() -> None:
    """Its join stamp shows that the member was admitted after sending it. Another join might
    discard a complete copy."""
    node = leader_that_has_sent_the_join_order()

    effects = node.receive(evolve(REQUEST_OF_P3, token="old", stamp=JOIN_EPOCH - 1), sender="p3")

    assert effects.recipients(ms.ReplicaStatus) == ["p3"]
    assert not effects.sent(ms.JoinOrder)
    assert not effects.actions(fx.Probe)


def test_P52_request_of_another_member_is_ignored_during_the_lease() -> None:
    """Members join one at a time, and p3 may still be joining."""
    node = leader_that_has_sent_the_join_order()

    assert node.receive(REQUEST_OF_P2, sender="p2").is_empty


@pytest.mark.parametrize(
    ("sender", "promised", "ends"),
    [("p3", JOIN_EPOCH, True), ("p3", JOIN_EPOCH - 1, False), ("p2", JOIN_EPOCH, False)],
    ids=["joiner", "joiner before its order", "another member"],
)
def test_P52_lease_ends_as_soon_as_the_joiner_reports_its_copy(
    sender: str, promised: int, ends: bool
) -> None:
    """The next change then need not wait. The joiner fences the order's epoch, so a status with a
    lower promise is older than the order."""
    node = leader_that_has_sent_the_join_order()

    node.receive(ms.ReplicaStatus(DATABASE, promised, "active", ready=True), sender=sender)

    assert (node.replica.membership.change is None) == ends


def test_P52_status_of_the_joiner_before_the_order_does_not_end_the_admission() -> None:
    """It cannot be about the new copy, and the member needs the order to get its vote back."""
    node = leader_that_has_sent_the_new_list()

    node.receive(READY, sender="p3")

    assert node.receive(LIST_STORED, sender="p2").sent(ms.JoinOrder)


def test_P53_leader_that_is_replaced_ends_its_admission() -> None:
    """A node that is no longer a member must not change the members."""
    node = leader_that_has_sent_the_join_order()
    replaced = record(phase="active", epoch=9, members=("p2", "p3", "p4"), stamp=Stamp(1, 9, 0))

    effects = node.receive(ms.RecordUpdate(replaced), sender="p2")

    assert effects.actions(fx.Terminate)
    assert node.replica.membership.change is None
