"""Ablations of admission control."""

from __future__ import annotations

from typing import Final

from protocol import limits
from protocol.config import Config
from protocol.hibernate import current
from protocol.local import overload
from protocol.membership import startup
from protocol.reconfigure import sleepers
from protocol.replica import admission, election
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import always, nothing, replaced

MANY: Final = 10_000


def many(_config: Config) -> int:
    return MANY


def all_starts(state: NodeState) -> int:
    return state.config.starts


def requested(_turn: Turn, replica: Replica) -> bool:
    return replica.process.requested


def no_grace_period(*_: object) -> int:
    return 0


def any_request(turn: Turn, replica: Replica) -> bool:
    return turn.now < replica.sleep.requested_until


OVERLOAD: Final[tuple[Ablation, ...]] = (
    Ablation(
        "start-limit",
        "everything that clients request starts at once",
        replaced(Config, "starts", property(many, nothing)),
        UnitTest("replica/test_admission", "test_concurrent_starts_are_limited"),
    ),
    Ablation(
        "start-limit",
        "a node that lags runs as many starts as ever",
        replaced(overload, "start_slots", all_starts),
        UnitTest("replica/test_overload", "test_node_that_lags_runs_one_start_at_a_time"),
    ),
    Ablation(
        "start-limit",
        "a node that lags holds the pre-votes of all its databases at once",
        replaced(election, "_has_slot", always),
        UnitTest(
            "replica/test_slow_elections", "test_node_that_lags_holds_few_pre_votes_at_a_time"
        ),
    ),
    Ablation(
        "start-limit",
        "a node that lags checks the leader for each slow request",
        replaced(election, "_was_just_checked", nothing),
        UnitTest(
            "replica/test_slow_elections", "test_node_that_lags_rarely_checks_for_slow_requests"
        ),
    ),
    Ablation(
        "start-limit",
        "an overloaded node begins the next wake as soon as one has ended",
        replaced(limits, "COOLDOWN_LAGS", 0),
        UnitTest("replica/test_overload", "test_overloaded_node_pauses_between_wakes"),
    ),
    Ablation(
        "start-limit",
        "wakes begin at once, and wait for their starts afterwards",
        replaced(overload, "shortage", nothing),
        UnitTest(
            "replica/test_overload",
            "test_burst_of_wakes_is_served_and_a_standing_queue_rejects_with_nothing_changed",
        ),
    ),
    Ablation(
        "start-limit",
        "a wake begins before the eviction that it needs is certain",
        replaced(admission, "_is_stopping", always),
        UnitTest(
            "replica/test_admission",
            "test_database_keeps_its_seal_if_another_member_vetoes_the_eviction",
        ),
    ),
    Ablation(
        "running-limit",
        "a node that lags abandons a wake at the usual deadline",
        replaced(startup, "_is_delayed_by_lag", nothing),
        UnitTest(
            "replica/test_overload",
            "test_node_that_lags_finishes_a_slow_wake_before_it_begins_another",
        ),
    ),
    Ablation(
        "running-limit",
        "timeouts do not grow with the lag",
        replaced(Turn, "timeout", Turn.after),
        UnitTest("replica/test_overload", "test_node_that_lags_finishes_a_slow_hibernation"),
    ),
    Ablation(
        "running-limit",
        "a node that lags resumes databases in order to hibernate them",
        replaced(overload, "lags", nothing),
        UnitTest(
            "replica/test_leases", "test_paused_database_does_not_hibernate_while_its_nodes_lag"
        ),
    ),
    Ablation(
        "rejoin-slot",
        "a start that no client has requested waits behind all others",
        replaced(admission, "_urgent", requested),
        UnitTest("serve/test_room_rules", "test_start_without_a_client_evicts_after_a_delay"),
    ),
    Ablation(
        "crossed-wakes",
        "a start without a quorum keeps its slot",
        replaced(admission, "_preempt", nothing),
        "crossed_starts",
    ),
    Ablation(
        "half-empty",
        "a read wakes its database on a crowded node, and evicts another",
        replaced(current, "_is_half_empty", always),
        "reads_evict_nothing",
    ),
    Ablation(
        "spare-slots",
        "a full node evicts a database only when a write waits for its slot",
        replaced(admission, "_missing_spares", nothing),
        "spare_slots",
    ),
    Ablation(
        "spare-slots",
        "a start waits for evictions that the other members will reject",
        replaced(admission, "_must_sleep", any_request),
        "no_slot_to_spare",
    ),
    Ablation(
        "wake-cost",
        "a database hibernates after one timeout, whatever its wake costs",
        replaced(admission, "grace_period", no_grace_period),
        "huge_database_stays_awake",
    ),
    Ablation(
        "backlog",
        "a new node gets replicas at full speed while its clients wait",
        replaced(sleepers, "on_backlog", nothing),
        UnitTest(
            "balance/test_balance_rules", "test_backlog_of_the_new_node_pauses_the_moves_to_it"
        ),
    ),
)
