"""When a member holds a pre-vote, how it responds to one, and when it campaigns.

The database has the members p1, p2 and p3, and p1 leads or has led it.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import ELECTION_RETRY, PRE_VOTE_WINDOW
from protocol.wire import messages as ms
from protocol.wire.records import Record, Stamp
from tests.protocol.driver import Output, ScriptedNode
from tests.protocol.replica.elections import (
    FULL_DISK,
    finds_ports_open,
    responses,
    sees_leader,
    support,
    supports,
    vouches,
)
from tests.protocol.samples import DATABASE, EPOCH, NODES, member, record, record_from_p1
from tests.protocol.states import (
    SLEEP_EPOCH,
    draining_member,
    hibernating_member,
    member_that_voted_to_sleep,
    ready_node,
    serving_member,
    waking_member,
)

CAMPAIGN_NOTICE = ms.PreVoteRequest(DATABASE, token=0)
DOES_NOT_LEAD = ms.PreVoteResponse(DATABASE, token=0, votes=False)


def pre_votes(effects: Output) -> list[int]:
    """Return the tokens of the pre-votes that the node has begun."""
    return sorted({request.token for request in effects.sent(ms.PreVoteRequest) if request.token})


def next_timeout(node: ScriptedNode) -> Output:
    delay = node.time_until("election")
    assert delay is not None, "the member waits for nothing"
    return node.advance(delay)


def next_pre_vote(node: ScriptedNode) -> int:
    """Let time pass until the node begins a pre-vote, and return its token."""
    for _ in range(100):
        if tokens := pre_votes(next_timeout(node)):
            return tokens[0]
    raise AssertionError("the member holds no pre-vote")


def time_to_next_pre_vote(node: ScriptedNode) -> int:
    began = node.now
    next_pre_vote(node)
    return node.now - began


def follower(name: str) -> ScriptedNode:
    """Return a member whose leader p1 is no longer newly elected."""
    node = serving_member(name)
    finds_ports_open(node)
    node.advance(ELECTION_RETRY)
    return node


def leaderless_member(name: str, stored: Record | None = None) -> ScriptedNode:
    """Return a member whose rqlited has just lost its leader."""
    node = serving_member(name, stored)
    finds_ports_open(node)
    sees_leader(node, "")
    return node


def campaigning_member() -> tuple[ScriptedNode, fx.Campaign]:
    """Return p2, which has just begun to campaign with the support of p3."""
    node = leaderless_member("p2")
    effects = node.receive(support(next_pre_vote(node)), sender="p3")
    assert effects.sent_one(ms.PreVoteRequest) == CAMPAIGN_NOTICE
    return node, effects.action(fx.Campaign)


def check_ends(node: ScriptedNode, effects: Output, *, leads: bool) -> Output:
    """Report the result of the check of the leader that is among ``effects``."""
    return node.step(ip.LeaderChecked, DATABASE, effects.action(fx.CheckLeader).token, leads)


# --- noticing that a leader has gone --------------------------------------------------------------


def test_member_that_loses_its_leader_waits_one_window_before_its_pre_vote() -> None:
    """The election that has ended the term may be about to bring a leader."""
    assert time_to_next_pre_vote(leaderless_member("p2")) == PRE_VOTE_WINDOW


def test_slow_request_makes_a_follower_check_its_leader_once() -> None:
    """Further slow requests must not begin the round again, or it would never end."""
    node = follower("p2")

    effects = node.step(ip.LeaderSuspected, DATABASE)

    assert effects.recipients(ms.PreVoteRequest) == ["p1", "p3"]
    assert effects.action(fx.CheckLeader).address == "hp1:7001"
    assert node.step(ip.LeaderSuspected, DATABASE).is_empty


def test_follower_holds_a_pre_vote_without_any_request_if_its_leaders_node_is_down() -> None:
    """A database without a leader can neither be repaired nor hibernate."""
    node = follower("p2")
    node.peer_goes_down("p1")

    assert pre_votes(node.advance(node.config.health_interval + ELECTION_RETRY))
    assert pre_votes(node.advance(node.config.health_interval)), "it goes on until it has a leader"


def test_follower_asks_with_each_heartbeat_whether_its_leader_still_leads() -> None:
    """A leader that has gone is as silent as a paused one."""
    node = serving_member("p2")

    effects = node.advance(node.config.health_interval)

    assert effects.recipients(ms.Following) == ["p1"]
    assert not pre_votes(effects)


@pytest.mark.parametrize(("process", "expected"), [("first", []), ("second", ["p1"])])
def test_follower_asks_at_once_if_its_leaders_node_has_restarted(
    process: str, expected: list[str]
) -> None:
    """That node never counted as down, but its rqlited has ended."""
    effects = follower("p2").receive_heartbeat("p1", process=process, life=2)

    assert effects.recipients(ms.Following) == expected


@pytest.mark.parametrize(
    ("state", "name", "expected"),
    [
        pytest.param(serving_member, "p1", [], id="leader"),
        pytest.param(serving_member, "p2", [DOES_NOT_LEAD], id="follower"),
        pytest.param(hibernating_member, "p1", [DOES_NOT_LEAD], id="hibernating"),
        pytest.param(hibernating_member, "p4", [DOES_NOT_LEAD], id="no member"),
    ],
)
def test_node_that_is_taken_for_the_leader_responds_only_if_it_does_not_lead(
    state: Any, name: str, expected: list[ms.PreVoteResponse]
) -> None:
    """The response makes the follower hold a pre-vote."""
    effects = state(name).receive(ms.Following((DATABASE,)), sender="p3")

    assert effects.sent(ms.PreVoteResponse) == expected


@pytest.mark.parametrize(("sender", "expected"), [("p1", True), ("p3", False)])
def test_follower_holds_a_pre_vote_at_once_if_its_leader_steps_aside(
    sender: str, expected: bool
) -> None:
    """That another member does not lead is no news."""
    effects = follower("p2").receive(DOES_NOT_LEAD, sender=sender)

    assert bool(pre_votes(effects)) == expected


# --- as a candidate -------------------------------------------------------------------------------


def test_candidate_campaigns_once_a_majority_of_the_members_supports_it() -> None:
    """``TimeoutNow`` skips Raft's own pre-vote, so a minority could depose a live leader."""
    node = leaderless_member("p2", record(phase="active", members=NODES, replicas=5))
    token = next_pre_vote(node)

    assert not node.receive(support(token), sender="p3").actions(fx.Campaign)
    assert not node.receive(support(token), sender="p3").actions(fx.Campaign)
    campaign = node.receive(support(token), sender="p5").action(fx.Campaign)

    assert campaign.supporters == ("hp3:7001", "hp5:7001")
    assert campaign.deadline == node.now + limits.CAMPAIGN_DELAY
    assert not node.receive(support(token), sender="p4").actions(fx.Campaign)


