"""Ablations of membership changes: rebuild, replacement, decommission and resize."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from protocol import limits
from protocol.cluster import epochs, liveness, maintenance, rollback
from protocol.hibernate import seal, voting, wake
from protocol.ids import Peer
from protocol.inputs import VotersRemoved
from protocol.membership import change, join, observe, plan, schedule
from protocol.replica import admission, orphans, reconcile, startup
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import JoinRequest
from protocol.wire.records import Record
from sim.ablations.ablation import Ablation
from sim.ablations.switches import (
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


def silent_here(turn: Turn, _record: Record, peer: Peer) -> bool:
    return observe.is_dead(turn, peer)


def all_have_answered(_turn: Turn, replica: Replica, asked: PromiseRound) -> bool:
    return len(asked.statuses) == len(replica.record.joined)


def as_born(record: Record) -> int:
    return len(record.creation.members)


def nobody_awaited(_turn: Turn) -> tuple[()]:
    return ()


def no_waiters(_turn: Turn, _hosted: Replica) -> list[int]:
    return []


def _none_missed(*_given: object) -> set[str]:
    return set()


REBUILDING: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P54",
        "a member without a copy stays without one",
        handled_by(JoinRequest, nothing),
        ("diverged_replica_rebuilt", "disk_lost_and_rebuilt"),
    ),
    Ablation(
        "P51",
        "who is rebuilt joins beside its former self",
        replaced(change, "_remove_voters", remove_nobody),
        ("diverged_replica_rebuilt", "disk_lost_and_rebuilt"),
    ),
    Ablation(
        "F119",
        "a copy on which no rqlited lives is kept",
        replaced(limits, "DAMAGED", 1 << 30),
        ("replica_damaged",),
    ),
)

REPLACEMENT: Final[tuple[Ablation, ...]] = (
    Ablation(
        "R9",
        "a database keeps as many replicas as it was born with",
        replaced(Record, "wanted", property(as_born)),
        ("one_becomes_three", "three_become_five"),
    ),
    Ablation(
        "R68",
        "a member leaves before the others have their copies",
        replaced(plan, "_copying", never),
        ("decommission_slow_join",),
    ),
    Ablation(
        "F294",
        "a database falls asleep before its new member has joined",
        replaced(observe, "_joining", never),
        ("order_to_join_is_late",),
    ),
    Ablation(
        "P50",
        "a machine is replaced that most hear",
        replaced(observe, "_dead_for_most", silent_here),
        ("leader_misses_one",),
    ),
    Ablation(
        "P52",
        "a voter that no record names stays",
        replaced(change, "purge", nothing),
        ("joins_too_late",),
    ),
    Ablation(
        "R44",
        "a member that is gone stays a member",
        replaced(observe, "is_dead", never),
        ("replace", "replacement_dies", "no_room_then_room"),
    ),
    Ablation(
        "R68",
        "a node that is taken out of service keeps its databases",
        replaced(maintenance, "is_decommissioning", never),
        ("decommission", "decommission_while_asleep"),
    ),
    Ablation(
        "R68",
        "a leader that is taken out of service goes on leading",
        replaced(change, "_step_down", nothing),
        ("decommission",),
    ),
    Ablation(
        "R68",
        "who said goodbye is replaced like any other",
        replaced(maintenance, "expected", never),
        ("restart_on_purpose",),
    ),
    Ablation(
        "F153",
        "a leader leaves the lead to members that cannot go on without it",
        replaced(epochs, "_others_serve", always),
        ("decommission_two_beside_a_broken_one",),
    ),
    Ablation(
        "F154",
        "who is taken out of service leaves others that are no majority",
        replaced(plan, "_can_grow", always),
        ("decommission_while_a_node_is_down", "decommission_under_replicated"),
    ),
    Ablation(
        "F155",
        "a node that was restarted has forgotten who said goodbye",
        replaced(liveness, "_awaited", nobody_awaited),
        ("all_restart_on_purpose",),
    ),
    Ablation(
        "F68",
        "who is named again has no time to ask",
        replaced(change, "_restart_timeout", nothing),
        ("decommission_without_a_port",),
    ),
    Ablation(
        "R44",
        "who cannot make a copy keeps its place",
        replaced(limits, "COPY_WINDOW", 1 << 40),
        ("candidate_without_rqlited",),
    ),
    Ablation(
        "R44",
        "nothing is woken for a repair",
        replaced(schedule, "_wake", nothing),
        ("replace_while_asleep",),
    ),
    Ablation(
        "P53",
        "who was replaced keeps its copy",
        replaced(reconcile, "leave", no_waiters),
        ("returns_after", "returns_during_replacement"),
    ),
    Ablation(
        "R44",
        "who lost its copy of a sleeping database waits for a client",
        replaced(schedule, "_wake_unknown", nothing),
        ("disk_lost_while_asleep", "candidate_cut_off"),
    ),
    Ablation(
        "F303",
        "a node with a full disk offers room",
        replaced(admission, "disk_short", never),
        ("full_disk_offers_no_room",),
    ),
    Ablation(
        "F304",
        "a database falls asleep while a member has no vote",
        replaced(observe, "outvoted", never),
        ("vote_lost_before_a_sleep",),
    ),
    Ablation(
        "F304",
        "a sleep that is under way goes on when a member loses its vote",
        replaced(seal, "_check_voters", nothing),
        ("vote_lost_while_idle",),
    ),
    Ablation(
        "F318",
        "a leader waits for ever for the news that a copy is complete",
        replaced(schedule, "_poll_absent", nothing),
        ("caught_up_message_lost",),
    ),
    Ablation(
        "F337",
        "a late request for a copy throws a complete one away",
        replaced(change, "_outdated", never),
        ("join_request_comes_late",),
    ),
    Ablation(
        "F323",
        "a door stays closed for a sleep that a repair has overtaken",
        replaced(voting, "_overtaken", never),
        ("sleep_overtaken_by_a_repair",),
    ),
    Ablation(
        "F305",
        "a voter without a complete copy waits for a leader that needs its vote",
        replaced(join, "is_needed", never),
        ("needed_before_it_has_caught_up",),
    ),
    Ablation(
        "F305",
        "who has started by itself in vain waits for the end of that start",
        replaced(join, "started_alone", never),
        ("started_alone_without_a_vote",),
    ),
    Ablation(
        "F347",
        "a member that the others need goes back to the sleep from which it was woken",
        replaced(join, "may_start", never),
        ("damaged_replica_needed_for_a_wake", "incomplete_replica_needed_for_a_wake"),
    ),
    Ablation(
        "F348",
        "a member that cannot serve is not called to a wake",
        absent_not_called,
        ("damaged_replica_misses_the_wake",),
    ),
    Ablation(
        "F349",
        "a member without a copy waits for ever for others that sleep",
        replaced(startup, "_nobody_woke", never),
        ("wake_for_a_repair_is_lost",),
    ),
    Ablation(
        "F350",
        "members without a quorum wake each other for ever",
        replaced(wake, "_futile", never),
        ("two_wake_without_quorum",),
    ),
    Ablation(
        "F352",
        "a member whose start has failed before calls nobody who comes back",
        replaced(wake, "_too_few", always),
        ("wake_after_an_outage",),
    ),
    Ablation(
        "F307",
        "newcomers keep out the member without whose vote they cannot join",
        replaced(plan, "_too_early", never),
        ("candidates_before_their_turn",),
    ),
    Ablation(
        "F300",
        "nobody misses the data of a sleeping database",
        replaced(orphans, "_vanished", _none_missed),
        ("directory_lost_while_asleep",),
    ),
    Ablation(
        "R44",
        "a repair begins with a heartbeat only",
        replaced(schedule, "on_awake", nothing),
        ("awake_for_seconds",),
    ),
    Ablation(
        "P53",
        "who comes back without a vote stays without one",
        replaced(change, "_readmit", nothing),
        ("returns_without_a_vote",),
    ),
    Ablation(
        "F354",
        "who comes back without a vote waits for the next search for room",
        replaced(observe, "_newly_back", never),
        ("returns_after_the_search",),
    ),
    Ablation(
        "P51",
        "a node asks for more copies than it can make",
        replaced(join, "_recent_requests", never),
        ("many_lose_a_member",),
    ),
    Ablation(
        "F185",
        "the second member has a vote before it has a copy",
        replaced(plan, "_copies_first", never),
        ("second_replica_fails",),
    ),
    Ablation(
        "F68",
        "a newcomer that cannot ask keeps its place",
        replaced(limits, "CANDIDATE_TIMEOUT", 1 << 60),
        ("candidate_without_a_port",),
    ),
    Ablation(
        "F68",
        "what has no quorum is woken for a repair",
        replaced(schedule, "enough", always),
        ("two_of_three_dead",),
    ),
)

REBUILDING_BENEATH: Final[tuple[Ablation, ...]] = (
    Ablation(
        "F170",
        "a database stands still if a member fails while another one joins beside it",
        replaced(rollback, "_half", never),
    ),
    Ablation(
        "F187",
        "two members wait for the answer of a dead one",
        replaced(epochs, "_lost", all_have_answered),
    ),
    Ablation(
        "F190",
        "a repaired database stays awake as if a client had woken it",
        replaced(schedule, "_let_sleep", nothing),
    ),
    Ablation(
        "F189",
        "a database falls asleep before it has its missing copy",
        replaced(observe, "copy_due", never),
    ),
    Ablation("P53", "a copy that was begun starts by itself", write_nothing("joining/")),
    Ablation(
        "P53",
        "who was taken in twice stays with the first order",
        replaced(join, "follow", nothing),
    ),
    Ablation(
        "P6",
        "a member joins before a majority has stored the new list",
        replaced(change, "enough", always),
    ),
    Ablation("P54", "a copy serves before it has what the leader had", complete_at_once),
    Ablation(
        "P38",
        "one copy after the other is made and set aside",
        replaced(limits, "SET_ASIDE_PAUSE", 0),
    ),
    Ablation(
        "F329", "a node offers room for a copy of any size", replaced(admission, "fits", always)
    ),
    Ablation(
        "F333", "a member at a new address waits for ever", replaced(observe, "displaced", never)
    ),
    Ablation("F329", "a member begins a copy of any size", replaced(join, "too_large", never)),
)
"""Second lines of defence. No scenario gets to them, but a test of the engine alone notices
each."""
