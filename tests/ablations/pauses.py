"""Ablations of the pause of a Raft group (P80)."""

# pyright: reportPrivateUsage=false

from __future__ import annotations

from types import SimpleNamespace
from typing import Final

from attrs import evolve

from protocol import limits
from protocol.ids import Peer
from protocol.inputs import ReadPaused, ResumeNeeded
from protocol.replica import pause, process
from protocol.state import rounds
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import ResumeOrder
from protocol.wire.records import LogEnd
from sim.rqlite.rqlited import Rqlited
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import always, given_to, nothing, replaced

PROMISED: Final = pause.promised
RESUME_OTHERS: Final = pause.resume_others


def stop_anywhere(rqlited: Rqlited, _end: LogEnd) -> bool:
    rqlited._stop()
    return True


def read_by_lease(turn: Turn, read: ReadPaused) -> None:
    pause.on_read(turn, evolve(read, strong=False))


def one_follower(state: rounds.Pause) -> int:
    return max(state.confirmed.values(), default=0)


def promised_unless_paused(turn: Turn, replica: Replica) -> bool:
    return replica.process.pause is None and PROMISED(turn, replica)


def promised_while_paused(turn: Turn, replica: Replica) -> bool:
    return replica.process.pause is not None and PROMISED(turn, replica)


def no_time(_turn: Turn, _replica: Replica) -> int:
    return 0


def from_anybody(state: rounds.Pause, _sender: Peer, order: ResumeOrder) -> bool:
    return order.at >= state.asked_at


def of_any_age(state: rounds.Pause, sender: Peer, _order: ResumeOrder) -> bool:
    return sender == state.leader


def only_in_a_campaign(turn: Turn, replica: Replica) -> None:
    if replica.process.state == "resuming":
        RESUME_OTHERS(turn, replica)


def order_at_once(turn: Turn, replica: Replica, peer: Peer) -> None:
    turn.send(peer, ResumeOrder(replica.incarnation, turn.now))


def resume_for_a_read(turn: Turn, read: ReadPaused) -> None:
    pause.on_needed(turn, ResumeNeeded(read.now, read.incarnation))


PAUSES: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P80",
        "a follower pauses wherever its log ends",
        replaced(Rqlited, "stop_at", stop_anywhere),
        "pause_request_comes_late",
    ),
    Ablation(
        "P80",
        "a confirmation never expires",
        replaced(limits, "PAUSE_LEASE", 60 * limits.SECOND),
        "paused_leader_cut_off",
    ),
    Ablation(
        "P80",
        "a strong read uses a confirmation that is older than the read",
        given_to(ReadPaused, read_by_lease),
        UnitTest(
            "replica/test_pause",
            "test_P80_strong_read_needs_a_confirmation_that_is_newer_than_the_read",
        ),
    ),
    Ablation(
        "P80",
        "the confirmation of one follower is enough",
        replaced(pause, "_confirmed_at", one_follower),
        "paused_minority",
    ),
    Ablation(
        "P80",
        "a member continues despite its promise",
        replaced(pause, "promised", promised_unless_paused),
        "paused_follower_leaves",
    ),
    Ablation(
        "P80",
        "a member starts despite its promise",
        replaced(pause, "promised", promised_while_paused),
        "paused_rqlited_killed",
    ),
    Ablation(
        "P80",
        "a member is killed despite its promise",
        replaced(process, "_promise_left", no_time),
        "paused_database_dropped",
    ),
    Ablation(
        "P80",
        "a boot forgets the promise",
        replaced(pause, "on_boot", nothing),
        UnitTest(
            "cluster/test_rollback",
            "test_P80_checked_store_still_keeps_the_pause_promise_of_its_previous_process",
        ),
    ),
    Ablation(
        "P80",
        "any member's order ends the promise",
        replaced(pause, "_ends_promise", from_anybody),
        "paused_follower_leaves",
    ),
    Ablation(
        "P80",
        "an order from an earlier pause ends the promise",
        replaced(pause, "_ends_promise", of_any_age),
        UnitTest(
            "replica/test_pause", "test_P80_order_from_an_earlier_pause_waits_for_the_promise"
        ),
    ),
    Ablation(
        "election",
        "a paused leader campaigns without a majority",
        replaced(pause, "_has_majority", always),
        "paused_leader_returns",
    ),
    Ablation(
        "election",
        "a paused follower does not check its leader's node",
        replaced(pause, "check_leader", nothing),
        "pause_request_lost",
    ),
    Ablation(
        "election",
        "a late response lets a member continue before its turn",
        replaced(pause, "_release", order_at_once),
        UnitTest("replica/test_pause", "test_campaign_resumes_a_bare_majority_first"),
    ),
    Ablation(
        "resume",
        "a write resumes nothing",
        given_to(ResumeNeeded, nothing),
        "pause_and_resume",
    ),
    Ablation(
        "needless-resume",
        "a read resumes its database",
        given_to(ReadPaused, resume_for_a_read),
        "paused_followers_slow",
    ),
    Ablation(
        "stuck-pause",
        "a lost request for a pause is not repeated",
        replaced(pause, "_request_missing", nothing),
        "pause_request_lost",
    ),
    Ablation(
        "stuck-pause",
        "a lost order to resume is not repeated",
        replaced(pause, "resume_others", only_in_a_campaign),
        "resume_order_lost",
    ),
    Ablation(
        "stuck-pause",
        "followers stay paused when their leader's node is down",
        replaced(pause, "liveness", SimpleNamespace(is_live=always)),
        "paused_leader_lost_unnoticed",
    ),
    Ablation(
        "stuck-pause",
        "a member stays paused when the members have changed",
        replaced(pause, "_members_changed", nothing),
        UnitTest(
            "replica/test_pause", "test_paused_member_continues_when_the_members_have_changed"
        ),
    ),
    Ablation(
        "stuck-pause",
        "followers stay paused when their leader's node restarts",
        replaced(pause, "on_heartbeat", nothing),
        "paused_leader_restarts",
    ),
)
