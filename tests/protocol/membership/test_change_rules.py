"""The steps by which the leader admits or removes a member, and who must agree (P6, P50–P54).

The leader probes rqlited, gets an epoch promised, removes voters from Raft, has a majority store
the new list of members, and then orders the new replica to join. A *candidate* is a node that the
record lists, but that has not joined yet. A member's *join stamp* is part of its Raft node id.

The node under test is p1, which leads. The cluster has the nodes p1 to p5. Unless a test says
otherwise, the members are p1, p2 and p3, and three are wanted.

The leader waits up to ``JOIN_LEASE``, the order's *lease*, for the replica to join. A *surplus*
member is one more than are wanted. A *stray voter* is in Raft's configuration, but not in the
record.
"""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.report import advice
from protocol.wire import messages as ms
from tests.protocol.driver import ScriptedNode
from tests.protocol.membership.states import (
    HEARTBEAT,
    NEXT_EPOCH,
    OPERATOR,
    active_record,
    granted_promise,
    join_request,
    leader,
    leader_finds_voters,
    look_for_repairs,
    machine_is_retired,
    member_loses_its_vote,
    node_id,
    with_entry,
)
from tests.protocol.samples import DATABASE, EPOCH, MEMBERS, NODES, RAFT_PORT, member, record
from tests.protocol.states import idle_member, serving_member

LIST_STORED = ms.MembersStored(DATABASE, NEXT_EPOCH, stored=True)
VOTERS = (node_id("p1"), node_id("p2"), node_id("p3"))
STRAY_VOTER = "p9.late"
"""A voter in Raft's configuration that the record does not list."""


def leader_that_removes_the_voter_of_p3_for_a_rejoin() -> ScriptedNode:
    """Return the leader after p3 has requested to join again, and p2 has promised the epoch."""
    node = leader()
    node.receive(join_request("p3"), sender="p3")
    node.probe_returns()
    node.receive(granted_promise(), sender="p2")
    return node


def leader_of_five_that_should_be_four() -> ScriptedNode:
    """Return the leader of p1 to p5, which has not begun to remove the surplus member."""
    return leader(active_record(members=NODES, wanted=4))


def leader_of_five_that_removes_the_voter_of_p5() -> ScriptedNode:
    """Return a leader that has its epoch, and waits for rqlited to remove the surplus voter."""
    node = leader_of_five_that_should_be_four()
    look_for_repairs(node)
    node.receive(granted_promise(), sender="p2")
    node.receive(granted_promise(), sender="p3")
    return node


def members_after_the_planned_removal(node: ScriptedNode) -> tuple[str, ...]:
    """Return the list of members for which the leader is requesting an epoch."""
    return node.replica.epochs.round.left.peers


# --- admitting a replica --------------------------------------------------------------------------


def test_P52_join_request_begins_a_change_even_if_the_database_is_idle() -> None:
    """An idle database still runs its Raft group, so it can restore its redundancy."""
    node = idle_member("p1")

    node.receive(join_request("p3"), sender="p3")
    effects = node.probe_returns()

    assert effects.sent_one(ms.PromiseRequest).purpose == "rebuild"
    assert node.replica.membership.requested_at == {"p3": node.now}


@pytest.mark.parametrize(
    ("delay", "continues"),
    [(limits.REBUILD_WINDOW - 1, True), (limits.REBUILD_WINDOW, False)],
    ids=["just in time", "too late"],
)
def test_P52_leader_abandons_a_join_at_its_deadline(delay: int, continues: bool) -> None:
    """Replicas join one at a time, so a change that hangs would keep all others out."""
    node = leader_that_removes_the_voter_of_p3_for_a_rejoin()
    node.advance(delay)

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert bool(effects.sent(ms.StoreMembers)) == continues


def test_P52_leader_abandons_a_join_when_its_rqlited_exits() -> None:
    """Only a running leader can change Raft's voters. The next one plans the change anew."""
    node = leader_that_removes_the_voter_of_p3_for_a_rejoin()

    node.rqlited_exits("crashed")

    assert node.replica.membership.change is None
    assert node.time_until("change") is None