@pytest.mark.parametrize(
    ("sender", "age", "votes"),
    [
        pytest.param("p4", 0, True, id="from no member"),
        pytest.param("p3", 1, True, id="of an earlier round"),
        pytest.param("p3", 0, False, id="without an rqlited"),
    ],
)
def test_P80_response_is_no_support_if_it_is(sender: str, age: int, votes: bool) -> None:
    """Only a member that could vote counts, and old support may no longer bind it."""
    node = leaderless_member("p2")
    tokens = [next_pre_vote(node), next_pre_vote(node)]

    effects = node.receive(ms.PreVoteResponse(DATABASE, tokens[-1 - age], votes), sender=sender)

    assert not effects.actions(fx.Campaign)


def test_P80_response_that_names_a_leader_counts_only_once_that_leader_has_responded() -> None:
    """Until then the leader may be reading under the lease of that member."""
    node = leaderless_member("p2")
    token = next_pre_vote(node)

    assert not node.receive(support(token, naming="p1"), sender="p3").actions(fx.Campaign)
    from_p1 = ms.PreVoteResponse(DATABASE, token, votes=False)
    assert node.receive(from_p1, sender="p1").actions(fx.Campaign)


def test_P80_candidate_campaigns_only_with_its_own_support() -> None:
    """The others are a majority, but it still checks its leader, and may have promised a lease."""
    node = serving_member("p2", record(phase="active", members=NODES, replicas=5))
    began = node.step(ip.LeaderSuspected, DATABASE)
    (token,) = pre_votes(began)

    for peer in ("p3", "p4", "p5"):
        assert not node.receive(support(token), sender=peer).actions(fx.Campaign)

    assert check_ends(node, began, leads=False).actions(fx.Campaign)


