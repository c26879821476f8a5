"""Which node gets which place among the members, and which members must agree (P6, P50–P53)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.planner import observe
from protocol.report import advice
from protocol.turn import Turn
from protocol.wire import messages as ms
from protocol.wire.records import Member
from tests.protocol import stories
from tests.protocol.circumstances import (
    ADMITS,
    CLOSING,
    DECOMMISSIONING,
    HOUR,
    SYNCING,
    comes,
    down,
    exits,
    instead,
    member,
    recorded,
    voteless,
    wanted,
    without,
)
from tests.protocol.moments import (
    Change,
    Trial,
    ago,
    both,
    but,
    database,
    each,
    given,
    node,
    peer,
)
from tests.protocol.steps import (
    AS_IT_IS,
    POLLS,
    actions,
    at,
    candidate,
    expires,
    promises,
    record_update,
    sampled,
    twin,
    voter,
)


def dead(name: str) -> Change:
    """Make this node retired, and unreachable for every other node."""
    isolated = node(peers=each(reachable=lambda _, old: old - {name}))
    return both(down(name), isolated, node(retired=lambda _, old: old | {name}))


def is_decommissioning(name: str) -> Change:
    return peer(name, decommissioning=True)


def leading(*changes: Change) -> Trial:
    """Return p1 as the leader of a healthy database, with these changes applied."""
    trial = at(stories.falls_asleep, "p1", on=ip.Probed).when()
    both(*changes)(trial)
    return trial


def turn_of(trial: Trial) -> Turn:
    return Turn(trial.state, trial.now)


def join_requested_by(name: str, *changes: Change, raft: int = 7001, join: int = 0) -> Trial:
    """Let this member request a join, so that the leader p1 requests epoch 9."""
    trial = leading(*changes, database(reported=8))
    offer, stamp = Member(name, f"h{name}", raft, join), trial.replica.record.member(name).join
    request = ms.JoinRequest(trial.replica.incarnation, "a", offer, stamp)
    return trial.take(comes(name, request)).take(sampled())


def removed(trial: Trial) -> None:
    order = trial.first(fx.RemoveVoters)
    instead(ip.VotersRemoved, run=order.run, epoch=order.epoch, ok=True)(trial)


def stores(name: str) -> Change:
    return lambda trial: comes(name, ms.MembersStored(trial.replica.incarnation, 9, True))(trial)


def serves(name: str) -> Change:
    return promises(name, ready=True)


ALONE = both(without("p2"), without("p3"), database(voters=lambda _, old: old[:1]))
FIVE = both(voter("p4"), voter("p5"))


def test_P50_only_voting_members_count_as_witnesses_of_a_lost_node() -> None:
    def lost(*changes: Change) -> tuple[str, ...]:
        trial = leading(dead("p3"), peer("p2", reachable=frozenset({"p3"})), *changes)
        return observe.lost(turn_of(trial), trial.replica)

    assert lost(FIVE) == ("p3",)
    assert not lost(FIVE, down("p5"))
    assert not lost(candidate("p4"), voteless("p4", HOUR))


def test_leader_reports_a_member_without_a_vote() -> None:
    def kinds(*changes: Change) -> list[str]:
        trial = leading(*changes)
        return [finding.kind for finding in advice.local(trial.state, trial.now)]

    assert kinds() == []
    assert kinds(voteless("p3", 0)) == ["under-replicated"]


def test_R44_database_is_settled_only_with_exactly_the_wanted_number_of_staying_members() -> None:
    def settled(*changes: Change) -> bool:
        trial = leading(*changes)
        return observe.settled(turn_of(trial), trial.replica.record)

    assert settled()
    for why in (
        wanted(2),
        wanted(4),
        dead("p3"),
        is_decommissioning("p3"),
        both(voter("p4"), dead("p3")),
    ):
        assert not settled(why)


def test_replacement_copy_stays_due_for_a_limited_time_after_a_candidate_is_named() -> None:
    trial = leading(
        dead("p3"), candidate("p4"), down("p5"), database(woken_at=ago(limits.COPY_HOLD - 1))
    )
    assert observe.copy_due(turn_of(trial), trial.replica)
    trial.replica.process.woken_at -= 1
    assert not observe.copy_due(turn_of(trial), trial.replica)


def test_P6_member_removal_needs_a_majority_of_the_remaining_members() -> None:
    trial = leading(voter("p4"), database(reported=8)).take(POLLS).take(sampled())
    assert trial.due("change") == limits.REBUILD_WINDOW
    trial.take(serves("p4")).take(serves("p2"))
    assert [node_id[:2] for node_id in trial.first(fx.RemoveVoters).node_ids] == ["p4"]
    assert trial.take(removed).recipients(ms.StoreMembers) == ["p2", "p3"]
    assert trial.take(stores("p2")).emitted >= {"member left", "RecordUpdate"}


def test_P52_leader_abandons_a_join_at_its_deadline_or_when_its_rqlited_exits() -> None:
    trial = join_requested_by("p3", database(state="idle"))
    assert trial.due("change") == limits.REBUILD_WINDOW
    assert trial.replica.membership.requested_at == {"p3": trial.now}
    for end in (expires("change"), exits()):
        trial = join_requested_by("p3").take(end)
        assert (trial.replica.membership.change, trial.due("change")) == (None, None)


@pytest.mark.parametrize(
    ("listed", "raft", "join", "stamp"),
    [(4, 7001, 4, 4), (4, 7044, 4, 9), (4, 7001, 3, 9), (4, 7001, 0, 9), (0, 7001, 0, 9)],
)
def test_P54_joiner_keeps_its_node_id_only_for_a_partial_copy_at_its_listed_address(
    listed: int, raft: int, join: int, stamp: int
) -> None:
    trial = join_requested_by(
        "p3", member("p3", join=listed, store=""), voteless("p3", 0), raft=raft, join=join
    )
    assert len(trial.take(serves("p2")).first(fx.RemoveVoters).node_ids) == (stamp != listed)
    assert trial.take(removed).replica.record.member("p3") == Member("p3", "hp3", raft, stamp)


def test_additional_member_joins_only_if_a_majority_of_the_new_list_is_serving() -> None:
    def promised(*changes: Change) -> Trial:
        trial = join_requested_by("p4", candidate("p4"), wanted(4)).take(serves("p2"))
        assert not trial.emitted
        return trial.take(serves("p3"), *changes)

    assert not promised(down("p2"), candidate("p5")).emitted
    trial = promised().take(removed)
    assert not trial.take(stores("p2")).emitted
    assert trial.take(stores("p4")).recipients(ms.JoinOrder) == ["p4"]


def test_P51_one_of_four_members_can_rejoin_while_two_others_serve() -> None:
    trial = join_requested_by("p4", voter("p4"), wanted(4)).take(serves("p2")).take(promises("p3"))
    assert "RemoveVoters" in trial.emitted


def test_P6_joiner_and_waiting_candidate_do_not_count_towards_storing_the_member_list() -> None:
    trial = join_requested_by("p3", candidate("p4")).take(serves("p2")).take(removed)
    for void in ("p3", "p4"):
        assert not trial.take(stores(void)).emitted


@pytest.mark.parametrize("why", [wanted(2), wanted(3), both(wanted(1), DECOMMISSIONING)])
def test_second_member_gets_time_to_copy_and_keeps_its_copy_when_it_joins_again(
    why: Change,
) -> None:
    named = both(why, ALONE, candidate("p4"), candidate("p5"), member("p4", join=4))
    trial = join_requested_by("p4", named)
    assert trial.replica.membership.requested_at["p4"] == trial.now + limits.COPY_WINDOW
    assert [node_id[:2] for node_id in trial.first(fx.RemoveVoters).node_ids] == ["p4"]
    assert len(actions(trial, fx.RemoveVoters)) == 1
    assert not trial.take(removed).first(ms.JoinOrder).record.counts("p4")
    assert trial.emitted == {"JoinOrder"}
    order = join_requested_by("p4", named, join=4).take(removed).first(ms.JoinOrder)
    assert order.record.member("p4") == Member("p4", "hp4", 7001, 4)


def test_P52_stray_voters_are_removed_under_an_epoch_and_a_deadline() -> None:
    strays = "p3.former", "p9.late"
    trial = leading(database(voters=lambda _, old: (*old, *strays))).take(sampled())
    assert trial.due("change") == limits.REBUILD_WINDOW
    assert trial.take(serves("p2")).first(fx.RemoveVoters).node_ids == strays
    assert trial.due("change")
    assert (trial.take(removed).emitted, trial.due("change")) == (set(), None)


def test_R44_unneeded_candidate_is_removed_from_the_member_list() -> None:
    trial = leading(candidate("p4")).take(POLLS).take(sampled())
    assert trial.emitted == {"PromiseRequest", "replacing"}, "the leader waits for no offers"
    trial.take(serves("p2"))
    assert trial.first(ms.RecordUpdate).record.peers == ("p1", "p2", "p3")


def test_P51_no_member_is_removed_while_a_replacement_is_still_needed() -> None:
    trial = (
        leading(voter("p4"), is_decommissioning("p2"), is_decommissioning("p3"))
        .take(POLLS)
        .take(sampled())
    )
    assert "ReplacementNeeded" in trial.emitted


def test_R44_candidate_times_out_only_if_it_is_live_and_sent_no_join_request() -> None:
    def replaced(since: int, *changes: Change) -> bool:
        requested = database(
            membership=but(requested_at=lambda trial, _: {"p4": trial.now - since})
        )
        trial = leading(candidate("p4"), wanted(4), requested, *changes).take(POLLS).take(sampled())
        return "ReplacementNeeded" in trial.emitted

    assert replaced(limits.CANDIDATE_TIMEOUT)
    assert replaced(0, dead("p4"))
    assert not replaced(limits.CANDIDATE_TIMEOUT - 1)
    assert not replaced(HOUR, down("p4"))


def test_P50_follower_probes_for_the_leader_only_when_the_members_must_change() -> None:
    follows = database(leader=False)
    assert leading(dead("p3")).take(POLLS).due("repairs") == limits.REPAIR_POLL
    assert len(actions(leading(follows, dead("p3"), twin).take(POLLS), fx.Probe)) == 2
    for why in (AS_IT_IS, both(dead("p3"), CLOSING), both(dead("p3"), ADMITS)):
        assert leading(follows, why).take(POLLS).emitted <= {"replacing"}
    assert not leading(dead("p3"), down("p4"), down("p5")).take(POLLS).emitted


def test_R44_repair_starts_as_soon_as_the_database_is_awake() -> None:
    def polls(*changes: Change) -> bool:
        trial = leading(wanted(4), recorded(phase="hibernating"), *changes)
        return "Probe" in trial.take(record_update(phase="active")).emitted

    assert polls()
    for why in (
        wanted(3),
        SYNCING,
        node(config=but(starts=0)),
        node(peers=each(reachable=frozenset())),
    ):
        assert not polls(why)


def test_P51_join_order_uses_the_index_of_the_voter_removal_of_its_own_epoch() -> None:
    trial = join_requested_by("p4", candidate("p4"), dead("p3")).take(serves("p2"))
    assert not trial.take(removed, given(epoch=8)).emitted
    assert trial.take(given(epoch=9, applied=77)).recipients(ms.StoreMembers) == ["p2", "p4"]
    assert trial.take(stores("p2")).first(ms.JoinOrder).index == 77
    assert "member replaced" in trial.emitted
    has_copy = comes("p4", ms.ReplicaStatus(trial.replica.incarnation, 9, "active"))
    assert trial.take(has_copy).due("change") is None


def test_candidate_that_is_catching_up_is_not_a_stray_voter() -> None:
    copies = both(voter("p4"), member("p4", raft=0))
    assert leading(copies).take(sampled()).due("change") is None
    trial = leading(copies, database(voters=lambda _, old: (*old, "p9.late"))).take(sampled())
    assert trial.take(serves("p2")).first(fx.RemoveVoters).node_ids == ("p9.late",)
