"""Ablations of leases (P80), and of pauses and the checks of followers (P81)."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

from typing import Final

from protocol import limits
from protocol.inputs import LeaseWanted, UsageChanged
from protocol.local import gates
from protocol.reconfigure import fence
from protocol.replica import lease, pause
from protocol.state.replica import Replica
from protocol.state.rounds import Election
from protocol.turn import Turn
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import always, given_to, never, nothing, replaced

PROMISED_TO: Final = lease.promised_to


def one_follower(_turn: Turn, _replica: Replica, election: Election) -> int:
    return max(lease._vouched(election).values(), default=0)


def only_own_promise(turn: Turn, replica: Replica) -> str:
    return turn.me if PROMISED_TO(turn, replica) == turn.me else ""


def no_own_promise(turn: Turn, replica: Replica) -> str:
    promised_to = PROMISED_TO(turn, replica)
    return "" if promised_to == turn.me else promised_to


def has_exited(_turn: Turn, replica: Replica) -> bool:
    return replica.process.state == "none"


def usable_for_an_hour(_turn: Turn, requested_at: int) -> int:
    return requested_at + 3600 * limits.SECOND


def incarnation_alone(replica: Replica) -> str:
    return replica.incarnation


def _test(function: str) -> UnitTest:
    return UnitTest("replica/test_leases", function)


PAUSES: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P80",
        "a lease lasts longer than the promises",
        replaced(limits, "READ_LEASE", 60 * limits.SECOND),
        "paused_leader_cut_off",
    ),
    Ablation(
        "P80",
        "one follower is enough for a lease",
        replaced(lease, "_vouched_at", one_follower),
        "paused_minority",
    ),
    Ablation(
        "P80",
        "a restarted member supports a candidate despite its promise",
        replaced(lease, "promised_to", only_own_promise),
        "lease_outlasts_restarts",
    ),
    Ablation(
        "P80",
        "a leadership transfer does not wait for the promises",
        replaced(lease, "promised_to", only_own_promise),
        "lease_meets_a_transfer",
    ),
    Ablation(
        "P80",
        "a leader's node lets an election begin while its worker has a lease",
        replaced(lease, "promised_to", no_own_promise),
        "lease_in_a_stopped_worker",
    ),
    Ablation(
        "P80",
        "a fence does not wait for a worker's lease",
        replaced(fence, "has_stopped", has_exited),
        "lease_meets_a_restore",
    ),
    Ablation(
        "P80",
        "a leader that steps down leaves its workers their lease",
        replaced(lease, "revoke", nothing),
        _test("test_P80_former_leader_responds_only_when_its_workers_have_no_lease"),
    ),
    Ablation(
        "P80",
        "a boot forgets the promise",
        replaced(lease, "on_boot", nothing),
        _test("test_P80_restarted_node_keeps_the_promise_of_its_previous_process"),
    ),
    Ablation(
        "P80",
        "a boot forgets the support",
        replaced(lease, "on_boot", nothing),
        _test("test_P80_restarted_node_keeps_the_support_of_its_previous_process"),
    ),
    Ablation(
        "P80",
        "a member vouches while it checks its leader",
        replaced(lease, "_may_vouch", always),
        _test("test_P80_member_does_not_vouch_while_it_checks_its_leader"),
    ),
    Ablation(
        "P80",
        "a member vouches for its old leader just after it has supported another",
        replaced(lease, "note_support", nothing),
        _test("test_P80_member_that_has_supported_a_candidate_does_not_vouch_for_another"),
    ),
    Ablation(
        "P80",
        "a campaign may begin after its support has ended",
        replaced(lease, "support_usable_until", usable_for_an_hour),
        _test("test_P80_campaign_with_doubled_timeouts_begins_while_its_support_still_binds"),
    ),
    Ablation(
        "P80",
        "a member with another list of members counts for a lease",
        replaced(lease, "_name", incarnation_alone),
        _test("test_P80_lease_counts_only_members_with_the_same_list"),
    ),
    Ablation(
        "needless-resume",
        "default reads get no lease",
        given_to(LeaseWanted, nothing),
        "pause_and_resume",
    ),
    Ablation(
        "needless-resume",
        "a sole member gets no lease",
        given_to(LeaseWanted, nothing),
        "lease_of_a_sole_member",
    ),
    Ablation("P81", "nothing is paused", given_to(UsageChanged, nothing), "pause_and_resume"),
    Ablation(
        "P81",
        "a leader without a majority does not step down",
        replaced(pause, "_why_deposed", nothing),
        "leader_without_followers",
    ),
    Ablation(
        "P81",
        "a follower that was unreachable is not checked again",
        replaced(pause, "on_heartbeat", nothing),
        "follower_misses_a_write",
    ),
    Ablation(
        "P81",
        "a leader stays paused while a follower is behind",
        replaced(pause, "_is_behind", never),
        "follower_misses_a_write",
    ),
    Ablation(
        "P81",
        "a leader is paused while a candidate copies from it",
        replaced(pause, "_may_pause", always),
        _test("test_P81_leader_is_not_paused_while_a_candidate_copies"),
    ),
    Ablation(
        "P81",
        "a leader that is in use is checked only for a slow query on its own node",
        replaced(pause, "review", nothing),
        _test("test_P81_leader_in_use_checks_its_followers_with_each_heartbeat"),
    ),
    Ablation(
        "idle-checks",
        "a paused replica is probed four times per hibernation timeout",
        replaced(gates, "_rests", never),
        _test("test_paused_replica_is_probed_only_when_it_may_hibernate"),
    ),
    Ablation(
        "idle-checks",
        "a replica that is resumed is not probed before it may hibernate",
        replaced(gates, "resume_idle_checks", nothing),
        _test("test_replica_that_is_resumed_again_and_again_is_still_probed"),
    ),
)