@pytest.mark.parametrize(
    ("recorded_stamp", "port", "stamp_of_copy", "removed", "new_stamp"),
    [
        pytest.param(4, RAFT_PORT, 4, (), 4, id="copy begun"),
        pytest.param(4, 7044, 4, (node_id("p3", join=4),), NEXT_EPOCH, id="another port"),
        pytest.param(4, RAFT_PORT, 3, (node_id("p3", join=4),), NEXT_EPOCH, id="older copy"),
        pytest.param(4, RAFT_PORT, 0, (node_id("p3", join=4),), NEXT_EPOCH, id="no copy"),
        pytest.param(0, RAFT_PORT, 0, (node_id("p3"),), NEXT_EPOCH, id="founding member"),
    ],
)
def test_P54_joiner_keeps_its_node_id_only_for_a_partial_copy_at_its_listed_address(
    recorded_stamp: int, port: int, stamp_of_copy: int, removed: tuple[str, ...], new_stamp: int
) -> None:
    """A member that has begun a copy under its listed stamp and address may have voted under that
    node id, and keeps it. Any other gets the epoch as a new stamp, so that nobody counts on what
    its former id has acknowledged."""
    node = leader(with_entry(active_record(), member("p3", join=recorded_stamp)))
    member_loses_its_vote(node, "p3")
    joiner = member("p3", raft=port, join=stamp_of_copy)
    node.receive(ms.JoinRequest(DATABASE, "token", joiner, stamp=recorded_stamp), sender="p3")
    node.probe_returns()

    effects = node.receive(granted_promise(), sender="p2")
    node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert effects.action(fx.RemoveVoters).node_ids == removed
    assert node.record.member("p3") == member("p3", raft=port, join=new_stamp)


def test_fourth_member_is_admitted_only_once_all_three_others_serve() -> None:
    """The majority of four is three, and the new member has no data yet."""
    node = leader(active_record(candidates=("p4",), wanted=4))
    node.receive(join_request("p4"), sender="p4")
    node.probe_returns()

    after_p2 = node.receive(granted_promise(), sender="p2")
    after_p3 = node.receive(granted_promise(), sender="p3")

    assert not after_p2.actions(fx.RemoveVoters)
    assert after_p3.actions(fx.RemoveVoters)


def test_fourth_member_is_not_admitted_if_a_member_goes_down_after_its_promise() -> None:
    """Without p2, the others are no majority of four. The live candidate p5 does not count."""
    node = leader(active_record(candidates=("p4", "p5"), wanted=4))
    node.receive(join_request("p4"), sender="p4")
    node.probe_returns()
    node.receive(granted_promise(), sender="p2")
    node.peer_goes_down("p2")

    effects = node.receive(granted_promise(), sender="p3")

    assert not effects.actions(fx.RemoveVoters)


def test_P6_joiner_counts_towards_storing_a_list_of_four() -> None:
    """The joiner may have forgotten its promises. It can count all the same, because any two
    majorities of four share two members, at least one of which remembers. Here p1, p2 and p4 are
    the majority."""
    node = leader(active_record(candidates=("p4",), wanted=4))
    node.receive(join_request("p4"), sender="p4")
    node.probe_returns()
    node.receive(granted_promise(), sender="p2")
    node.receive(granted_promise(), sender="p3")
    node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    after_p2 = node.receive(LIST_STORED, sender="p2")
    after_p4 = node.receive(LIST_STORED, sender="p4")

    assert not after_p2.sent(ms.JoinOrder)
    assert after_p4.recipients(ms.JoinOrder) == ["p4"]