def test_P80_candidate_does_not_vouch_for_a_leader_that_returns_during_its_campaign() -> None:
    """Its ``TimeoutNow`` may already be in rqlited's socket."""
    node, _ = campaigning_member()
    sees_leader(node, "p1")

    assert not vouches(node)


def test_candidate_that_has_not_campaigned_vouches_for_a_leader_that_returns() -> None:
    """Nobody but itself could use its own support, and it has left that round."""
    node = leaderless_member("p2")
    next_pre_vote(node)
    sees_leader(node, "p1")

    assert vouches(node)


def test_candidate_repeats_its_notice_until_its_campaign_times_out() -> None:
    """Its supporters would otherwise hold their own pre-votes, and end the campaign."""
    node, _ = campaigning_member()

    during = node.advance(limits.CAMPAIGN_TIMEOUT - 1)

    notices = limits.CAMPAIGN_TIMEOUT // limits.CAMPAIGN_NOTICE - 1
    assert during.messages == [("p1", CAMPAIGN_NOTICE), ("p3", CAMPAIGN_NOTICE)] * notices
    assert node.advance(1).messages == [("p1", DOES_NOT_LEAD), ("p3", DOES_NOT_LEAD)]


def test_candidate_that_has_lost_leaves_the_next_round_to_the_others() -> None:
    """One of them may have a longer log. The end of an earlier campaign says nothing about this
    one."""
    node, campaign = campaigning_member()
    assert node.step(ip.CampaignEnded, DATABASE, campaign.token - 1).is_empty

    effects = node.step(ip.CampaignEnded, DATABASE, campaign.token)

    assert effects.sent_one(ms.PreVoteResponse) == DOES_NOT_LEAD
    assert not pre_votes(effects)
    assert ELECTION_RETRY <= time_to_next_pre_vote(node) < 2 * ELECTION_RETRY


def test_candidate_that_has_won_ignores_the_end_of_its_campaign() -> None:
    """If it stepped aside, its followers would hold another election."""
    node, campaign = campaigning_member()
    sees_leader(node, "p2")

    effects = node.step(ip.CampaignEnded, DATABASE, campaign.token)
    effects += node.advance(limits.CAMPAIGN_TIMEOUT)

    assert not effects.sent(ms.PreVoteResponse) + effects.sent(ms.PreVoteRequest)


def test_late_end_of_a_campaign_does_not_end_the_round_of_another_candidate() -> None:
    """Each node numbers its own rounds, so two tokens can be equal."""
    node, campaign = campaigning_member()
    node.advance(limits.CAMPAIGN_TIMEOUT)
    assert supports(node, "p1", campaign.token)

    node.step(ip.CampaignEnded, DATABASE, campaign.token)

    assert not supports(node, "p3")


def test_unanswered_pre_votes_follow_each_other_at_once_and_then_at_random_intervals() -> None:
    """The first responses may only have been lost, but a partition can last for hours."""
    node = leaderless_member("p2")

    *first, later = [time_to_next_pre_vote(node) for _ in range(limits.PRE_VOTE_ROUNDS + 1)]

    assert set(first) == {PRE_VOTE_WINDOW}
    assert ELECTION_RETRY <= later < 2 * ELECTION_RETRY


def test_late_responses_double_the_window_up_to_a_limit_until_there_is_a_leader() -> None:
    """Slow machines would otherwise never elect one. Leases rely on the limit (P80)."""
    node = leaderless_member("p2")
    windows: list[int | None] = []
    for _ in range(limits.ELECTION_DOUBLINGS + 2):
        token = next_pre_vote(node)
        windows.append(node.time_until("election"))
        node.receive(support(token + 100), sender="p3")
    sees_leader(node, "p1")
    sees_leader(node, "")

    assert windows == [factor * PRE_VOTE_WINDOW for factor in (1, 2, 4, 8, 8)]
    assert time_to_next_pre_vote(node) == PRE_VOTE_WINDOW


