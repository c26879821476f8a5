"""When a member of an awake database is replaced, and how its successor is found (R44, R68, P50).

A node looks for repairs with each of its heartbeats. If the leader finds one, it probes rqlited,
and then broadcasts ``ReplacementNeeded``. The other nodes offer room. Under a new epoch, the leader
writes the best one into the record as a *candidate*, which then has to request to join.

The node under test is p1, which leads, unless a test names another. The cluster has the nodes p1 to
p5. The members are p1, p2 and p3, and three are wanted. A *retired* node counts as dead at once.

If no node has room, the search *pauses* for a while. A candidate's *join stamp* is part of its Raft
node id. An *idle check* uses the result of a probe to decide whether the database is unused, and so
may hibernate. A member closes its *gate* to new queries when such a sleep is proposed.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.planner import observe
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire.records import Attempt, Preference, Record
from tests.protocol.driver import ScriptedNode
from tests.protocol.membership.states import (
    HEARTBEAT,
    NEXT_EPOCH,
    OPERATOR,
    active_record,
    granted_promise,
    join_request,
    leader,
    look_for_repairs,
    machine_fails,
    machine_is_retired,
    member_loses_its_vote,
    node_id,
    offer,
    with_entry,
)
from tests.protocol.samples import DATABASE, EPOCH, NODES, member, record
from tests.protocol.states import idle_member, ready_node, serving_member

REPLACE_AFTER = 5 * SECOND
VOTE_TIMEOUT = 2 * limits.JOIN_LEASE
"""How long a member that has its data may be without a Raft vote before it is replaced."""


def leader_that_probes_because_p3_is_dead() -> ScriptedNode:
    """Return a leader for which p3 has been down for ``replace_after``. Its probe is under way."""
    node = leader(replace_after=REPLACE_AFTER)
    machine_fails(node, "p3")
    assert node.advance(HEARTBEAT + REPLACE_AFTER).actions(fx.Probe)
    return node


def leader_that_awaits_offers_to_replace_p3() -> ScriptedNode:
    """Return a leader that has just asked p4 and p5 for room, because p3 is dead."""
    node = leader_that_probes_because_p3_is_dead()
    assert node.probe_returns().sent(ms.ReplacementNeeded)
    return node


def leader_that_requests_an_epoch_to_nominate_p4() -> ScriptedNode:
    """Return a leader that has chosen p4 in place of the dead p3, since p5 has no room."""
    node = leader_that_awaits_offers_to_replace_p3()
    node.receive(offer("p4", room=100), sender="p4")
    assert node.receive(offer("p5", room=0), sender="p5").sent(ms.PromiseRequest)
    return node


def leader_that_awaits_offers_because_p3_has_no_vote(stored: Record | None = None) -> ScriptedNode:
    """Return a leader that has just asked for room, because the live p3 has long had no vote."""
    node = leader(stored)
    member_loses_its_vote(node, "p3")
    node.advance(VOTE_TIMEOUT)
    assert node.probe_returns().sent(ms.ReplacementNeeded)
    return node


def leader_that_found_no_room_while_p5_was_down() -> ScriptedNode:
    """Return a leader that has just paused its search for a successor of p3, since p4 is full."""
    node = leader_that_awaits_offers_to_replace_p3()
    node.peer_goes_down("p5")
    assert node.receive(offer("p4", room=0), sender="p4").logged == ["no replacement"]
    return node


def receive_sleep_proposal(node: ScriptedNode, *, sender: str) -> None:
    """Let another member get an epoch and propose a sleep, for which the node closes its gate."""
    node.receive(ms.PromiseRequest(DATABASE, NEXT_EPOCH, "sleep", node.record.stamp), sender=sender)
    effects = node.receive(ms.SleepProposal(DATABASE, NEXT_EPOCH), sender=sender)
    assert not effects.action(fx.Gate).open


# --- which members are lost -----------------------------------------------------------------------


def test_P50_member_is_replaced_when_a_majority_has_seen_it_down_for_long_enough() -> None:
    """A machine that only restarts should keep its replicas. The time counts from the heartbeat at
    which the leader notices that the node is down."""
    node = leader(replace_after=REPLACE_AFTER)
    machine_fails(node, "p3")
    assert not observe.is_dead(Turn(node.state, node.now), "p3")

    too_early = node.advance(REPLACE_AFTER)
    on_time = look_for_repairs(node)

    assert not too_early.actions(fx.Probe)
    assert on_time.sent(ms.ReplacementNeeded)


def test_P50_short_outages_do_not_add_up_to_a_replacement() -> None:
    """The time begins again whenever the node is back."""
    node = leader(replace_after=REPLACE_AFTER)

    for _ in range(3):
        machine_fails(node, "p3")
        assert not node.advance(REPLACE_AFTER - HEARTBEAT).actions(fx.Probe)
        node.receive_heartbeat("p3")
        assert not node.advance(HEARTBEAT).actions(fx.Probe)


def test_P50_without_replace_after_a_member_is_replaced_only_when_it_is_retired() -> None:
    """The setting 0 leaves the decision to an operator."""
    node = leader(replace_after=0)
    machine_fails(node, "p3")

    while_down = node.advance(2 * REPLACE_AFTER)
    node.step(ip.Retire, OPERATOR, "p3")
    once_retired = look_for_repairs(node)

    assert not while_down.actions(fx.Probe)
    assert once_retired.sent(ms.ReplacementNeeded)


def test_R68_member_is_not_replaced_during_its_announced_stop() -> None:
    """A node that is stopped on purpose gets the time that it has announced."""
    node = leader(replace_after=REPLACE_AFTER)
    node.receive_heartbeat("p3", away=60 * SECOND)
    machine_fails(node, "p3")

    assert not node.advance(2 * REPLACE_AFTER).actions(fx.Probe)


def test_P50_member_that_another_member_still_reaches_is_not_replaced() -> None:
    """One broken link must cause no replacement, so a majority of the members has to agree."""
    node = leader(replace_after=REPLACE_AFTER)
    machine_fails(node, "p3", still_reached_by="p2")

    assert not node.advance(2 * REPLACE_AFTER).actions(fx.Probe)


@pytest.mark.parametrize(
    ("stored", "down", "lost"),
    [
        pytest.param(active_record(members=NODES), (), ("p3",), id="p1, p4 and p5 of five agree"),
        pytest.param(active_record(members=NODES), ("p5",), (), id="p5 of five is down"),
        pytest.param(active_record(candidates=("p4",)), (), (), id="p4 is only a candidate"),
    ],
)
def test_P50_only_live_voting_members_count_as_witnesses_of_a_lost_node(
    stored: Record, down: tuple[str, ...], lost: tuple[str, ...]
) -> None:
    """A majority of the members must agree that p3 is unreachable, and p2 does not. The report of a
    node that is down is out of date, and a candidate counts in no majority."""
    node = leader(stored)
    machine_is_retired(node, "p3", still_reached_by="p2")
    for peer in down:
        node.peer_goes_down(peer)

    assert observe.lost(Turn(node.state, node.now), node.replica) == lost


def test_P50_dead_member_is_not_replaced_if_the_other_follower_goes_down() -> None:
    """The leader alone is no majority, and may itself be the one that is cut off."""
    node = leader_that_probes_because_p3_is_dead()
    node.peer_goes_down("p2")

    assert not node.probe_returns().sent(ms.ReplacementNeeded)


def test_P50_dead_member_that_is_surplus_gets_no_successor() -> None:
    """The two others are as many as are wanted, so the leader only removes it."""
    node = leader(active_record(wanted=2))
    machine_is_retired(node, "p3")

    effects = node.probe_returns()

    assert effects.sent(ms.PromiseRequest)
    assert not effects.sent(ms.ReplacementNeeded)


@pytest.mark.parametrize(
    ("state", "timeout"),
    [("active", VOTE_TIMEOUT), ("absent", limits.COPY_WINDOW)],
    ids=["with data", "without data"],
)
def test_R44_member_without_a_vote_is_replaced_only_after_its_timeout(
    state: str, timeout: int
) -> None:
    """It may be about to join. One without data gets longer, because its node may have many
    databases to copy first."""
    node = leader(health_interval=10 * SECOND)
    member_loses_its_vote(node, "p3")
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, state), sender="p3")

    too_early = node.advance(timeout - 1) + node.probe_returns()
    on_time = node.advance(1) + node.probe_returns()

    assert not too_early.sent(ms.ReplacementNeeded)
    assert on_time.sent(ms.ReplacementNeeded)


def test_R44_progress_of_a_member_without_a_vote_restarts_its_timeout() -> None:
    """A member that is at work on its copy keeps its place."""
    node = leader()
    member_loses_its_vote(node, "p3")
    node.advance(VOTE_TIMEOUT - HEARTBEAT)

    node.receive(ms.WakeProgress(DATABASE), sender="p3")
    too_early = node.advance(VOTE_TIMEOUT - 1) + node.probe_returns()
    on_time = node.advance(1) + node.probe_returns()

    assert not too_early.sent(ms.ReplacementNeeded)
    assert on_time.sent(ms.ReplacementNeeded)


def test_R44_timeout_for_a_vote_is_reset_once_all_members_vote() -> None:
    """The next member without a vote must get a timeout of its own."""
    node = leader()
    member_loses_its_vote(node, "p3")
    assert node.replica.membership.partial_since == node.now

    look_for_repairs(node, voters=(node_id("p1"), node_id("p2"), node_id("p3")))

    assert node.replica.membership.partial_since == 0


# --- when the leader may begin --------------------------------------------------------------------


@pytest.mark.parametrize(("ok", "leads"), [(False, True), (True, False)], ids=["failed", "deposed"])
def test_P50_replacement_needs_a_probe_that_confirms_the_leadership(ok: bool, leads: bool) -> None:
    """Only the Raft leader's node replaces a member."""
    node = leader_that_probes_because_p3_is_dead()

    assert not node.probe_returns(ok=ok, leader=leads).sent(ms.ReplacementNeeded)