@pytest.mark.parametrize(
    ("sender", "counts"),
    [("p2", True), ("p3", False), ("p4", False)],
    ids=["another member", "the joiner", "a candidate"],
)
def test_P6_only_another_member_counts_towards_storing_a_list_of_three(
    sender: str, counts: bool
) -> None:
    """A list is valid once a majority has stored it, which a member does only if it has promised no
    newer epoch. The joiner may have forgotten such a promise, and a candidate gives none."""
    node = leader(active_record(candidates=("p4",)))
    node.receive(join_request("p3"), sender="p3")
    node.probe_returns()
    node.receive(granted_promise(), sender="p2")
    node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    effects = node.receive(LIST_STORED, sender=sender)

    assert bool(effects.sent(ms.RecordUpdate)) == counts
    assert bool(effects.sent(ms.JoinOrder)) == counts


def test_P51_one_of_four_members_can_rejoin_while_two_others_serve() -> None:
    """The group does not grow, so the Raft quorum is counted without the joiner: two of three."""
    node = leader(active_record(members=("p1", "p2", "p3", "p4"), wanted=4))
    node.receive(join_request("p4"), sender="p4")
    node.probe_returns()
    node.receive(granted_promise(ready=True), sender="p2")

    effects = node.receive(granted_promise(ready=False), sender="p3")

    assert effects.action(fx.RemoveVoters).node_ids == (node_id("p4"),)


@pytest.mark.parametrize(("wanted", "decommissioning"), [(2, False), (3, False), (1, True)])
def test_P51_second_member_is_ordered_to_copy_without_a_vote(
    wanted: int, decommissioning: bool
) -> None:
    """Once it has a vote, nothing can be written without it, so a failed copy would block writes
    for good. It therefore stays a candidate, and gets the time for a copy before it has to send its
    next join request."""
    node = leader(active_record(members=("p1",), candidates=("p4", "p5"), wanted=wanted))
    node.step(ip.Decommission, OPERATOR, "p1", begin=decommissioning)
    node.receive(join_request("p4"), sender="p4")

    after_probe = node.probe_returns()
    after_removal = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert after_probe.action(fx.RemoveVoters).node_ids == (node_id("p4"),)
    assert not after_removal.sent_one(ms.JoinOrder).record.counts("p4")
    assert not after_removal.sent(ms.StoreMembers)
    assert node.replica.membership.requested_at["p4"] == node.now + limits.COPY_WINDOW


@pytest.mark.parametrize(("wanted", "decommissioning"), [(2, False), (3, False), (1, True)])
def test_P51_second_member_gets_its_vote_for_the_copy_that_it_has_made(
    wanted: int, decommissioning: bool
) -> None:
    """The request names the join stamp of the finished copy. A new stamp would discard it."""
    stored = active_record(members=("p1",), candidates=("p4", "p5"), wanted=wanted)
    node = leader(with_entry(stored, member("p4", raft=0, join=4)))
    node.step(ip.Decommission, OPERATOR, "p1", begin=decommissioning)
    node.receive(ms.JoinRequest(DATABASE, "token", member("p4", join=4), stamp=4), sender="p4")
    node.probe_returns()

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert effects.sent_one(ms.JoinOrder).record.member("p4") == member("p4", join=4)


def test_P51_join_order_of_a_replacement_names_the_index_after_the_removal_of_the_voter() -> None:
    """The new copy is complete only when it has applied all that the leader had applied then."""
    node = leader(active_record(candidates=("p4",)))
    machine_is_retired(node, "p3")
    node.receive(join_request("p4"), sender="p4")
    node.probe_returns()
    node.receive(granted_promise(), sender="p2")

    after_removal = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True, applied=77)
    after_storing = node.receive(LIST_STORED, sender="p2")

    assert after_removal.recipients(ms.StoreMembers) == ["p2", "p4"]
    assert after_storing.sent_one(ms.JoinOrder).index == 77
    assert "member replaced" in after_storing.logged


def test_P51_removal_of_voters_in_an_earlier_epoch_does_not_continue_a_join() -> None:
    """The late outcome belongs to another change, so the joiner's former id may still vote."""
    node = leader_that_removes_the_voter_of_p3_for_a_rejoin()

    late = node.rqlited_reports(ip.VotersRemoved, epoch=EPOCH, ok=True)
    current = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert late.is_empty
    assert current.sent(ms.StoreMembers)