# --- deposing a leader through the Raft ports -----------------------------------------------------


def member_that_deposes() -> ScriptedNode:
    """Return p2, which has just ordered a ``Depose``, because no node responds to its pre-votes."""
    node = leaderless_member("p2")
    for _ in range(limits.UNANSWERED_ROUNDS):
        next_pre_vote(node)
    effects = node.advance(PRE_VOTE_WINDOW)
    depose = (effects + next_timeout(node)).action(fx.Depose)
    assert (depose.addresses, depose.needed) == (("hp1:7001", "hp3:7001"), 1)
    return node


def test_P80_member_that_has_deposed_its_leader_campaigns_after_all_promises_have_ended() -> None:
    """No pre-vote has shown that the leases are over. A repeated report changes nothing."""
    node = member_that_deposes()
    node.rqlited_reports(ip.Deposed)

    assert not node.advance(2 * limits.LEASE_PROMISE - 1).actions(fx.Campaign)
    node.rqlited_reports(ip.Deposed)
    assert node.advance(1).actions(fx.Campaign)


def test_P80_success_of_a_depose_is_ignored_if_there_has_been_a_leader_since() -> None:
    """The members may have promised leases to that leader."""
    node = member_that_deposes()
    sees_leader(node, "p3")
    sees_leader(node, "")

    node.rqlited_reports(ip.Deposed)

    assert not node.advance(2 * limits.LEASE_PROMISE).actions(fx.Campaign)


def test_P80_success_of_a_depose_of_another_run_is_ignored() -> None:
    """It has ended a term that may be long past."""
    node = member_that_deposes()

    node.rqlited_reports(ip.Deposed, run=node.replica.process.run - 1)

    assert not node.advance(2 * limits.LEASE_PROMISE).actions(fx.Campaign)


@pytest.mark.parametrize("age", [0, 1], ids=["in time", "late"])
def test_candidate_whose_pre_votes_are_answered_deposes_nobody(age: int) -> None:
    """The other member still follows the leader, so only this one is cut off from it."""
    node = leaderless_member("p2")
    tokens = [next_pre_vote(node)]
    for _ in range(limits.UNANSWERED_ROUNDS - 1):
        tokens.append(next_pre_vote(node))
        node.receive(support(tokens[-1 - age], naming="p1"), sender="p3")

    assert not node.advance(3 * ELECTION_RETRY).actions(fx.Depose)


# --- as a member that responds --------------------------------------------------------------------


def test_follower_supports_a_candidate_only_after_its_check_of_the_leader_has_failed() -> None:
    """One member that is cut off must not depose a leader that the others reach. If the candidate
    does not win, this member has to try next."""
    node = follower("p3")
    began = node.receive(ms.PreVoteRequest(DATABASE, 1, "p1"), sender="p2")
    assert began.sent(ms.PreVoteResponse) == [support(naming="p1")]
    assert node.step(ip.LeaderChecked, DATABASE, token=999, leads=False).is_empty
    node.advance(node.config.leader_timeout)

    assert check_ends(node, began, leads=False).messages == [("p2", support())]
    assert time_to_next_pre_vote(node) == PRE_VOTE_WINDOW


def test_follower_whose_leader_passes_the_check_vouches_again_at_once() -> None:
    """Its response has named that leader, and so cannot elect anybody while it leads."""
    node = follower("p3")
    began = node.receive(ms.PreVoteRequest(DATABASE, 1, "p1"), sender="p2")

    assert check_ends(node, began, leads=True).is_empty
    assert vouches(node)


def test_member_that_has_lost_its_leader_during_a_successful_check_goes_on_electing() -> None:
    """If it counted as a follower, no timer would ever make it look for a leader."""
    node = follower("p3")
    began = node.receive(ms.PreVoteRequest(DATABASE, 1, "p1"), sender="p2")
    sees_leader(node, "")

    check_ends(node, began, leads=True)

    assert pre_votes(node.advance(ELECTION_RETRY))


