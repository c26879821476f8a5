"""Ablations of membership changes: rebuild, replacement, decommission and resize."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from protocol import limits
from protocol.cluster import epochs, liveness, maintenance, rollback
from protocol.dispatch import reconcile, schedule
from protocol.hibernate import seal, voting, wake
from protocol.ids import Peer
from protocol.inputs import VotersRemoved
from protocol.membership import change, join, startup, unhealthy
from protocol.planner import observe, plan, steps
from protocol.reconfigure import sleepers
from protocol.replica import orphans, pause
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import JoinRequest
from protocol.wire.records import Record
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import (
    Switch,
    always,
    handled_by,
    never,
    nothing,
    replaced,
    write_nothing,
)


def remove_nobody(turn: Turn, replica: Replica, epoch: int, _voters: tuple[str, ...]) -> None:
    removed = VotersRemoved(turn.now, replica.incarnation, replica.process.run, epoch, ok=True)
    change.on_removed(turn, replica, removed)


def complete_at_once() -> Switch:
    complete = join.complete

    def hasty(turn: Turn, replica: Replica, _applied: int) -> bool:
        return complete(turn, replica, replica.membership.awaited)

    return patch.object(join, "complete", hasty)


def absent_not_called() -> Switch:
    call = wake.call_sleeper

    def choosy(turn: Turn, replica: Replica, peer: Peer, slept: int) -> None:
        if peer not in replica.membership.absent:
            call(turn, replica, peer, slept)

    return patch.object(wake, "call_sleeper", choosy)


def dead_here(turn: Turn, _record: Record, peer: Peer) -> bool:
    return observe.is_dead(turn, peer)


def all_have_answered(_turn: Turn, replica: Replica, asked: PromiseRound) -> bool:
    return len(asked.statuses) == len(replica.record.joined)


def as_created(record: Record) -> int:
    return len(record.creation.members)


def nobody_awaited(_turn: Turn) -> tuple[()]:
    return ()


def no_waiters(_turn: Turn, _replica: Replica) -> list[int]:
    return []


def _none_missed(*_given: object) -> set[str]:
    return set()


REBUILDING: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P54",
        "a member without data is never rebuilt",
        handled_by(JoinRequest, nothing),
        "diverged_replica_rebuilt",
    ),
    Ablation(
        "P51",
        "a rebuilt member joins beside its old voter",
        replaced(change, "_remove_voters", remove_nobody),
        "diverged_replica_rebuilt",
    ),
    Ablation(
        "corrupt-replica",
        "a replica on which rqlited always dies is kept",
        replaced(limits, "DAMAGED", 1 << 30),
        "replica_damaged",
    ),
    Ablation(
        "needed-for-quorum",
        "a damaged replica waits for a rebuild, and never tries to start again",
        replaced(limits, "REBUILD_TRIES", 1 << 30),
        "damaged_snapshot_while_a_member_is_down",
    ),
    Ablation(
        "P71",
        "a replica starts before the other members have checked its store",
        replaced(rollback, "may_start", always),
        "rollback_witness_is_late",
    ),
    Ablation(
        "P71",
        "a replica starts before a witness that has just returned has checked its store",
        replaced(rollback, "await_again", nothing),
        UnitTest(
            "cluster/test_rollback",
            "test_P71_wake_by_a_returning_witness_starts_no_replica_before_its_check",
        ),
    ),
    Ablation(
        "P71",
        "a rolled-back member votes",
        replaced(rollback, "is_rolled_back", never),
        "directory_rolled_back",
    ),
    Ablation(
        "P71",
        "a rollback to a time without promises is not noticed",
        replaced(rollback, "count_time", nothing),
        "directory_rolled_back",
    ),
)

REPLACEMENT: Final[tuple[Ablation, ...]] = (
    Ablation(
        "R9",
        "a database keeps as many replicas as it was created with",
        replaced(Record, "wanted", property(as_created)),
        "one_becomes_three",
    ),
    Ablation(
        "R68",
        "a member leaves before the others have caught up",
        replaced(steps, "_copying", never),
        "decommission_slow_join",
    ),
    Ablation(
        "awake-for-join",
        "a database falls asleep before its new member has joined",
        replaced(observe, "_joining", never),
        "order_to_join_is_late",
    ),
    Ablation(
        "P50",
        "a node that most can reach is replaced",
        replaced(observe, "dead_for_most", dead_here),
        "leader_misses_one",
    ),
    Ablation(
        "P52",
        "a voter that no record names stays",
        replaced(change, "purge", nothing),
        "joins_too_late",
    ),
    Ablation(
        "R44",
        "a dead member stays a member",
        replaced(observe, "is_dead", never),
        "replace",
    ),
    Ablation(
        "R68",
        "a decommissioning node keeps its databases",
        replaced(maintenance, "is_decommissioning", never),
        "decommission",
    ),
    Ablation(
        "R68",
        "a decommissioning leader does not hand over",
        replaced(change, "_hand_over", nothing),
        "decommission",
    ),
    Ablation(
        "R68",
        "a node that announced its restart is replaced like any other",
        replaced(maintenance, "expected", never),
        "restart_on_purpose",
    ),
    Ablation(
        "decommission-leader",
        "a leader leaves the lead to members that cannot go on without it",
        replaced(epochs, "_others_serve", always),
        "decommission_two_beside_a_broken_one",
    ),
    Ablation(
        "decommission-majority",
        "a decommissioning member leaves others that are no majority",
        replaced(plan, "_can_grow", always),
        "decommission_while_a_node_is_down",
    ),
    Ablation(
        "announced-restart",
        "a restarted node forgets which restarts were announced",
        replaced(liveness, "_awaited", nobody_awaited),
        "all_restart_on_purpose",
    ),
    Ablation(
        "replacement-retry",
        "a candidate that is named again gets no new timeout",
        replaced(change, "_restart_timeout", nothing),
        "decommission_without_a_successor",
    ),
    Ablation(
        "R44",
        "a candidate that cannot catch up keeps its place",
        replaced(limits, "COPY_WINDOW", 1 << 40),
        "candidate_without_rqlited",
    ),
    Ablation(
        "R44",
        "a hibernating database is not repaired",
        replaced(sleepers, "begin", nothing),
        "replace_while_asleep",
    ),
    Ablation(
        "P53",
        "a replaced member keeps its replica",
        replaced(reconcile, "leave", no_waiters),
        UnitTest(
            "membership/test_replacement",
            "test_P53_replaced_member_sets_its_replica_aside_when_it_returns",
        ),
    ),
    Ablation(
        "R44",
        "a lost replica of a sleeping database is not rebuilt until a client comes",
        replaced(sleepers, "_report_missing", nothing),
        "disk_lost_while_asleep",
    ),
    Ablation(
        "sleep-needs-voters",
        "a database falls asleep while a member has no vote",
        replaced(observe, "outvoted", never),
        "vote_lost_before_a_sleep",
    ),
    Ablation(
        "sleep-needs-voters",
        "a sleep that is under way goes on when a member loses its vote",
        replaced(seal, "_check_voters", nothing),
        "vote_lost_while_idle",
    ),
    Ablation(
        "unfinished-change",
        "a record loses its last candidate while a member has no vote",
        replaced(steps, "_unfinished", never),
        "asleep_without_a_vote",
    ),
    Ablation(
        "unfinished-change",
        "a candidate does not finish a replacement whose member has recovered",
        replaced(steps, "_half_replaced", nothing),
        "power_cut_during_replacement",
    ),
    Ablation(
        "unfinished-change",
        "the term of a member without a vote deposes the leader",
        replaced(pause, "_is_voter", always),
        "voteless_member_campaigns",
    ),
    Ablation(
        "lost-caught-up",
        "a leader waits for ever for the message that a replica has caught up",
        replaced(schedule, "_poll_absent", nothing),
        "caught_up_message_lost",
    ),
    Ablation(
        "late-join-request",
        "a late join request discards a complete replica",
        replaced(change, "_outdated", never),
        "join_request_comes_late",
    ),
    Ablation(
        "repair-reopens-gate",
        "a gate stays closed for a sleep that a repair has overtaken",
        replaced(voting, "_overtaken", never),
        "sleep_overtaken_by_a_repair",
    ),
    Ablation(
        "incomplete-voter",
        "a voter that has not caught up waits for a leader that needs its vote",
        replaced(join, "is_needed", never),
        "needed_before_it_has_caught_up",
    ),
    Ablation(
        "incomplete-voter",
        "a member that started alone without a vote waits for the end of that start",
        replaced(join, "started_alone", never),
        "started_alone_without_a_vote",
    ),
    Ablation(
        "needed-for-quorum",
        "a member that the others need goes back to the sleep from which it was woken",
        replaced(join, "may_start", never),
        "damaged_replica_needed_for_a_wake",
    ),
    Ablation(
        "wake-all-members",
        "a member that cannot serve is not called to a wake",
        absent_not_called,
        "damaged_replica_misses_the_wake",
    ),
    Ablation(
        "lone-wake",
        "a member without data waits for ever for others that sleep",
        replaced(startup, "_nobody_woke", never),
        "awake_alone_without_a_replica",
    ),
    Ablation(
        "wake-loop",
        "members without a quorum wake each other for ever",
        replaced(wake, "_futile", never),
        "two_wake_without_quorum",
    ),
    Ablation(
        "wake-after-outage",
        "a member whose start has failed before wakes no member that returns",
        replaced(wake, "_too_few", always),
        "wake_after_an_outage",
    ),
    Ablation(
        "voter-joins-first",
        "candidates keep out the member without whose vote they cannot join",
        replaced(steps, "_too_early", never),
        "candidates_before_their_turn",
    ),
    Ablation(
        "lost-directory",
        "nobody misses the data of a sleeping database",
        replaced(orphans, "_vanished", _none_missed),
        "directory_lost_while_asleep",
    ),
    Ablation(
        "R44",
        "a repair begins with a heartbeat only",
        replaced(schedule, "on_awake", nothing),
        "awake_for_seconds",
    ),
    Ablation(
        "P53",
        "a member that returns without a vote stays without one",
        replaced(change, "_readmit", nothing),
        "returns_without_a_vote",
    ),
    Ablation(
        "returned-member",
        "a member that returns without a vote waits for the next search for room",
        replaced(observe, "_newly_back", never),
        "returns_after_the_search",
    ),
    Ablation(
        "P51",
        "a node requests more joins than it can run",
        replaced(join, "_recent_requests", never),
        "many_lose_a_member",
    ),
    Ablation(
        "vote-after-data",
        "the second member has a vote before it has the data",
        replaced(steps, "_copies_first", never),
        "second_replica_fails",
    ),
    Ablation(
        "replacement-retry",
        "a candidate that cannot request a join keeps its place",
        replaced(limits, "CANDIDATE_TIMEOUT", 1 << 60),
        "candidate_at_its_limit",
    ),
    Ablation(
        "failure-during-join",
        "a database stalls if a member fails while another one joins beside it",
        replaced(rollback, "_half", never),
        UnitTest(
            "cluster/test_maintenance",
            "test_decommission_survives_a_member_failure_during_the_join",
        ),
    ),
    Ablation(
        "epoch-contention",
        "two members wait for the answer of a dead one",
        replaced(epochs, "_lost", all_have_answered),
        UnitTest(
            "membership/test_replacement",
            "test_rivals_for_one_epoch_do_not_wait_for_a_dead_third_member",
        ),
    ),
    Ablation(
        "awake-for-repair",
        "a database falls asleep before it has its missing replica",
        replaced(observe, "copy_due", never),
        UnitTest(
            "membership/test_replacement",
            "test_database_stays_awake_while_a_replacement_replica_is_due",
        ),
    ),
    Ablation(
        "P53",
        "an incomplete replica starts by itself",
        write_nothing("joining/"),
        UnitTest(
            "membership/test_rebuild", "test_P53_partial_copy_always_starts_with_join_addresses"
        ),
    ),
    Ablation(
        "P53",
        "a member that was admitted twice follows the first order",
        replaced(join, "follow", nothing),
        UnitTest(
            "membership/test_rebuild",
            "test_P53_member_admitted_twice_concurrently_follows_the_record",
        ),
    ),
    Ablation(
        "P6",
        "a member joins before a majority has stored the new list",
        replaced(change, "enough", always),
        UnitTest(
            "membership/test_rebuild",
            "test_P6_member_joins_only_after_a_majority_stored_the_new_list",
        ),
    ),
    Ablation(
        "P54",
        "a replica serves before it has what the leader had",
        complete_at_once,
        UnitTest(
            "membership/test_rebuild",
            "test_rebuilt_replica_serves_once_it_has_caught_up_with_the_leader",
        ),
    ),
    Ablation(
        "P38",
        "one replica after the other is rebuilt and set aside",
        replaced(limits, "SET_ASIDE_PAUSE", 0),
        UnitTest(
            "hibernate/test_seal",
            "test_P38_database_sleeps_without_a_member_whose_replicas_keep_diverging",
        ),
    ),
    Ablation(
        "replica-size",
        "a node offers room for a replica of any size",
        replaced(unhealthy, "promise_space", always),
        UnitTest(
            "membership/test_replacement",
            "test_node_offers_no_room_for_a_copy_that_would_fill_its_disk",
        ),
    ),
    Ablation(
        "replica-size",
        "a member begins to rebuild a replica of any size",
        replaced(join, "too_large", never),
        UnitTest(
            "membership/test_replacement", "test_member_whose_new_disk_is_too_small_waits_for_room"
        ),
    ),
)
"""Second lines of defence. No scenario gets to them, but a test of the engine alone notices
each."""