def test_P50_member_that_returns_during_the_probe_is_not_replaced() -> None:
    """The leader plans again when the probe returns, and the member is live by then."""
    node = leader_that_probes_because_p3_is_dead()
    node.receive_heartbeat("p3")

    assert not node.probe_returns().sent(ms.ReplacementNeeded)


def test_P50_leader_that_needs_a_copy_itself_begins_no_replacement() -> None:
    """A member without usable data cannot be the source of another member's copy."""
    node = leader_that_probes_because_p3_is_dead()
    # This stands for a replica that serves with an incomplete copy, which no input brings about.
    node.replica.membership.lost = "missing"

    assert not node.probe_returns().sent(ms.ReplacementNeeded)


def test_P50_leader_begins_no_second_replacement_while_it_awaits_offers() -> None:
    """A leader makes one change at a time."""
    node = leader_that_awaits_offers_to_replace_p3()

    assert not node.advance(HEARTBEAT).actions(fx.Probe)


def test_P50_leader_begins_no_replacement_while_it_admits_a_member() -> None:
    """A leader makes one change at a time."""
    node = leader()
    node.receive(join_request("p2"), sender="p2")

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_of_an_idle_database_begins_a_replacement() -> None:
    """Until a sleep is proposed, the Raft group runs and can change its members."""
    node = idle_member("p1")

    assert machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_begins_no_replacement_after_a_sleep_is_proposed() -> None:
    """Its rqlited is about to stop, and could not finish the change."""
    node = idle_member("p1")
    receive_sleep_proposal(node, sender="p2")

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_begins_no_replacement_while_it_follows_the_others_into_a_sleep() -> None:
    """Its rqlited stops as soon as the gate is drained, and could not finish the change."""
    node = leader()
    node.receive(ms.RecordUpdate(record(phase="hibernating", epoch=NEXT_EPOCH)), sender="p2")

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_begins_no_replacement_while_it_collects_votes_for_a_sleep() -> None:
    """A client has made p1 veto its own proposal, but the veto went to p2, to which p1 has promised
    a newer epoch. So p1's attempt is still open, and the other members are preparing to stop."""
    node = idle_member("p1")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p2")
    node.receive(ms.IdleUpdate(DATABASE, idle=True), sender="p3")
    assert node.receive(granted_promise(), sender="p2").sent(ms.SleepProposal)
    node.receive(
        ms.PromiseRequest(DATABASE, NEXT_EPOCH + 1, "wake", node.record.stamp), sender="p2"
    )
    assert node.client_requests().action(fx.Gate).open

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_begins_no_replacement_while_its_rqlited_stops() -> None:
    """Its replica differed from the others, so it restarts, and could not finish the change."""
    node = idle_member("p1")
    receive_sleep_proposal(node, sender="p2")
    abort = ms.SleepAbort(DATABASE, NEXT_EPOCH, reason="a replica differs", odd=("p1",))
    assert node.receive(abort, sender="p2").actions(fx.Terminate)

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