def test_member_without_a_leader_supports_a_candidate_that_still_has_one() -> None:
    """That the leader was elected a moment ago does not matter once it is gone."""
    effects = leaderless_member("p3").receive(ms.PreVoteRequest(DATABASE, 1, "p1"), sender="p2")

    assert effects.messages == [("p2", support())]


@pytest.mark.parametrize(("age", "expected"), [(0, False), (ELECTION_RETRY, True)])
def test_pre_vote_of_the_leader_itself_shows_that_it_has_stepped_down(
    age: int, expected: bool
) -> None:
    """No check is needed. But just after an election, the request may be a late one."""
    node = serving_member("p3")
    node.advance(age)

    effects = node.receive(ms.PreVoteRequest(DATABASE, 1), sender="p1")

    assert (effects.all_actions, effects.messages) == ([], [("p1", support(naming="p1"))])
    assert bool(pre_votes(node.advance(PRE_VOTE_WINDOW))) == expected


@pytest.mark.parametrize(("suspected", "expected"), [("", False), ("p1", True)])
def test_new_leader_is_checked_only_for_a_candidate_that_knows_of_it(
    suspected: str, expected: bool
) -> None:
    """Any other candidate has started late, and is about to learn of the election."""
    effects = serving_member("p3").receive(ms.PreVoteRequest(DATABASE, 1, suspected), sender="p2")

    assert bool(effects.actions(fx.CheckLeader)) == expected


@pytest.mark.parametrize(("suspected", "resumes"), [("", True), ("p1", False)])
def test_P80_leader_never_responds_but_resumes_for_a_member_that_knows_no_leader(
    suspected: str, resumes: bool
) -> None:
    """A response would say that it serves no reads. Only Raft can tell the member who leads."""
    node = serving_member("p1")
    assert node.rqlited_reports(ip.UsageChanged, in_use=False).actions(fx.Pause)

    effects = node.receive(ms.PreVoteRequest(DATABASE, 1, suspected), sender="p2")

    assert not effects.messages
    assert bool(effects.actions(fx.Resume)) == resumes


def test_member_supports_one_candidate_at_a_time_and_no_outsider() -> None:
    """Two campaigns would split the votes, and a removed member must not depose anybody."""
    node = leaderless_member("p3")

    assert not supports(node, "p4")
    assert supports(node, "p2")
    assert not supports(node, "p1", token=2)
    assert not supports(node, "p2"), "a repeated request does not lengthen the round"
    assert supports(node, "p2", token=2)


@pytest.mark.parametrize(("first", "second"), [("p2", "p3"), ("p3", "p2")])
def test_member_that_still_checks_its_leader_switches_only_to_a_lower_candidate(
    first: str, second: str
) -> None:
    """The higher candidate gives way to the lower one too, so all settle on the same."""
    node = serving_member("p4", record(phase="active", members=NODES, replicas=5))
    node.advance(ELECTION_RETRY)
    assert responses(node, first)

    assert bool(responses(node, second)) == (second < first)


def test_candidate_gives_way_only_to_a_candidate_with_a_lower_id() -> None:
    """The higher one gets the request again, because it may have been asleep the first time."""
    node = leaderless_member("p2")
    token = next_pre_vote(node)

    effects = node.receive(ms.PreVoteRequest(DATABASE, 7), sender="p3")
    assert effects.messages == [("p3", ms.PreVoteRequest(DATABASE, token))]

    assert supports(node, "p1")
    assert not node.receive(support(token), sender="p3").actions(fx.Campaign)


def test_member_waits_for_a_campaign_until_its_candidate_gives_up() -> None:
    """A second campaign would end the first."""
    node = leaderless_member("p2")
    token = next_pre_vote(node)

    effects = node.receive(CAMPAIGN_NOTICE, sender="p3")
    effects += node.receive(support(token), sender="p1")
    effects += node.receive(support(token), sender="p3")
    effects += node.receive(DOES_NOT_LEAD, sender="p1")

    assert effects.is_empty
    assert pre_votes(node.receive(DOES_NOT_LEAD, sender="p3"))


