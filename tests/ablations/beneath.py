"""Ablations of the engine's second lines of defence, which no scenario reaches.

Some are behind other guards of promises, records, names and votes. Some cover what the simulator
does not model: the loss of one replica without its disk. Others need a
message or disk to be lost at one exact moment. So the proof of each is a unit test.
"""

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol.cluster import (
    directory,
    directory_sync,
    epochs,
    known_nodes,
    replica_status,
    rollback,
)
from protocol.create import coordinator
from protocol.dispatch import boot, requests
from protocol.hibernate import voting, wake
from protocol.ids import Dot, Peer
from protocol.local import promises
from protocol.serve import sealed
from protocol.turn import Turn
from protocol.wire.messages import CreateRequest, ReplicaStatusRequest, SyncDone
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.creation import as_requested
from tests.ablations.switches import (
    all_members,
    always,
    commit_with_any_promise,
    handled_by,
    later_phase,
    never,
    never_send,
    nothing,
    of_any_closing,
    replaced,
    version_below,
    version_in,
)


def only_send_status(turn: Turn, sender: Peer, message: ReplicaStatusRequest) -> None:
    replica_status.send(turn, sender, message.incarnation)


def done_after_one_round(turn: Turn, sender: Peer, done: SyncDone) -> None:
    directory_sync.on_sync_done(turn, sender, evolve(done, rest=None))


def see_only_new_dots(turn: Turn, dot: Dot) -> None:
    if turn.state.context.add(dot):
        turn.write_seen(dot.store)