def test_P50_leader_begins_no_replacement_while_it_resumes_from_a_cancelled_stop() -> None:
    """A client has ended the sleep before rqlited was stopped. The member serves again only after a
    strong read, because the others may be exiting."""
    node = idle_member("p1")
    receive_sleep_proposal(node, sender="p2")
    node.worker_acks_gate()
    node.probe_returns()
    node.receive(ms.SleepCommit(DATABASE, NEXT_EPOCH, index=9), sender="p2")
    node.client_requests()
    assert (node.replica.state, node.replica.process.state) == ("waking", "ready")

    assert not machine_is_retired(node, "p3").actions(fx.Probe)


# --- a node that is asked for room ----------------------------------------------------------------


@pytest.mark.parametrize("slots", [100, 1, 0])
def test_R44_replacement_offer_reports_the_nodes_free_room(slots: int) -> None:
    """The leader ranks the nodes by their room. A full node responds too, so that the leader need
    not wait for it."""
    node = ready_node("p4", active_record(), max_databases=slots)

    effects = node.receive(ms.ReplacementNeeded(DATABASE), sender="p1")

    assert effects.messages == [("p1", offer("p4", room=slots))]


def test_R44_replacement_offer_omits_a_slot_that_is_offered_for_a_creation() -> None:
    """That slot is reserved until the creation has chosen its members."""
    node = ready_node("p4", active_record(), max_databases=100)
    node.receive(ms.CreateRequest(Attempt(1, "p1"), "myapp", "other", 3), sender="p5")

    effects = node.receive(ms.ReplacementNeeded(DATABASE), sender="p1")

    assert effects.sent_one(ms.ReplacementOffer).room == 99