def test_supporter_of_several_failed_campaigns_waits_a_random_time_before_its_own() -> None:
    """The lowest id wins a tie, so two members that cannot win could take turns for ever."""
    node = leaderless_member("p2")
    begins_at_once: list[bool] = []
    for _ in range(3):
        node.receive(CAMPAIGN_NOTICE, sender="p1")
        begins_at_once.append(bool(pre_votes(node.receive(DOES_NOT_LEAD, sender="p1"))))

    assert begins_at_once == [True, True, False]
    assert time_to_next_pre_vote(node) < ELECTION_RETRY


def test_member_that_takes_its_last_snapshot_still_supports_a_candidate() -> None:
    """Its rqlited votes until it gets SIGTERM."""
    node = member_that_voted_to_sleep("p3")
    node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, index=9), sender="p1")
    sees_leader(node, "")

    assert supports(node, "p2")


def test_late_notice_of_a_campaign_does_not_disturb_a_follower() -> None:
    """The campaign is over, and the leader needs this member for its lease."""
    node = follower("p2")

    assert node.receive(CAMPAIGN_NOTICE, sender="p3").is_empty
    assert vouches(node)


# --- while rqlited starts -------------------------------------------------------------------------


@pytest.mark.parametrize("order", [("p1", "p2"), ("p2", "p1")])
def test_starting_member_supports_the_lowest_candidate_once_its_rqlited_is_up(
    order: tuple[str, str],
) -> None:
    """It could not vote before. A wake then needs no second round."""
    node = waking_member("p3")
    for candidate in order:
        assert responses(node, candidate) == [ms.PreVoteResponse(DATABASE, 1, votes=False)]

    assert sees_leader(node, "").messages == [("p1", support())]
    assert not responses(node, "p2")


@pytest.mark.parametrize(("delay", "candidate"), [(0, "p1"), (PRE_VOTE_WINDOW, "p2")])
def test_starting_member_forgets_a_pre_vote_that_is_over(delay: int, candidate: str) -> None:
    """Its candidate has begun another, or its window has passed, so a response would not count."""
    node = waking_member("p3")
    responses(node, "p1")
    node.advance(delay)
    responses(node, candidate, token=2)

    assert sees_leader(node, "").messages == [(candidate, support(2))]


@pytest.mark.parametrize(
    ("others", "joins", "expected"),
    [(("p1",), True, True), (("p1",), False, False), (("p1", "p3"), True, False)],
    ids=["joins one voter", "restarts", "joins two voters"],
)
def test_member_that_joins_an_odd_number_of_voters_supports_a_candidate_before_it_is_up(
    others: tuple[str, ...], joins: bool, expected: bool
) -> None:
    """The record's majority needs it, but its rqlited is not up before a leader has admitted it."""
    node = serving_member("p2", record(phase="active", members=(*others, "p2")))
    node.rqlited_exits("data_missing" if joins else "crashed")
    if joins:
        token = node.advance(0).sent_one(ms.JoinRequest).token
        admitted = record_from_p1(phase="active", epoch=EPOCH + 2, stamp=Stamp(1, EPOCH + 2, 0))
        members = (*map(member, others), member("p2", join=3))
        node.receive(ms.JoinOrder(evolve(admitted, members=members), token, index=9), sender="p1")
    assert node.replica.process.state == "starting"

    assert supports(node, "p1") == expected


def test_starting_member_holds_its_own_pre_vote_if_an_earlier_one_has_ended() -> None:
    """That candidate no longer waits for a response."""
    node = waking_member("p3")
    responses(node, "p1")
    node.advance(PRE_VOTE_WINDOW)

    assert pre_votes(sees_leader(node, ""))


def test_P80_leader_whose_rqlited_has_crashed_responds_only_once_its_workers_have_no_lease() -> (
    None
):
    """Any response makes the support of its followers count."""
    node = serving_member("p1")
    lease = ms.LeaseResponse(node.now, (f"{DATABASE} 1 3 1",))
    assert node.receive(lease, sender="p2").actions(fx.LeaseGranted)
    node.rqlited_exits("crashed")

    assert not responses(node, "p2")
    node.worker_acks_gate()
    assert responses(node, "p2")


