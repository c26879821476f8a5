"""Ablations of the elections that nodes start themselves."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol import limits
from protocol.inputs import CampaignEnded, LeaderChecked, LeaderSuspected
from protocol.replica import election
from protocol.serve import routing
from protocol.state.replica import Replica
from protocol.state.rounds import Election
from protocol.turn import Turn
from protocol.wire.messages import Following
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import always, given_to, handled_by, nothing, replaced


def campaign_at_once(turn: Turn, replica: Replica, state: Election) -> None:
    if state.state == "following":
        election._fire(turn, replica, "doubt")
    election._fire(turn, replica, "pre_vote", election._new_round(turn, state, turn.me, 1))
    election._campaign(turn, replica, state, "it has not asked")


def never_reachable(turn: Turn, checked: LeaderChecked) -> None:
    election.on_checked(turn, evolve(checked, leads=False))


ELECTION: Final[tuple[Ablation, ...]] = (
    Ablation(
        "election",
        "no node starts an election",
        replaced(election, "_campaign", nothing),
        "election_at_once",
    ),
    Ablation(
        "election",
        "a member campaigns without a pre-vote",
        replaced(election, "_request_votes", campaign_at_once),
        "election_spares_a_live_leader",
    ),
    Ablation(
        "election",
        "a response of an earlier round counts",
        replaced(election, "_is_current", always),
        "election_stale_response",
    ),
    Ablation(
        "election",
        "a supporter does not wait for the end of the campaign",
        replaced(election, "_on_notice", nothing),
        "election_with_slow_flushes",
    ),
    Ablation(
        "election",
        "a candidate with a short log binds its supporters until its timeout",
        given_to(CampaignEnded, nothing),
        "election_short_log",
    ),
    Ablation(
        "election",
        "the timeouts never double",
        replaced(limits, "ELECTION_DOUBLINGS", 0),
        UnitTest("replica/test_slow_elections", "test_late_responses_lead_to_a_campaign"),
    ),
    Ablation(
        "failover",
        "a suspected leader counts as unreachable",
        given_to(LeaderChecked, never_reachable),
        "election_spares_a_live_leader",
    ),
    Ablation(
        "failover",
        "nobody checks the leader for a query that waits",
        given_to(LeaderSuspected, nothing),
        "failover_frozen",
    ),
    Ablation(
        "failover",
        "nobody checks a leader whose node is down",
        replaced(election, "_suspect_soon", nothing),
        "paused_leader_lost_unnoticed",
    ),
    Ablation(
        "failover",
        "a node does not say which databases it no longer leads",
        handled_by(Following, nothing),
        "leader_loses_its_data_unnoticed",
    ),
    Ablation(
        "failover",
        "no election happens without messages between the nodes",
        replaced(election, "_depose", nothing),
        "leader_dies_without_messages",
    ),
    Ablation(
        "election",
        "a failed campaign is not repeated",
        replaced(limits, "CAMPAIGN_TIMEOUT", 3600 * limits.SECOND),
        "campaign_is_lost",
    ),
    Ablation(
        "election",
        "a member that joins never holds a pre-vote",
        replaced(limits, "ELECTION_RETRY", 3600 * limits.SECOND),
        UnitTest(
            "replica/test_leases", "test_member_that_joins_holds_a_pre_vote_only_after_a_while"
        ),
    ),
    Ablation(
        "election",
        "a member that waits for a leader to admit it supports no pre-vote",
        replaced(election, "_joins_without_a_vote", nothing),
        "second_member_starts_slowly",
    ),
    Ablation(
        "failover",
        "a node whose leader has exited does not notify its followers",
        replaced(election, "step_aside", nothing),
        "leader_exits_unnoticed",
    ),
    Ablation(
        "forwarding",
        "a member's gateway tries the other members in the order of a hash",
        replaced(routing, "_known_leader", nothing),
        "known_leader_comes_first",
    ),
)