def test_P52_change_ends_when_the_joiner_reports_that_it_has_its_data() -> None:
    """The next change then need not wait for the end of the join order's lease."""
    node = leader_that_removes_the_voter_of_p3_for_a_rejoin()
    node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)
    node.receive(LIST_STORED, sender="p2")
    assert node.time_until("change") == limits.JOIN_LEASE

    node.receive(ms.ReplicaStatus(DATABASE, NEXT_EPOCH, "active"), sender="p3")

    assert node.time_until("change") is None


# --- choosing the surplus member ------------------------------------------------------------------


def test_R9_last_member_in_the_list_leaves_if_all_are_equal() -> None:
    """Nothing distinguishes the followers, and the leader would have to hand over first."""
    node = leader_of_five_that_should_be_four()

    look_for_repairs(node)

    assert members_after_the_planned_removal(node) == ("p1", "p2", "p3", "p4")


def test_R9_no_member_leaves_if_all_are_wanted() -> None:
    """A database may have more replicas than the three with which it was created."""
    node = leader(active_record(members=NODES, wanted=5))

    assert not look_for_repairs(node).sent(ms.PromiseRequest)


def test_R9_decommissioning_member_leaves_first_and_the_last_member_takes_its_slot() -> None:
    """That member has to leave anyway. The last member takes its position in the list, so that no
    other member's position changes."""
    node = leader_of_five_that_should_be_four()
    node.receive_heartbeat("p2", decommissioning=True)

    look_for_repairs(node)

    assert members_after_the_planned_removal(node) == ("p1", "p5", "p3", "p4")


def test_R9_decommissioning_follower_leaves_before_a_decommissioning_leader() -> None:
    """The leader leaves last, because it has to hand over its leadership first."""
    node = leader(active_record(members=NODES, wanted=3))
    node.step(ip.Decommission, OPERATOR, "p1")
    node.receive_heartbeat("p3", decommissioning=True)

    look_for_repairs(node)

    assert members_after_the_planned_removal(node) == ("p1", "p2", "p5", "p4")


def test_R9_member_that_is_down_leaves_first() -> None:
    """It adds nothing to the redundancy."""
    node = leader_of_five_that_should_be_four()
    node.peer_goes_down("p2")

    look_for_repairs(node)

    assert members_after_the_planned_removal(node) == ("p1", "p5", "p3", "p4")


def test_R9_member_without_data_leaves_first() -> None:
    """It adds nothing to the redundancy."""
    node = leader_of_five_that_should_be_four()
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "absent"), sender="p2")

    look_for_repairs(node)

    assert members_after_the_planned_removal(node) == ("p1", "p5", "p3", "p4")


@pytest.mark.parametrize(
    ("without_vote", "remaining"),
    [("p4", ("p1", "p2", "p3", "p5")), ("p5", ("p1", "p2", "p3", "p4"))],
    ids=["p4", "p5"],
)
def test_R9_member_without_a_vote_leaves_first(
    without_vote: str, remaining: tuple[str, ...]
) -> None:
    """It adds nothing to the quorum. A removal waits until the members that stay have their votes,
    but not for the one that leaves, whose vote an earlier attempt may have removed."""
    node = leader_of_five_that_should_be_four()

    member_loses_its_vote(node, without_vote)

    assert members_after_the_planned_removal(node) == remaining


def test_R9_decommissioning_member_stays_while_another_member_lacks_its_data() -> None:
    """Its good copy is needed until the members that stay are complete."""
    node = leader_of_five_that_should_be_four()
    node.receive_heartbeat("p5", decommissioning=True)
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "absent"), sender="p2")

    assert not look_for_repairs(node).sent(ms.PromiseRequest)


def test_R9_decommissioning_member_stays_while_another_member_lacks_its_vote() -> None:
    """Its vote is needed until all members that stay have theirs."""
    node = leader_of_five_that_should_be_four()
    node.receive_heartbeat("p5", decommissioning=True)

    effects = member_loses_its_vote(node, "p4")

    assert not effects.sent(ms.PromiseRequest)