def test_leader_that_an_earlier_run_of_rqlited_reports_is_ignored() -> None:
    """The member would vouch for a leader that its present rqlited does not follow."""
    node = serving_member("p2")

    node.rqlited_reports(ip.LeaderChanged, run=node.replica.process.run - 1, leader="p3.")

    assert not vouches(node, "p3")


@pytest.mark.parametrize("name", ["p2", "p4"], ids=["hibernating", "no replica"])
@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (ip.LeaderChanged, (DATABASE, 0, "p1.")),
        (ip.LeaderSuspected, (DATABASE,)),
        (ip.LeaderChecked, (DATABASE, 1, False)),
        (ip.CampaignEnded, (DATABASE, 1)),
        (ip.Deposed, (DATABASE, 0)),
        (ip.LeaseWanted, (DATABASE,)),
        (ip.Received, ("p1", support())),
        (ip.Received, ("p1", CAMPAIGN_NOTICE)),
        (ip.Received, ("p1", ms.TransferRequest(DATABASE))),
    ],
)
def test_input_about_an_election_is_ignored_without_an_rqlited(
    name: str, kind: type, values: tuple[Any, ...]
) -> None:
    """It can still be on its way when the database hibernates, or the replica is removed."""
    node = hibernating_member(name) if name == "p2" else ready_node(name)

    assert node.step(kind, *values).is_empty


# --- nodes that should not lead -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("heartbeats", "rounds"),
    [
        pytest.param({}, limits.YIELDED_ROUNDS, id="the others can elect"),
        pytest.param({"p1": {"unhealthy": FULL_DISK}}, 3, id="one is unhealthy"),
        pytest.param(
            {"p1": {"decommissioning": True}, "p3": {"decommissioning": True}}, 3, id="both leave"
        ),
    ],
)
def test_R68_stopping_member_skips_a_few_rounds_as_a_candidate(
    heartbeats: dict[str, dict[str, Any]], rounds: int
) -> None:
    """It would have to hand over at once. But its log may be the only one that can win."""
    node = leaderless_member("p2")
    node.step(ip.Stopping)
    for peer, fields in heartbeats.items():
        node.receive_heartbeat(peer, **fields)

    effects = Output()
    while not pre_votes(effects):
        effects += next_timeout(node)

    assert effects.sent(ms.PreVoteResponse) == [DOES_NOT_LEAD] * 2 * (rounds - 1)


def test_P78_unhealthy_follower_leaves_the_check_of_its_leader_to_the_others() -> None:
    """Its requests may be slow through its own fault, and it should not win."""
    node = follower("p2")
    node.step(ip.DiskChanged, short=True)

    effects = node.step(ip.LeaderSuspected, DATABASE) + node.advance(ELECTION_RETRY)

    assert not effects.sent(ms.PreVoteRequest) + effects.sent(ms.PreVoteResponse)
    assert vouches(node)


def test_P82_degraded_only_member_campaigns_at_once() -> None:
    """Nobody else can lead."""
    node = waking_member("p1", record(members=("p1",), replicas=1))
    node.step(ip.DegradationChanged, "p1", "hung-disk")

    assert sees_leader(node, "").actions(fx.Campaign)