def test_R68_decommissioning_node_offers_no_room() -> None:
    """It is being emptied, and gets no new replicas."""
    node = ready_node("p4", active_record())
    node.step(ip.Decommission, OPERATOR, "p4")

    effects = node.receive(ms.ReplacementNeeded(DATABASE), sender="p1")

    assert effects.sent_one(ms.ReplacementOffer).room == 0


def test_R44_syncing_node_makes_no_offer() -> None:
    """The node has just booted, and its directory may be out of date."""
    node = ScriptedNode("p4", active_record())
    node.boot()

    assert not node.receive(ms.ReplacementNeeded(DATABASE), sender="p1").sent(ms.ReplacementOffer)


@pytest.mark.parametrize(
    "stored", [(), (record(members=("p1", "p2", "p4")),)], ids=["no record", "listed as a member"]
)
def test_R44_node_makes_no_offer_unless_its_record_shows_that_it_is_no_member(
    stored: tuple[Record, ...],
) -> None:
    """A node can be a member of a database only once, even if it has lost its replica."""
    node = ready_node("p4", *stored)

    assert not node.receive(ms.ReplacementNeeded(DATABASE), sender="p1").sent(ms.ReplacementOffer)


def test_R44_replaced_member_makes_no_offer_while_its_old_replica_exists() -> None:
    """A node has one replica of a database, and gives up the old one only after rqlited exits."""
    node = serving_member("p3")
    without_p3 = node.record.of((member("p1"), member("p2"), member("p4")))
    node.receive(ms.RecordUpdate(without_p3), sender="p1")

    while_stopping = node.receive(ms.ReplacementNeeded(DATABASE), sender="p1")
    node.rqlited_exits("stopped")
    after_the_exit = node.receive(ms.ReplacementNeeded(DATABASE), sender="p1")

    assert while_stopping.is_empty
    assert after_the_exit.sent(ms.ReplacementOffer)


# --- collecting the offers ------------------------------------------------------------------------