@pytest.mark.parametrize(
    ("down", "leaves"),
    [((), True), (("p2",), True), (("p2", "p3"), False)],
    ids=["none down", "one down", "two down"],
)
def test_R9_decommissioning_member_leaves_only_if_a_majority_of_the_others_is_live(
    down: tuple[str, ...], leaves: bool
) -> None:
    """Without three of the remaining four, the removal would leave Raft without a quorum."""
    node = leader_of_five_that_should_be_four()
    node.receive_heartbeat("p5", decommissioning=True)
    for peer in down:
        node.peer_goes_down(peer)

    assert bool(look_for_repairs(node).sent(ms.PromiseRequest)) == leaves


def test_P51_no_member_is_removed_while_a_replacement_is_still_needed() -> None:
    """There is one member too many, but two have to leave. Redundancy comes first, so the leader
    seeks a successor before it removes either."""
    node = leader(active_record(members=("p1", "p2", "p3", "p4"), wanted=3))
    node.receive_heartbeat("p2", decommissioning=True)
    node.receive_heartbeat("p3", decommissioning=True)

    effects = look_for_repairs(node)

    assert effects.sent(ms.ReplacementNeeded)
    assert not effects.sent(ms.PromiseRequest)


# --- removing the surplus member ------------------------------------------------------------------


def test_P6_voter_is_removed_once_a_majority_of_the_remaining_members_serves() -> None:
    """Raft needs a quorum without the member that leaves, so the promise of p5 is not enough."""
    node = leader_of_five_that_should_be_four()
    look_for_repairs(node)
    node.receive(granted_promise(), sender="p2")

    after_p5 = node.receive(granted_promise(), sender="p5")
    after_p3 = node.receive(granted_promise(), sender="p3")

    assert not after_p5.actions(fx.RemoveVoters)
    assert after_p3.action(fx.RemoveVoters).node_ids == (node_id("p5"),)


def test_P53_removal_ends_if_the_member_has_left_while_the_epoch_was_requested() -> None:
    """The leader plans again under the epoch, and finds that no member is surplus any more."""
    node = leader_of_five_that_should_be_four()
    look_for_repairs(node)
    node.receive(ms.RecordUpdate(node.record.of(node.record.members[:4])), sender="p2")

    node.receive(granted_promise(), sender="p2")
    effects = node.receive(granted_promise(), sender="p3")

    assert not effects.actions(fx.RemoveVoters)
    assert node.replica.membership.change is None


def test_P53_P6_member_leaves_after_its_voter_is_removed_and_a_majority_stored_the_list() -> None:
    """A node that a list omits gives up its replica, so Raft must not count on it any more. The
    list is valid once three of the four remaining members, including p1, have stored it."""
    node = leader_of_five_that_removes_the_voter_of_p5()

    after_removal = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)
    after_p2 = node.receive(LIST_STORED, sender="p2")
    after_p3 = node.receive(LIST_STORED, sender="p3")

    assert after_removal.recipients(ms.StoreMembers) == ["p2", "p3", "p4"]
    assert not after_p2.sent(ms.RecordUpdate)
    assert after_p3.sent_one(ms.RecordUpdate).record.peers == ("p1", "p2", "p3", "p4")
    assert "member left" in after_p3.logged
    assert node.replica.membership.change is None


@pytest.mark.parametrize(
    ("delay", "ok", "continues"),
    [
        pytest.param(limits.REBUILD_WINDOW - 1, True, True, id="just in time"),
        pytest.param(limits.REBUILD_WINDOW, True, False, id="too late"),
        pytest.param(0, False, False, id="failed"),
    ],
)
def test_P53_change_continues_only_if_the_voter_is_removed_in_time(
    delay: int, ok: bool, continues: bool
) -> None:
    """No list may omit a member that is still a voter. A change that fails or hangs just ends,
    and the next one is planned anew."""
    node = leader_of_five_that_removes_the_voter_of_p5()
    node.advance(delay)

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=ok)

    assert effects.is_empty == (not continues)
    assert (node.replica.membership.change is not None) == continues