def test_P78_healthy_followers_try_in_turn_to_take_over_from_an_unhealthy_leader() -> None:
    """A check would find the leader alive, and two pre-votes at once would disturb each other."""
    first_turns: list[bool] = []
    for name in ("p2", "p3"):
        node = follower(name)
        effects = node.receive_heartbeat("p1", unhealthy=FULL_DISK) + node.advance(0)
        first_turns.append(bool(pre_votes(effects)))
        effects += node.advance(limits.RANK_DELAY // 2)
        effects += node.receive_heartbeat("p4")
        effects += node.advance(3 * limits.RANK_DELAY - limits.RANK_DELAY // 2)

        assert len(pre_votes(effects)) == 2, "a heartbeat does not move its turn"
        assert not effects.actions(fx.CheckLeader)

    assert sorted(first_turns) == [False, True]


@pytest.mark.parametrize(("name", "other"), [("p2", "p3"), ("p3", "p2")])
def test_P82_follower_that_stays_tries_first_to_take_over_from_a_degraded_leader(
    name: str, other: str
) -> None:
    """A member that is being decommissioned would have to hand over again."""
    node = follower(name)
    node.receive_heartbeat(other, decommissioning=True)

    effects = node.step(ip.DegradationChanged, "p1", "hung-disk") + node.advance(0)

    assert pre_votes(effects)


def test_P78_takeover_begins_without_a_heartbeat_if_an_unhealthy_member_is_elected() -> None:
    """It rejects every write until it is replaced."""
    node = leaderless_member("p2")
    node.receive_heartbeat("p1", unhealthy=FULL_DISK)
    sees_leader(node, "p1")

    assert pre_votes(node.advance(limits.RANK_DELAY))


def test_P78_takeover_ends_when_the_leader_recovers() -> None:
    """There is no reason left to roll back its transactions."""
    node = follower("p2")
    node.receive_heartbeat("p1", unhealthy=FULL_DISK)
    node.advance(0)

    node.receive_heartbeat("p1", unhealthy=None)

    assert not pre_votes(node.advance(2 * limits.RANK_DELAY))


def test_P78_unhealthy_leader_stays_if_the_healthy_members_are_no_majority() -> None:
    """The database cannot do without an unhealthy member anyway."""
    node = follower("p2")
    node.receive_heartbeat("p3", unhealthy=FULL_DISK)
    node.receive_heartbeat("p1", unhealthy=FULL_DISK)

    assert not pre_votes(node.advance(2 * limits.RANK_DELAY))


def test_P80_follower_of_an_unhealthy_leader_lets_its_promise_run_out_for_a_successor() -> None:
    """A leader with steady reads would otherwise renew its lease for ever."""
    node = follower("p3")
    assert vouches(node)
    node.step(ip.DegradationChanged, "p1", "hung-disk")

    assert responses(node, "p2") == [support(naming="p1")]
    node.advance(PRE_VOTE_WINDOW)
    assert not vouches(node)


# --- as the successor in a handover ---------------------------------------------------------------


def test_R68_invited_member_campaigns_with_the_support_of_its_leader() -> None:
    """It does not check that leader, which is alive. Once it leads, it announces its new load, so
    that the other nodes do not hand over too many leaders to it."""
    node = follower("p2")

    began = node.receive(ms.TransferRequest(DATABASE), sender="p1")

    (token,) = pre_votes(began)
    assert not began.actions(fx.CheckLeader)
    assert node.receive(ms.TransferRequest(DATABASE), sender="p1").is_empty
    assert node.receive(support(token), sender="p1").actions(fx.Campaign)
    assert sees_leader(node, "p2").sent_one(ms.Heartbeat).load.leaders == 1


def test_R68_invited_member_follows_again_if_its_leader_does_not_respond() -> None:
    """The leader has cancelled the handover, and needs this member for its lease."""
    node = follower("p2")
    node.receive(ms.TransferRequest(DATABASE), sender="p1")

    assert not pre_votes(node.advance(PRE_VOTE_WINDOW))
    assert vouches(node)


def test_R68_invitation_from_a_former_leader_is_ignored() -> None:
    """The present leader has not closed its gate."""
    assert follower("p2").receive(ms.TransferRequest(DATABASE), sender="p3").is_empty


def test_R68_member_on_probation_ignores_an_invitation() -> None:
    """Its node may soon be unhealthy again."""
    node = follower("p2")
    node.step(ip.DiskChanged, short=True)
    node.step(ip.DiskChanged, short=False)

    assert not pre_votes(node.receive(ms.TransferRequest(DATABASE), sender="p1"))


def test_R68_member_that_prepares_a_sleep_does_not_take_over() -> None:
    """Its gate is closed, so it could not serve the requests that wait."""
    node = draining_member("p2")
    finds_ports_open(node)

    effects = node.receive(ms.TransferRequest(DATABASE), sender="p1")
    effects += node.receive_heartbeat("p1", unhealthy=FULL_DISK)
    effects += node.advance(limits.RANK_DELAY)

    assert not pre_votes(effects)