def test_R44_leader_waits_for_offers_from_all_eligible_nodes() -> None:
    """The last offer may be the best. The rest of the change then gets a deadline of its own."""
    node = leader_that_awaits_offers_to_replace_p3()

    after_p4 = node.receive(offer("p4", room=100), sender="p4")
    after_p5 = node.receive(offer("p5", room=100), sender="p5")

    assert after_p4.is_empty
    assert after_p5.sent_one(ms.PromiseRequest).purpose == "replace"
    assert node.time_until("change") == limits.REBUILD_WINDOW


@pytest.mark.parametrize("report", [{"decommissioning": True}, {"syncing": True}], ids=str)
def test_R44_leader_does_not_wait_for_a_node_that_takes_no_replica(report: dict[str, Any]) -> None:
    """Such a node could not become a member, whatever it responds."""
    node = leader_that_awaits_offers_to_replace_p3()
    node.receive_heartbeat("p5", **report)

    assert node.receive(offer("p4", room=100), sender="p4").sent(ms.PromiseRequest)


@pytest.mark.parametrize(
    ("sender", "incarnation"),
    [("p2", DATABASE), ("p4", "s9-1-00")],
    ids=["from a member", "for an unknown database"],
)
def test_R44_leader_does_not_collect_a_useless_offer(sender: str, incarnation: str) -> None:
    """A successor must be a further node, and must have offered room for this database."""
    node = leader_that_awaits_offers_to_replace_p3()

    node.receive(offer(sender, room=100, incarnation=incarnation), sender=sender)

    assert node.replica.membership.change.offers == {}


def test_R44_offer_is_ignored_if_the_leader_seeks_none() -> None:
    """It is a late response to a search that has ended."""
    node = leader()

    assert node.receive(offer("p4", room=100), sender="p4").is_empty


def test_P50_search_ends_without_a_pause_if_the_member_returns() -> None:
    """The member stays, so the database needs no successor, and has not failed to find one."""
    node = leader_that_awaits_offers_to_replace_p3()
    node.receive(offer("p4", room=100), sender="p4")
    node.receive_heartbeat("p3")
    assert "replacing ended" in node.advance(HEARTBEAT).logged

    effects = node.receive(offer("p5", room=100), sender="p5")

    assert effects.is_empty
    assert node.replica.membership.change is None


def test_R44_search_pauses_for_long_if_all_live_nodes_are_full() -> None:
    """Another search would get the same responses. The database still lacks a replica meanwhile."""
    node = leader_that_found_no_room_while_p5_was_down()

    during_the_pause = node.advance(limits.ROOMLESS - 1)
    after_the_pause = node.advance(HEARTBEAT)

    assert not during_the_pause.actions(fx.Probe)
    assert after_the_pause.actions(fx.Probe)
    assert node.replica.state == "replacing"


def test_R44_search_pauses_briefly_if_nodes_have_not_responded() -> None:
    """They may have room, so the leader only backs off as after any failed repair."""
    node = leader_that_awaits_offers_to_replace_p3()

    at_the_deadline = node.advance(limits.OFFER_WINDOW)
    during_the_pause = node.advance(limits.REPAIR_REPEAT - 1)
    after_the_pause = node.advance(HEARTBEAT)

    assert "no replacement" in at_the_deadline.logged
    assert not during_the_pause.actions(fx.Probe)
    assert after_the_pause.actions(fx.Probe)


@pytest.mark.parametrize("down", [(), ("p4",)], ids=["one more node", "another node instead"])
def test_R44_pause_ends_when_another_node_becomes_live(down: tuple[str, ...]) -> None:
    """That node has not been asked, and may have room."""
    node = leader_that_found_no_room_while_p5_was_down()

    node.receive_heartbeat("p5")
    for peer in down:
        node.peer_goes_down(peer)

    assert node.advance(HEARTBEAT).actions(fx.Probe)


# --- a member that has lost its vote, if no node has room -----------------------------------------


def test_P53_member_that_lost_its_vote_is_readmitted_if_no_node_has_room() -> None:
    """No other node can take its place. It gets a new copy, so its former node id is removed,
    although it has joined under that id before."""
    stored = with_entry(active_record(), member("p3", join=4))
    node = leader_that_awaits_offers_because_p3_has_no_vote(stored)

    node.receive(offer("p4", room=0), sender="p4")
    node.receive(offer("p5", room=0), sender="p5")
    after_probe = node.probe_returns()
    after_promise = node.receive(granted_promise(), sender="p2")

    assert after_probe.sent_one(ms.PromiseRequest).purpose == "rebuild"
    assert after_promise.action(fx.RemoveVoters).node_ids == (node_id("p3", join=4),)


