"""Ablations of the elections that nodes start themselves."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol.inputs import LeaderChecked, LeaderSuspected
from protocol.replica import election
from protocol.state.replica import Replica
from protocol.state.rounds import Election
from protocol.turn import Turn
from protocol.wire.messages import PreVoteResponse
from tests.ablations.ablation import Ablation
from tests.ablations.switches import given_to, nothing, replaced


def campaign_at_once(turn: Turn, replica: Replica, state: Election) -> None:
    election._campaign(turn, replica, state, "it has not asked")


def never_reachable(turn: Turn, checked: LeaderChecked) -> None:
    election.on_checked(turn, evolve(checked, reachable=False))


def any_token(turn: Turn, state: Election, _response: PreVoteResponse) -> bool:
    return state.candidate == turn.me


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
        replaced(election, "_is_current", any_token),
        "election_stale_response",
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
        "R68",
        "a leader that steps down does not notify its followers",
        replaced(election, "_step_aside", nothing),
        "decommission_only_replica",
    ),
)