BENEATH: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P10",
        "a drop that was overtaken by a request costs an answer",
        never_send(CreateRequest),
        UnitTest(
            "replica/test_lifecycle_across_nodes",
            "test_P10_creation_request_that_overtakes_a_drop_is_retried",
        ),
    ),
    Ablation(
        "P33",
        "a member that runs without a quorum wakes no others",
        replaced(wake, "insist", nothing),
        UnitTest(
            "hibernate/test_sleep_under_faults",
            "test_P33_member_running_without_a_quorum_wakes_the_others",
        ),
    ),
    Ablation(
        "P5",
        "a fenced epoch is written in",
        replaced(promises, "next_version", version_in),
        UnitTest(
            "cluster/test_promises", "test_P5_epoch_superseded_during_its_promise_round_is_not_used"
        ),
    ),
    Ablation(
        "P5",
        "an epoch below the record's is written in",
        version_below,
        UnitTest("cluster/test_promises", "test_P5_epoch_below_that_of_the_record_is_not_used"),
    ),
    Ablation(
        "P3",
        "no epoch is fenced",
        replaced(promises, "fence", nothing),
        UnitTest(
            "replica/test_lifecycle", "test_query_during_the_drain_vetoes_and_is_served_at_once"
        ),
    ),
    Ablation(
        "P11",
        "a creation is stored beside a live database",
        replaced(coordinator, "living_other", nothing),
        UnitTest(
            "cluster/test_promises",
            "test_P11_P10_node_that_knows_a_live_database_stores_no_other_creation_of_its_name",
        ),
    ),
    Ablation(
        "P11",
        "what a lost store has promised counts",
        replaced(known_nodes, "counts", always),
        UnitTest(
            "create/test_creation",
            "test_P62_creation_stored_by_a_lost_store_no_longer_counts",
        ),
    ),
    Ablation(
        "P11",
        "a coordinator that lost its disk reuses an attempt",
        replaced(coordinator, "_unused", as_requested),
        UnitTest(
            "create/test_creation", "test_P11_coordinator_that_lost_its_disk_reuses_no_attempt"
        ),
    ),
    Ablation(
        "H6",
        "a creation is stored before a majority holds its origin",
        replaced(coordinator, "_origin_held", always),
        UnitTest(
            "create/test_bootstrap",
            "test_H6_creation_leaves_nothing_if_only_a_minority_fetches_its_origin",
        ),
    ),
    Ablation(
        "P61",
        "a node that got a sync response does not count as joined",
        replaced(known_nodes, "may_join", nothing),
        UnitTest(
            "create/test_creation",
            "test_P61_joining_node_counts_peers_that_may_have_joined_unnoticed",
        ),
    ),
    Ablation(
        "P61",
        "the first round counts as the whole directory",
        handled_by(SyncDone, done_after_one_round),
        UnitTest(
            "cluster/test_many_databases",
            "test_P61_directory_counts_after_its_last_round_and_only_whole_stores_move_the_cursor",
        ),
    ),
    Ablation(
        "P61",
        "a response counts as complete although records did not fit",
        replaced(directory_sync, "_omitted", nothing),
        UnitTest(
            "cluster/test_directory_sync_rules",
            "test_P61_records_that_did_not_fit_into_a_response_are_requested_again",
        ),
    ),
    Ablation(
        "P20",
        "a boot does not take dots from its records",
        replaced(boot, "_see_records", nothing),
        UnitTest(
            "cluster/test_many_databases",
            "test_P20_node_that_crashed_while_syncing_has_seen_its_records",
        ),
    ),
    Ablation(
        "P20",
        "a drop does not write a row that is deferred",
        replaced(Turn, "see", see_only_new_dots),
        UnitTest(
            "cluster/test_many_databases",
            "test_P20_database_that_is_dropped_while_syncing_stays_dropped_after_a_crash",
        ),
    ),
    Ablation(
        "P32",
        "a coordinator that has promised above commits",
        replaced(voting, "commit", commit_with_any_promise),
        UnitTest(
            "cluster/test_promises",
            "test_P32_P5_coordinator_that_promised_a_higher_epoch_does_not_commit",
        ),
    ),
    Ablation(
        "P34",
        "an acknowledgement of an earlier closing counts",
        of_any_closing,
        UnitTest(
            "serve/test_sealed_reads",
            "test_P34_acknowledgement_of_an_earlier_closing_does_not_count",
        ),
    ),
    Ablation(
        "read-during-wake",
        "a second start says that nothing was written since the seal",
        replaced(sealed, "revoke", sealed.suspend),
        UnitTest(
            "hibernate/test_large_databases",
            "test_member_stops_confirming_its_sleep_after_its_first_run_has_exited",
        ),
    ),
    Ablation(
        "P15",
        "a later record ends a quarantine",
        replaced(directory, "join", later_phase),
        UnitTest("drop/test_quarantine", "test_P15_only_a_later_generation_ends_a_quarantine"),
    ),
    Ablation(
        "missing-data",
        "a client that waits at a member without data is rejected",
        replaced(requests, "reroute_waiters", nothing),
        UnitTest(
            "serve/test_routing", "test_P54_member_without_its_data_sends_its_clients_to_the_others"
        ),
    ),
    Ablation(
        "P71",
        "a record of its own betrays no rollback",
        replaced(rollback, "on_record", never),
        UnitTest(
            "cluster/test_rollback",
            "test_P62_P5_own_newer_record_reveals_a_rollback_that_heartbeats_missed",
        ),
    ),
    Ablation(
        "returned-data",
        "a member that once had no data never counts again",
        handled_by(ReplicaStatusRequest, only_send_status),
        UnitTest(
            "membership/test_absent_data",
            "test_database_sleeps_again_after_an_absent_member_regains_its_data",
        ),
    ),
    Ablation(
        "unjoined-member",
        "a member that has not joined yet is waited for",
        replaced(epochs, "present", all_members),
        UnitTest(
            "cluster/test_epoch_rules",
            "test_P2_lowest_eligible_member_with_a_replica_coordinates_first",
        ),
    ),
    Ablation(
        "late-record",
        "a creation that a response reports is only merged",
        replaced(coordinator, "_learn", directory.merge),
        UnitTest(
            "replica/test_lifecycle_across_nodes",
            "test_chosen_member_that_learns_of_its_creation_from_a_response_takes_part",
        ),
    ),
)