def test_P53_member_that_lost_its_vote_is_not_readmitted_while_it_is_down() -> None:
    """It could not obey a join order."""
    node = leader_that_awaits_offers_because_p3_has_no_vote()
    node.peer_goes_down("p3")

    node.receive(offer("p4", room=0), sender="p4")
    effects = node.receive(offer("p5", room=0), sender="p5")

    assert effects.logged == ["no replacement"]
    assert node.replica.membership.change is None


def test_P53_member_without_a_vote_and_without_data_is_not_readmitted_unasked() -> None:
    """A member without data sends join requests itself, once it is able to make a copy."""
    node = leader(health_interval=limits.COPY_WINDOW)
    member_loses_its_vote(node, "p3")
    node.receive(ms.ReplicaStatus(DATABASE, EPOCH, "absent"), sender="p3")
    assert look_for_repairs(node).sent(ms.ReplacementNeeded)

    node.receive(offer("p4", room=0), sender="p4")
    effects = node.receive(offer("p5", room=0), sender="p5")

    assert effects.logged == ["no replacement"]
    assert node.replica.membership.change is None


def test_P53_member_that_returns_without_its_vote_ends_the_pause() -> None:
    """Its clients fail until it is admitted again, so it does not wait for the backoff."""
    node = leader_that_awaits_offers_because_p3_has_no_vote()
    node.peer_goes_down("p3")
    node.receive(offer("p4", room=0), sender="p4")
    node.receive(offer("p5", room=0), sender="p5")

    while_down = look_for_repairs(node)
    node.receive_heartbeat("p3")
    once_back = look_for_repairs(node)

    assert not while_down.sent(ms.ReplacementNeeded)
    assert once_back.sent(ms.ReplacementNeeded)


def test_P53_member_whose_readmission_has_failed_does_not_end_the_pause() -> None:
    """Only a member that has returned since the last search ends the pause, and p3 was live before
    it. Otherwise a readmission that keeps failing would repeat without a backoff."""
    node = leader_that_awaits_offers_because_p3_has_no_vote()
    node.receive(offer("p4", room=0), sender="p4")
    node.receive(offer("p5", room=0), sender="p5")
    node.probe_returns(ok=False)
    assert node.replica.membership.change is None

    assert not look_for_repairs(node).sent(ms.ReplacementNeeded)


# --- the candidate --------------------------------------------------------------------------------


@pytest.mark.parametrize(("room_of_p5", "chosen"), [(99, "p4"), (101, "p5")])
def test_R44_P54_node_with_the_most_room_is_nominated_as_candidate(
    room_of_p5: int, chosen: str
) -> None:
    """The dead member stays listed until the candidate is ready to join. The candidate has no Raft
    port yet, and its join stamp is the epoch, which no other attempt ever has."""
    node = leader_that_awaits_offers_to_replace_p3()
    node.receive(offer("p4", room=100), sender="p4")
    node.receive(offer("p5", room=room_of_p5), sender="p5")

    effects = node.receive(granted_promise(), sender="p2")

    candidate = member(chosen, raft=0, join=NEXT_EPOCH)
    assert effects.sent_one(ms.RecordUpdate).record.members == (*record().members, candidate)
    assert effects.logged == ["candidate nominated"]
    assert effects.decisions[0].fields == (("peer", chosen),)
    assert node.replica.membership.change is None


def test_P50_no_candidate_is_nominated_if_the_member_returns_before_the_promise() -> None:
    """The leader checks again under the epoch whether the member is still dead."""
    node = leader_that_requests_an_epoch_to_nominate_p4()
    node.receive_heartbeat("p3")

    assert not node.receive(granted_promise(), sender="p2").sent(ms.RecordUpdate)


def test_R44_no_candidate_is_nominated_after_the_leader_has_promised_a_newer_epoch() -> None:
    """It may write the record only in the highest epoch that it has promised."""
    node = leader_that_requests_an_epoch_to_nominate_p4()
    node.receive(
        ms.PromiseRequest(DATABASE, NEXT_EPOCH + 1, "wake", node.record.stamp), sender="p2"
    )

    assert not node.receive(granted_promise(), sender="p2").sent(ms.RecordUpdate)