def test_P53_leader_writes_no_list_after_it_has_promised_a_newer_epoch() -> None:
    """It may write the record only in the highest epoch that it has promised."""
    node = leader_of_five_that_removes_the_voter_of_p5()
    node.receive(
        ms.PromiseRequest(DATABASE, NEXT_EPOCH + 1, "wake", node.record.stamp), sender="p2"
    )

    effects = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert effects.is_empty
    assert node.replica.membership.change is None


@pytest.mark.parametrize(
    ("sender", "message"),
    [
        pytest.param("p3", ms.MembersStored(DATABASE, NEXT_EPOCH - 1, True), id="earlier epoch"),
        pytest.param("p3", ms.MembersStored(DATABASE, NEXT_EPOCH + 1, True), id="later epoch"),
        pytest.param("p3", ms.MembersStored("s9-1-00", NEXT_EPOCH, True), id="unknown database"),
        pytest.param("p3", ms.MembersStored(DATABASE, NEXT_EPOCH, stored=False), id="rejected"),
        pytest.param("p2", LIST_STORED, id="the same member again"),
        pytest.param("p5", LIST_STORED, id="the member that leaves"),
    ],
)
def test_P6_response_that_proves_no_further_copy_does_not_make_the_list_valid(
    sender: str, message: ms.MembersStored
) -> None:
    """p1 and p2 have stored the list. A majority needs a third of the four remaining members to
    store this very list."""
    node = leader_of_five_that_removes_the_voter_of_p5()
    node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)
    node.receive(LIST_STORED, sender="p2")

    assert node.receive(message, sender=sender).is_empty


def test_P53_confirmation_of_a_list_is_ignored_before_the_voter_is_removed() -> None:
    """The leader has sent no list yet, so there is nothing that a member could have stored."""
    node = leader_of_five_that_removes_the_voter_of_p5()

    assert node.receive(LIST_STORED, sender="p2").is_empty


# --- voters that differ from the record -----------------------------------------------------------


def test_leader_reports_a_member_without_a_vote() -> None:
    """The record still lists three members, so only the leader can warn an operator."""
    node = leader()
    assert not advice.local(node.state, node.now)

    member_loses_its_vote(node, "p3")

    assert [finding.kind for finding in advice.local(node.state, node.now)] == ["under-replicated"]


def test_P52_stray_voters_are_removed_under_an_epoch() -> None:
    """Voters that the record does not list count in every majority, and never respond. The list of
    members stays as it is, so the change ends with their removal."""
    node = leader()

    after_probe = leader_finds_voters(node, (*VOTERS, "p3.former", STRAY_VOTER))
    after_promise = node.receive(granted_promise(), sender="p2")
    deadline = node.time_until("change")
    after_removal = node.rqlited_reports(ip.VotersRemoved, epoch=NEXT_EPOCH, ok=True)

    assert after_probe.sent(ms.PromiseRequest)
    assert after_promise.action(fx.RemoveVoters).node_ids == ("p3.former", STRAY_VOTER)
    assert deadline == limits.REBUILD_WINDOW
    assert after_removal.is_empty
    assert node.time_until("change") is None


def test_P52_candidate_among_the_voters_is_not_a_stray_voter() -> None:
    """The record lists the candidate, and only voters that it does not list are removed."""
    node = leader(active_record(candidates=("p4",), wanted=4))

    with_candidate = leader_finds_voters(node, (*VOTERS, node_id("p4")))
    leader_finds_voters(node, (*VOTERS, node_id("p4"), STRAY_VOTER))
    with_stray_voter = node.receive(granted_promise(), sender="p2")

    assert not with_candidate.sent(ms.PromiseRequest)
    assert with_stray_voter.action(fx.RemoveVoters).node_ids == (STRAY_VOTER,)


