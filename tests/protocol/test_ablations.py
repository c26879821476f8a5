"""Every guard has a proof: with the guard disabled, the test that is named beside it fails, or the
explorer finds a violation in the story that names its invariant (``tests/sim/test_explore.py``).

The switches are in ``sim/ablations/table.py``; production code carries none. A row here that stops
failing means that its test proves nothing any more, or that the guard is redundant.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest

from protocol.wire.records import Position
from sim.ablations.beneath import BENEATH
from sim.ablations.table import ABLATIONS, Ablation, without
from sim.explore.stories import STORIES
from sim.scenario import loader
from sim.scenario.play import play
from tests.protocol import (
    test_absent,
    test_admission,
    test_bootstrap,
    test_creation,
    test_directory,
    test_dropping,
    test_dropping_half_way,
    test_endings,
    test_keys,
    test_large,
    test_leftovers,
    test_lifecycle,
    test_maintenance,
    test_many_databases,
    test_names,
    test_promises,
    test_quarantine,
    test_rebuild,
    test_reconfiguration,
    test_replacement,
    test_rollback,
    test_routing,
    test_seal,
    test_sealed,
    test_several,
    test_several_sleep,
    test_tokens,
)
from tests.protocol.rules.moments import both
from tests.protocol.rules.nodes import test_rules_of_epochs

pytestmark = pytest.mark.slow


def story(name: str) -> Callable[[], None]:
    """A scenario as the proof: it holds, and its world is well at the end."""

    def proof() -> None:
        assert play(loader.load(loader.find(name))).held

    return proof


def copied() -> None:
    test_rebuild.test_F70_P54_a_member_without_a_copy_joins_anew_and_the_next_sleep_is_sealed("p3")


PROOFS: Final[dict[str, Callable[[], None]]] = {
    "P71 a rolled-back member votes": story("directory_rolled_back"),
    "P71 a rollback to a time without promises is not noticed": story("directory_rolled_back"),
    "P71 writes that were cut off are not kept": story("directory_rolled_back_unseen"),
    "P71 a new leader cuts a log before its tail is kept": story("directory_rolled_back_unseen"),
    "R44 a dead member stays a member": (
        test_replacement.test_R44_P51_who_is_silent_for_too_long_is_replaced
    ),
    "R68 a decommissioning node keeps its databases": (
        test_maintenance.test_R68_another_node_takes_the_place_of_one_that_drains
    ),
    "R68 a decommissioning leader does not step down": (
        test_maintenance.test_R68_a_leader_first_leaves_the_lead_to_another_member
    ),
    "R68 a node that announced its restart is replaced like any other": (
        test_maintenance.test_R68_who_says_goodbye_is_not_replaced_before_its_time_is_over
    ),
    "R9 a database keeps as many replicas as it was created with": story("one_becomes_three"),
    "R68 a member leaves before the others have caught up": story("decommission_slow_join"),
    "F170 a database stalls if a member fails while another one joins beside it": (
        test_maintenance.test_F170_a_member_fails_while_another_one_joins_beside_it
    ),
    "F153 a leader leaves the lead to members that cannot go on without it": story(
        "decommission_two_beside_a_broken_one"
    ),
    "F154 a decommissioning member leaves others that are no majority": story(
        "decommission_while_a_node_is_down"
    ),
    "F155 a restarted node forgets which restarts were announced": story("all_restart_on_purpose"),
    "F68 a candidate that is named again gets no new timeout": story("decommission_without_a_port"),
    "R44 a candidate that cannot catch up keeps its place": story("candidate_without_rqlited"),
    "R44 a lost replica of a sleeping database is not rebuilt until a client comes": story(
        "disk_lost_while_asleep"
    ),
    "F303 an unhealthy node is chosen": story("unhealthy_nodes_are_not_chosen"),
    "F486 an unhealthy node keeps its replicas": story("unhealthy_node_is_replaced"),
    "F486 a database waits for ever for members that cannot run": story(
        "most_members_are_unhealthy"
    ),
    "F486 clients wait for a start on an unhealthy node": story("firewall_accuses_all"),
    "F331 a replica behind a firewall goes on serving": story("firewall_accuses_all"),
    "F487 replicas move although most nodes are unhealthy": story("most_nodes_are_unhealthy"),
    "F488 the word of one node makes another unhealthy": story("firewall_accuses_all"),
    "F489 a node that flaps is never replaced": story("health_flaps"),
    "F333 a member at a new address waits for ever": story("all_have_new_addresses"),
    "F304 a database falls asleep while a member has no vote": story("vote_lost_before_a_sleep"),
    "F304 a sleep that is under way goes on when a member loses its vote": story(
        "vote_lost_while_idle"
    ),
    "F318 a leader waits for ever for the message that a replica has caught up": story(
        "caught_up_message_lost"
    ),
    "F323 a gate stays closed for a sleep that a repair has overtaken": story(
        "sleep_overtaken_by_a_repair"
    ),
    "F391 a start that makes progress is ended": story("slow_wake"),
    "F392 a member says that it restores its snapshot until its node has seen it ready": story(
        "read_until_a_write_is_possible"
    ),
    "F392 a second start says that nothing was written since the seal": (
        test_large.test_F392_a_member_whose_first_run_has_ended_does_not_say_that_nothing_was_written
    ),
    "F390 the seal is stored beside a file that was not synced": story("cold_read_after_restart"),
    "F390 the file of an earlier seal is read": story("cold_read_of_other_files"),
    "F390 a file that has changed since its seal is read": story("cold_read_of_other_files"),
    "F334 a member responds to the seal request of an earlier sleep": story("stale_seal_request"),
    "F335 a member prepares a drop long after it has failed": story("prepare_drop_comes_late"),
    "F336 a member that once had no data is left out when a drop is resolved": story(
        "drop_with_a_full_disk"
    ),
    "F339 a prepared drop is stored before its rqlited has ended": story(
        "killed_while_preparing_a_drop"
    ),
    "F343 a member that rejects an epoch counts as one that may have prepared the drop": story(
        "drop_resolved_despite_a_rejection"
    ),
    "F337 a late join request discards a complete replica": story("join_request_comes_late"),
    "F305 a voter that has not caught up waits for a leader that needs its vote": story(
        "needed_before_it_has_caught_up"
    ),
    "F305 a member that started alone without a vote waits for the end of that start": story(
        "started_alone_without_a_vote"
    ),
    "F347 a member that the others need goes back to the sleep from which it was woken": story(
        "damaged_replica_needed_for_a_wake"
    ),
    "F348 a member that cannot serve is not called to a wake": story(
        "damaged_replica_misses_the_wake"
    ),
    "F349 a member without data waits for ever for others that sleep": story(
        "awake_alone_without_a_replica"
    ),
    "F350 members without a quorum wake each other for ever": story("two_wake_without_quorum"),
    "F352 a member whose start has failed before wakes no member that returns": story(
        "wake_after_an_outage"
    ),
    "F354 a member that returns without a vote waits for the next search for room": story(
        "returns_after_the_search"
    ),
    "F307 candidates keep out the member without whose vote they cannot join": story(
        "candidates_before_their_turn"
    ),
    "F300 nobody misses the data of a sleeping database": story("directory_lost_while_asleep"),
    "R44 a repair begins with a heartbeat only": story("awake_for_seconds"),
    "P53 a member that returns without a vote stays without one": story("returns_without_a_vote"),
    "P51 a node requests more joins than it can run": story("many_lose_a_member"),
    "F185 the second member has a vote before it has the data": story("second_replica_fails"),
    "F187 two members wait for the answer of a dead one": (
        test_replacement.test_F187_two_members_that_want_the_same_epoch_do_not_wait_for_a_dead_third
    ),
    "F189 a database falls asleep before it has its missing replica": (
        test_replacement.test_F189_a_database_does_not_fall_asleep_while_its_new_copy_is_due
    ),
    "F68 a candidate that cannot request a join keeps its place": story("candidate_without_a_port"),
    "R44 a hibernating database is not repaired": story("replace_while_asleep"),
    "F428 a member leaves although the new one has no copy": story("sleeper_finds_no_room"),
    "F429 a live member leaves while another is down": story("sleeper_leaves_as_another_dies"),
    "F430 a database without a complete history is never repaired": story(
        "sleeper_without_history"
    ),
    "F431 replicas move back and forth": story("new_node_gets_its_share"),
    "F431 a move puts two replicas into one zone": story("rebalancing_keeps_zones"),
    "F432 replicas move while a node is down": story("new_node_gets_its_share"),
    "P50 a node that most can reach is replaced": (
        test_replacement.test_F73_P50_a_machine_that_the_others_hear_is_not_replaced
    ),
    "P52 a voter that no record names stays": (
        test_replacement.test_P52_a_voter_that_no_record_names_is_removed
    ),
    "P53 a replaced member keeps its replica": (
        test_replacement.test_P53_who_comes_back_after_it_was_replaced_sets_its_copy_aside
    ),
    "P1 a second coordinator is promised the same epoch": (
        test_promises.test_P1_an_epoch_is_promised_to_the_first_that_asks
    ),
    "P1 a promise is not durable": (test_promises.test_P1_a_promise_survives_its_process),
    "P2 all try again at one moment": (
        test_several_sleep.test_P2_two_members_that_ask_at_one_moment_do_not_do_so_for_ever
    ),
    "P3 no epoch is fenced": (
        test_lifecycle.test_F41_a_query_during_the_drain_vetoes_and_is_served_at_once
    ),
    "P5 a fenced epoch is written in": (
        test_promises.test_P5_an_epoch_that_was_lost_while_it_was_asked_for_is_not_used
    ),
    "F46 a start that hung waits as one that failed does": story("two_take_turns"),
    "P5 an epoch below the record's is written in": test_promises.test_P5_an_epoch_below_that_of_the_record_is_not_used,
    "P32 a coordinator that has promised above commits": (
        test_promises.test_P32_P5_a_coordinator_that_has_promised_above_commits_nothing
    ),
    "P10 a request to a syncing node is not repeated": story("create_while_node_syncs"),
    "P11 a creation is stored beside a live database": (
        test_promises.test_P11_P10_a_node_that_knows_a_live_database_stores_no_other_creation_of_its_name
    ),
    "P33 a member that follows a sleep does not drain": (
        test_promises.test_P33_P30_a_member_that_learns_of_a_sleep_drains_before_it_stops
    ),
    "P62 a record of its own betrays no rollback": (
        test_rollback.test_P62_P5_a_record_of_its_own_betrays_a_rollback_that_no_heartbeat_told_of
    ),
    "P5 each coordinator signs the creation that it resumes": story("creation_taken_over"),
    "P7 messages are handled before deadlines": (
        test_lifecycle.test_P7_deadlines_expire_before_the_input_is_looked_at
    ),
    "P11 the members start before the creation is durable": (
        test_lifecycle.test_P11_creation_promise_and_record_are_durable_before_rqlited_starts
    ),
    "P11 a coordinator ignores the nodes that responses name": (
        test_creation.test_F104_P11_nodes_that_join_between_a_denial_and_the_creation_are_counted
    ),
    "P11 what a lost store has promised counts": (
        test_creation.test_F104_P62_what_a_store_had_promised_before_it_was_lost_counts_no_more
    ),
    "P11 a coordinator that lost its disk reuses an attempt": (
        test_creation.test_F105_P11_a_coordinator_that_lost_its_disk_uses_no_attempt_twice
    ),
    "P61 a node that got a sync response does not count as joined": (
        test_creation.test_F104_P61_who_joins_counts_those_that_may_have_joined_and_were_not_heard_to_say_so
    ),
    "P61 the first round counts as the whole directory": (
        test_many_databases.test_P61_a_directory_counts_after_its_last_round_and_only_whole_stores_move_the_cursor
    ),
    "P15 two databases of one name both go on": (
        test_quarantine.test_F11_P15_of_two_databases_one_is_chosen_and_the_other_is_stopped_and_kept
    ),
    "P15 the first database seen wins the name": story("two_of_one_name"),
    "P15 a later record ends a quarantine": test_quarantine.test_P15_only_a_later_generation_ends_a_quarantine,
    "P23 the last update of a key wins": test_keys.test_P23_a_revocation_never_comes_undone,
    "R69 the limit that arrives last wins": story("limit_set_apart"),
    "P24 a revocation reads only its own node's generation": (
        test_tokens.test_P24_a_node_that_missed_a_revocation_still_revokes_the_tokens_issued_since
    ),
    "P24 a generation is published without a reservation": (
        test_tokens.test_P24_tokens_issued_after_a_failed_revocation_are_revoked_by_the_next
    ),
    "P24 a revocation needs no majority": (
        test_tokens.test_P24_without_a_majority_nothing_is_revoked
    ),
    "P24 a revocation waits for no live node": (
        test_tokens.test_P24_the_response_waits_for_every_live_node
    ),
    "P24 a later record undoes a revocation": (
        test_tokens.test_P24_a_later_record_of_nodes_that_missed_a_revocation_does_not_undo_it
    ),
    "P24 a syncing node vouches for tokens": (
        test_tokens.test_P24_a_node_that_was_down_describes_nothing_until_it_knows_the_revocation
    ),
    "P24 workers keep an old generation": (
        test_tokens.test_P24_workers_are_notified_of_a_revocation_and_a_drop
    ),
    "R69 limits are not in the digest tree": story("limit_set_apart"),
    "P23 a key is not durable": test_keys.test_P23_keys_outlive_their_process,
    "F87 a lost revocation is never sent again": (
        test_keys.test_F87_a_revocation_whose_news_was_lost_is_known_after_the_next_heartbeat
    ),
    "F87 a worker that joins is sent no keys": test_keys.test_F87_a_worker_that_joins_is_told_of_every_key,
    "P20 the context is forgotten": (test_directory.test_F26_F31_what_was_dropped_never_comes_back),
    "P10 a superseded coordinator does not name the higher attempt": story("outbid_creation"),
    "P12 a member that has lost its store bootstraps again": story("bootstrapped_and_wiped"),
    "P12 a member keeps its permission to bootstrap": story("bootstrapped_and_wiped"),
    "H6 a creation is stored before a majority holds its origin": (
        test_bootstrap.test_H6_a_creation_whose_origin_only_a_minority_gets_leaves_nothing
    ),
    "P30 the vote does not wait for the workers": (
        test_lifecycle.test_P30_F56_no_vote_before_every_worker_acknowledged_this_generation
    ),
    "P31 the last sample of the counters is left out": (
        test_lifecycle.test_P31_a_request_counted_while_the_gate_was_closing_is_a_veto
    ),
    "P32 any commit is obeyed": (
        test_promises.test_P32_a_commit_without_this_processs_vote_stops_nobody
    ),
    "P40 an intent ends any sleep": (test_promises.test_P40_an_intent_for_another_sleep_is_void),
    "P41 a start does not wait for the exit": (
        test_lifecycle.test_F41_P32_P41_a_query_after_sigterm_starts_once_the_exit_is_observed
    ),
    "P42 a changed address needs no promise": (
        test_lifecycle.test_F47_P42_a_taken_raft_port_is_replaced_under_a_promised_epoch
    ),
    "F360 no two databases get the same Raft port": story("raft_range_full"),
    "P1 a promise under older members counts": test_promises.test_P1_who_knows_newer_members_refuses,
    "P4 what is stale is not answered": (
        lambda: test_several_sleep.test_P4_whatever_is_stale_is_answered_with_how_things_stand(
            "commit"
        )
    ),
    "P6 members count before a majority has stored them": (
        test_several_sleep.test_P6_an_address_that_no_majority_has_stored_is_not_used
    ),
    "P10 a drop that was overtaken by a request costs an answer": (
        test_several.test_F9_P10_a_request_that_overtakes_a_drop_is_made_again
    ),
    "P31 a live member is not waited for": (
        test_several_sleep.test_P31_a_heard_member_that_does_not_vote_keeps_the_others_awake
    ),
    "P33 a member that stopped for an unrecorded sleep stays asleep": (
        test_several_sleep.test_P33_a_sleep_that_nobody_recorded_is_over
    ),
    "P33 a member that runs without a quorum wakes no others": (
        test_several_sleep.test_P33_who_runs_without_a_quorum_calls_the_others
    ),
    "P33 a member that wakes without a quorum requests no status": (
        test_several_sleep.test_P33_a_member_that_wakes_alone_asks_and_calls_the_others
    ),
    "P34 the commit does not wait for the followers": lambda: (
        test_several.test_P34_a_calm_sleep_is_sealed(3)
    ),
    "P34 a start does not wait for readers of the replica": (
        test_sealed.test_P34_a_start_waits_until_the_last_reader_is_gone
    ),
    "P34 a replica without a seal is read": test_sealed.test_F53_a_stop_that_was_not_clean_leaves_nothing_to_read,
    "P36 a snapshot that failed is followed by one like any other": story(
        "report_across_a_snapshot"
    ),
    "P38 a replica that differs is sealed with the others": (
        test_seal.test_F103_P38_a_copy_that_differs_applies_its_log_again_and_the_next_sleep_is_sealed
    ),
    "P38 a replica that its log does not repair stays in use": (
        test_seal.test_F103_P38_one_copy_after_the_other_differs_and_the_others_sleep_without_it
    ),
    "P34 an acknowledgement of an earlier closing counts": (
        test_sealed.test_P34_an_acknowledgement_of_an_earlier_closing_does_not_count
    ),
    "F53 an age that is not known is taken to be none": (
        test_sealed.test_F53_an_age_that_is_unknown_is_refused_a_new_process_reads_nothing
    ),
    "P42 any number of members may move at once": test_several_sleep.test_P42_two_members_of_three_never_move,
    "P42 a member that moved and cannot notify its group never moves back": (
        test_several_sleep.test_P42_F46_who_moved_goes_back_where_the_others_cannot_be_told
    ),
    "P54 a member without data is waited for": (
        lambda: test_several_sleep.test_F54_P54_a_wiped_member_is_not_waited_for("p3")
    ),
    "P54 a member without data is never rebuilt": copied,
    "P51 a rebuilt member joins beside its old voter": copied,
    "P53 an incomplete replica starts by itself": (
        test_rebuild.test_F70_P53_a_copy_that_was_begun_never_starts_by_itself
    ),
    "P53 a member that was admitted twice follows the first order": (
        test_rebuild.test_F70_P53_who_was_taken_in_twice_at_one_time_follows_the_record
    ),
    "P6 a member joins before a majority has stored the new list": (
        test_rebuild.test_F70_P6_nobody_joins_before_a_majority_has_stored_the_new_members
    ),
    "P54 a replica serves before it has what the leader had": (
        test_rebuild.test_F70_a_copy_serves_once_it_has_what_the_leader_had
    ),
    "P38 one replica after the other is rebuilt and set aside": (
        test_seal.test_F103_P38_one_copy_after_the_other_differs_and_the_others_sleep_without_it
    ),
    "F2 leases do not end": (
        test_lifecycle.test_F2_an_offer_that_no_confirm_reaches_ends_by_its_lease
    ),
    "F6 nothing counts against max_databases": (
        test_lifecycle.test_F6_offers_in_flight_count_against_max_databases
    ),
    "F28 a creation that a response reports is only merged": (
        test_several.test_F28_F7_a_chosen_member_that_learns_of_its_creation_from_a_response_takes_part
    ),
    "F40 direct clients are not noticed": (
        test_lifecycle.test_F40_requests_that_bypass_the_gates_keep_it_awake
    ),
    "F45 outcomes of older runs count": (
        test_lifecycle.test_F45_outcomes_of_an_older_run_change_nothing
    ),
    "F46 a failed start is not retried": (
        test_lifecycle.test_F60_one_that_keeps_dying_waits_longer_each_time
    ),
    "P4 an intent out of an old directory is not answered": (
        test_routing.test_F14_P4_an_intent_out_of_an_old_directory_is_answered_with_the_record
    ),
    "F51 each client that waits at a non-member sends an intent": (
        test_routing.test_F51_many_who_wait_at_a_node_outside_make_one_intent_and_one_wake
    ),
    "F51 a lost intent is not repeated": test_routing.test_F51_a_lost_intent_is_repeated,
    "F93 a forwarded query is sent on": (
        test_routing.test_F93_one_hop_only_who_came_from_a_gateway_is_never_sent_on
    ),
    "F54 a client that waits at a member without data is rejected": (
        lambda: test_routing.test_F54_P54_a_member_without_its_data_sends_its_clients_to_the_others(
            "hibernating"
        )
    ),
    "F93 members that are down are named": (
        test_routing.test_F93_a_member_that_missed_heartbeats_is_named_last_and_then_not_at_all
    ),
    "F93 a changed certificate is not sent to the workers": (
        test_routing.test_F93_workers_are_told_the_certificates_that_heartbeats_carry_and_again_when_one_changes
    ),
    "F110 a member whose data another major wrote is waited for": (
        test_several_sleep.test_F110_a_member_with_another_majors_data_is_not_waited_for_until_it_is_put_right
    ),
    "F119 a replica on which rqlited always dies is kept": (
        test_rebuild.test_F119_P54_a_copy_on_which_no_rqlited_lives_is_made_anew
    ),
    "F113 a member that keeps serving after a commit wakes no others": (
        test_several_sleep.test_F113_who_serves_on_when_a_commit_comes_calls_the_others_back
    ),
    "F112 a member that once had no data never counts again": (
        test_absent.test_F112_a_member_that_has_its_data_again_is_reckoned_with_again
    ),
    "F129 everything that clients request starts at once": (
        test_admission.test_F129_only_a_few_databases_start_at_one_time
    ),
    "F364 a start without a quorum keeps its slot": story("crossed_starts"),
    "F363 a start that no client has requested waits behind all others": story(
        "restart_of_a_full_node"
    ),
    "F156 a member that has not joined yet is waited for": lambda: (
        test_rules_of_epochs.test_P2_F156_the_lowest_eligible_member_with_a_copy_tries_first(
            "23+1", both(), "p2", 2
        )
    ),
    "F111 a deadline outlives its sleep": (
        test_endings.test_F111_the_deadline_of_a_sleep_that_a_rollback_ended_ends_no_other_one
    ),
    "F164 a drop does not wait until the last leader has lost its lease": (
        test_dropping.test_F164_nobody_hears_of_a_drop_before_most_members_have_ended_their_rqlited
    ),
    "F340 members without a vote drop what the others still serve": (
        test_dropping_half_way.test_F340_no_drop_begins_while_the_silent_members_could_serve
    ),
    "F345 a list that has never counted spares a dropped database": story("drop_while_it_grows"),
    "H4 a generation ends with the oldest log": story("restore_with_a_member_behind"),
    "H4 one fenced member suffices": story("restore_at_a_member_cut_off"),
    "H4 an accepted successor is not continued": story("restore_published_and_cut_off"),
    "H4 an acceptance is not durable": story("restore_published_and_cut_off"),
    "H4 a successor is published that no majority has accepted": story("restore_overtaken"),
    "F413 nobody finishes a reconfiguration whose coordinator is dead": story(
        "restore_coordinator_dies"
    ),
    "H5 a log's end is read while its rqlited runs": story("restore"),
    "H5 a member that hibernates is not fenced": story("restore_races_a_wake"),
    "H5 a successor does not wait until the last leader has lost its lease": story(
        "restore_with_the_leader_cut_off"
    ),
    "H6 a successor is published before its members hold the origin": story("recover"),
    "P67 a member that has lost its log counts in the fence": story("restore_with_a_lost_log"),
    "P68 a recovery takes the next generation number": story("recover"),
    "F410 a repeated key restores again": story("restore"),
    "F411 a restore takes effect after its operator has got an error": story("restore_comes_late"),
    "F411 a failure is answered while a lease still runs": (
        test_reconfiguration.test_F411_a_lease_that_arrives_after_the_error_begins_no_restore
    ),
    "F122 a conditional restore overwrites a later write": lambda: (
        test_reconfiguration.test_F122_a_conditional_restore_keeps_an_entry_that_its_requester_has_not_seen(
            59, Position(1, 60)
        )
    ),
    "P66 a fenced generation is dropped": (
        test_reconfiguration.test_P66_a_fenced_member_promises_no_epoch_for_a_drop
    ),
    "F346 a member that runs without a vote counts as a voter": (
        test_dropping_half_way.test_F346_a_member_that_runs_without_a_vote_is_not_relied_on_when_a_voter_leaves
    ),
    "F344 members that serve on leave a failed drop open": story("drop_fails_then_a_member_dies"),
    "F165 a failed drop takes effect later": story("drop_half_way"),
    "F165 no member takes over a drop whose coordinator is dead": story("drop_taken_over"),
    "F264 a drop begins although its operator has long given up": story("drop_comes_late"),
    "F325 data of a dropped database waits for the next scan": (
        test_leftovers.test_F325_data_goes_to_the_trash_at_once_when_its_database_is_dropped
    ),
    "F328 an only member that has lost its store never agrees to a drop": story(
        "only_member_wiped_is_dropped"
    ),
    "F328 a member without its store believes an old record": (
        test_dropping.test_F328_a_member_that_only_seems_to_be_alone_drops_nothing
    ),
    "F329 a node offers room for a replica of any size": (
        test_replacement.test_F329_a_node_offers_no_room_for_a_copy_that_would_fill_its_disk
    ),
    "F329 a member begins to rebuild a replica of any size": (
        test_replacement.test_F329_a_member_whose_new_disk_is_too_small_waits_for_room
    ),
    "F294 a database falls asleep before its new member has joined": story("order_to_join_is_late"),
    "F80 data goes to the trash that no node knows": (
        test_leftovers.test_F80_what_no_node_knows_stays_until_an_operator_drops_it
    ),
    "H1 a stopped log is archived to its end": story("uncommitted_tail"),
    "H2 a snapshot cuts what is not archived": story("archive_on_slow_disk"),
    "H3 a restore skips a gap": story("fork_without_its_sources"),
    "H6 a fork counts when one member has its origin": story("fork_waits_for_majority"),
    "H7 an eviction does not read the origin back": story("eviction_reads_back"),
    "H7 a member deletes its files although a client has woken it": story(
        "eviction_meets_a_client"
    ),
    "H8 a log's uncommitted tail is uploaded": story("uncommitted_tail_and_bucket"),
    "F433 a sleep archives and uploads nothing": story("bucket_down"),
    "F433 a restart forgets the uploads that are due": story("bucket_down"),
    "F433 only the first member uploads": story("uploader_dies"),
    "P75 a version is used once all nodes have announced a release that speaks it": story(
        "upgrade_meets_a_rollback"
    ),
    "P75 a node of any release may join": story("upgrade_refuses_a_joining_node"),
    "R3 underscores are not doubled": (test_names.test_R3_the_classic_collision),
    "F361 no node starts an election": story("election_at_once"),
    "F361 a member campaigns without a pre-vote": story("election_spares_a_live_leader"),
    "F361 a response of an earlier round counts": story("election_stale_response"),
    "F362 a suspected leader counts as unreachable": story("election_spares_a_live_leader"),
    "F362 nobody checks the leader for a query that waits": story("failover_frozen"),
    "R68 a leader that steps down does not notify its followers": story(
        "decommission_only_replica"
    ),
    "F86 a batch of an earlier epoch is not fenced": story("stale_writer_is_fenced"),
    "F86 a writer does not wait for its local replica": story("follower_stands_in"),
    "F86 writes with an unknown outcome are run again": story("batch_in_doubt"),
    "F61 no follower stands in for the leader's gateway": story("follower_stands_in"),
    "F93 the search for the leader waits at a closed gate": story("former_leader_does_not_start"),
}
"""The name of an ablation → the test that fails under it."""


@pytest.mark.parametrize(
    "ablation", [one for one in (*ABLATIONS, *BENEATH) if str(one) in PROOFS], ids=str
)
def test_a_disabled_guard_is_detected(ablation: Ablation) -> None:
    proof = PROOFS[str(ablation)]
    proof()
    with without(ablation), pytest.raises((AssertionError, StopIteration, KeyError, ValueError)):
        proof()
    proof()


def test_each_guard_has_a_proof() -> None:
    names = [str(one) for one in (*ABLATIONS, *BENEATH)]
    assert len(names) == len(set(names))
    assert PROOFS.keys() <= set(names)
    explored = {invariant for story in STORIES for invariant in story.invariants}
    assert [str(one) for one in BENEATH if str(one) not in PROOFS] == []
    assert [
        str(one) for one in ABLATIONS if str(one) not in PROOFS and one.invariant not in explored
    ] == []