def test_P54_node_that_has_become_a_candidate_meanwhile_is_not_nominated_twice() -> None:
    """More places are vacant, since five members are wanted by now. But a node is listed once."""
    node = leader_that_requests_an_epoch_to_nominate_p4()
    with_p4 = node.record.of((*node.record.members, member("p4", raft=0)))
    newer = evolve(with_p4, preference=Preference(change=1, replicas=5))
    node.receive(ms.RecordUpdate(newer), sender="p2")

    assert not node.receive(granted_promise(), sender="p2").sent(ms.RecordUpdate)


def test_R44_live_candidate_loses_its_place_if_it_sends_no_join_request_in_time() -> None:
    """It gets some time, because it sends no request while its node copies other databases."""
    node = leader(active_record(candidates=("p4",), wanted=4))

    too_early = node.advance(limits.CANDIDATE_TIMEOUT - 1) + node.probe_returns()
    on_time = node.advance(1) + node.probe_returns()

    assert not too_early.sent(ms.ReplacementNeeded)
    assert on_time.sent(ms.ReplacementNeeded)


def test_R44_candidate_does_not_time_out_while_it_is_down() -> None:
    """It can send no request then, and keeps its place until its node counts as dead."""
    node = leader(active_record(candidates=("p4",), wanted=4))
    node.peer_goes_down("p4")
    node.advance(limits.CANDIDATE_TIMEOUT)

    assert not look_for_repairs(node).sent(ms.ReplacementNeeded)


def test_R44_retired_candidate_loses_its_place_at_once() -> None:
    """It will never request to join."""
    node = leader(active_record(candidates=("p4",), wanted=4))
    machine_is_retired(node, "p4")

    assert node.probe_returns().sent(ms.ReplacementNeeded)


def test_R68_decommissioning_candidate_loses_its_place_at_once() -> None:
    """Its node gets no new replicas."""
    node = leader(active_record(candidates=("p4",), wanted=4))
    node.receive_heartbeat("p4", decommissioning=True)

    assert look_for_repairs(node).sent(ms.ReplacementNeeded)


def test_R44_former_candidate_gets_a_new_timeout_when_it_is_nominated_again() -> None:
    """It sent no request when it was last listed, but that must not cost it its new place."""
    node = leader(active_record(candidates=("p4",), wanted=3))
    look_for_repairs(node)
    node.receive(granted_promise(), sender="p2")
    assert "p4" not in node.record.peers
    node.advance(limits.CANDIDATE_TIMEOUT)
    machine_is_retired(node, "p3")
    node.probe_returns()
    node.receive(offer("p4", room=100), sender="p4")
    node.receive(offer("p5", room=0), sender="p5")
    node.receive(granted_promise(epoch=NEXT_EPOCH + 1), sender="p2")

    effects = look_for_repairs(node)

    assert "p4" in node.record.peers
    assert not effects.sent(ms.ReplacementNeeded)
    assert not effects.sent(ms.PromiseRequest)


def test_R44_restarted_candidate_remembers_that_it_has_no_data() -> None:
    """Otherwise it would try to start rqlited, and not request to join."""
    node = ready_node("p4")
    nomination = node.receive(ms.RecordUpdate(active_record(candidates=("p4",))), sender="p1")
    assert "new member" in nomination.logged

    node.boot()

    assert node.replica.membership.lost == "missing"


# --- repairs and idleness -------------------------------------------------------------------------


def test_probe_for_a_join_request_also_serves_as_an_idle_check() -> None:
    """It supersedes the idle probe that was under way, whose result is then ignored."""
    node = serving_member("p2")
    node.advance(node.config.hibernation_timeout)
    assert node.receive(join_request("p3"), sender="p3").actions(fx.Probe)

    assert "database idle" in node.probe_returns().logged


def test_probe_for_a_replacement_also_serves_as_an_idle_check() -> None:
    """It supersedes the idle probe that was under way, whose result is then ignored."""
    node = serving_member("p1")
    node.advance(node.config.hibernation_timeout)
    assert machine_is_retired(node, "p3").actions(fx.Probe)

    assert "database idle" in node.probe_returns().logged