@pytest.mark.parametrize("leads", [True, False])
def test_P52_idle_probe_leads_to_the_removal_of_a_stray_voter_only_on_the_leader(
    leads: bool,
) -> None:
    """Only the leader can change Raft's configuration."""
    node = serving_member("p1")
    node.advance(node.config.hibernation_timeout // 4)

    effects = node.probe_returns(leader=leads, voters=(*VOTERS, STRAY_VOTER))

    assert bool(effects.sent(ms.PromiseRequest)) == leads


def test_P52_stray_voter_stays_while_the_leader_follows_the_others_into_a_sleep() -> None:
    """Its rqlited is about to stop, and could not finish the change."""
    node = serving_member("p1")
    node.advance(node.config.hibernation_timeout // 4)
    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=NEXT_EPOCH)), sender="p2")

    effects = node.probe_returns(voters=(*VOTERS, STRAY_VOTER))

    assert not effects.sent(ms.PromiseRequest)


def test_P52_stray_voter_stays_while_the_leader_requests_an_epoch_for_a_sleep() -> None:
    """A member requests one epoch at a time, and the removal needs an epoch of its own."""
    node = idle_member("p1")
    node.advance(node.config.hibernation_timeout // 4)
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    assert node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3").sent(ms.PromiseRequest)

    node.probe_returns(voters=(*VOTERS, STRAY_VOTER))

    assert node.replica.membership.change is None


def test_P52_stray_voter_begins_no_second_change_while_its_removal_is_under_way() -> None:
    """The next probe still finds the voter, but a leader makes one change at a time."""
    node = leader()
    leader_finds_voters(node, (*VOTERS, STRAY_VOTER))
    node.receive(granted_promise(), sender="p2")
    assert node.advance(HEARTBEAT).actions(fx.Probe)

    effects = node.probe_returns(voters=(*VOTERS, STRAY_VOTER))

    assert not effects.sent(ms.PromiseRequest)


# --- a candidate that is not needed ---------------------------------------------------------------


def test_R44_unneeded_candidate_is_removed_from_the_member_list() -> None:
    """No place is vacant, so the leader needs no offers. A candidate has no vote, so the list is
    published as soon as the epoch is promised."""
    node = leader(active_record(candidates=("p4",), wanted=3))

    after_probe = look_for_repairs(node)
    after_promise = node.receive(granted_promise(), sender="p2")

    assert not after_probe.sent(ms.ReplacementNeeded)
    assert "replacing" in after_probe.logged
    assert after_promise.sent_one(ms.RecordUpdate).record.peers == MEMBERS
    assert "replacing ended" in after_promise.logged


def test_R44_leader_whose_rqlited_is_stopping_does_not_use_its_promised_epoch() -> None:
    """The node restarts its rqlited, because it cannot connect to most Raft ports. Only a leader
    that serves may change the members, here by removing the candidate."""
    node = leader(active_record(candidates=("p4",), wanted=3))
    look_for_repairs(node)
    for peer in ("p2", "p3", "p4"):
        node.step(ip.PortsChecked, peer, process="first", closed=("raft",))
    assert node.advance(0).actions(fx.Terminate)

    effects = node.receive(granted_promise(), sender="p2")

    assert not effects.sent(ms.RecordUpdate)


def test_R44_promise_is_ignored_after_a_crash_has_ended_its_change() -> None:
    """A restart would make the node promise a higher epoch, but after a second crash it waits for a
    backoff. So the node still holds this epoch, although the change for which it was requested, the
    removal of the candidate, is over."""
    node = leader(active_record(candidates=("p4",), wanted=3))
    node.rqlited_exits("crashed")
    node.rqlited_becomes_ready(leader=True)
    epoch = node.probe_returns().sent_one(ms.PromiseRequest).epoch
    node.rqlited_exits("crashed")

    effects = node.receive(granted_promise(epoch=epoch), sender="p2")

    assert node.replica.epochs.promise.epoch == epoch
    assert not effects.sent(ms.RecordUpdate)