def test_probe_for_a_repair_counts_a_query_in_flight_as_a_use() -> None:
    """Like any idle check, it restarts the idle time while a long query runs."""
    node = leader()
    node.worker_reports_queries(in_flight=1)
    node.advance(SECOND)
    machine_is_retired(node, "p3")

    node.probe_returns()

    assert node.replica.sleep.last_used == node.now


def test_idle_probe_is_no_idle_check_once_a_sleep_is_proposed() -> None:
    """The closed gate waits for the query in flight. An idle check would veto the sleep for it."""
    node = idle_member("p2")
    assert node.advance(node.config.hibernation_timeout // 4).actions(fx.Probe)
    receive_sleep_proposal(node, sender="p1")
    node.worker_acks_gate(in_flight=1)

    assert node.probe_returns().is_empty


def test_probe_for_a_repair_is_no_idle_check_once_a_sleep_is_proposed() -> None:
    """The closed gate waits for the query in flight. An idle check would veto the sleep for it."""
    node = idle_member("p2")
    assert node.receive(join_request("p3"), sender="p3").actions(fx.Probe)
    receive_sleep_proposal(node, sender="p1")
    node.worker_acks_gate(in_flight=1)

    assert node.probe_returns().is_empty


@pytest.mark.parametrize("wanted", [3, 4], ids=["idle probe", "probe for a repair"])
def test_probe_is_no_idle_check_on_a_member_that_does_not_serve(wanted: int) -> None:
    """Only a member that serves has an idle time, which a query in flight would restart."""
    node = serving_member("p1", active_record(wanted=wanted))
    node.worker_reports_queries(in_flight=1)
    node.advance(node.config.hibernation_timeout // 4 + limits.REPAIR_POLL)
    # This stands for a probe that outlasts a sleep and a wake of the same rqlited process.
    node.replica.state = "waking"

    node.probe_returns()

    assert node.replica.sleep.last_used < node.now


@pytest.mark.parametrize(
    ("wanted", "down", "unused_for", "becomes_idle"),
    [
        pytest.param(4, ("p5",), limits.COPY_HOLD - 1, False, id="p4 could take the replica"),
        pytest.param(4, ("p5",), limits.COPY_HOLD, True, id="the extra time is over"),
        pytest.param(4, ("p4", "p5"), 5 * SECOND, True, id="no node could take it"),
        pytest.param(3, ("p5",), 5 * SECOND, True, id="no replica is missing"),
    ],
)
def test_R44_unused_database_stays_awake_for_a_while_if_a_missing_replica_can_be_made(
    wanted: int, down: tuple[str, ...], unused_for: int, becomes_idle: bool
) -> None:
    """A repair may take longer than the idle time, and would then begin again and again. The extra
    time after a wake is limited, because the repair may be impossible."""
    node = serving_member("p2", active_record(wanted=wanted), hibernation_timeout=5 * SECOND)
    woken_at = node.now
    for peer in down:
        node.peer_goes_down(peer)
    node.advance(woken_at + unused_for - node.now)

    assert ("database idle" in node.probe_returns().logged) == becomes_idle


def test_R44_unused_database_stays_awake_for_the_candidate_that_replaces_a_dead_member() -> None:
    """The candidate is the only node that could take the replica, and it has no copy yet."""
    node = leader(active_record(candidates=("p4",)))
    node.peer_goes_down("p5")
    machine_is_retired(node, "p3")

    assert observe.copy_due(Turn(node.state, node.now), node.replica)


def test_R68_unused_database_does_not_stay_awake_for_decommissioning_nodes() -> None:
    """It lacks a replica, but neither of the other nodes would take one."""
    node = serving_member("p2", active_record(wanted=4), hibernation_timeout=5 * SECOND)
    node.receive_heartbeat("p4", decommissioning=True)
    node.receive_heartbeat("p5", decommissioning=True)
    node.advance(5 * SECOND)

    assert "database idle" in node.probe_returns().logged


def test_R44_request_to_sleep_overrides_the_wait_for_a_missing_replica() -> None:
    """An operator or a client that needs the slot is waiting for this sleep."""
    node = serving_member("p2", active_record(wanted=4))
    node.receive(ms.SleepRequest(DATABASE, idle=0), sender="p1")

    assert "database idle" in node.probe_returns().logged
