"""The table of the engine's guards, each with a switch and the proof that it is needed.

``tests/sim/test_ablations.py`` and ``explore --without`` share it, so both disable the same thing.
Production code has no switches: each one here patches the engine while its context lasts. It only
removes the guard; a test, a scenario or the explorer has to find what then goes wrong.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from protocol import ids, limits
from protocol.cluster import (
    digest,
    directory,
    directory_sync,
    keys,
    known_nodes,
    liveness,
    quotas,
    replica_status,
)
from protocol.create import coordinator
from protocol.dispatch import outcomes
from protocol.hibernate import current, stopping, voting
from protocol.local import bootstrap, gates, hibernation
from protocol.membership import join, startup
from protocol.replica import process
from protocol.serve import routing, sealed
from protocol.state.clocks import Context
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateRequest,
    RecordUpdate,
    ReplicaStatus,
    SleepReport,
    StoreCreation,
    WakeIntent,
)
from sim.world.execute import Executor
from tests.ablations import switches as off
from tests.ablations.ablation import Ablation, Search, UnitTest
from tests.ablations.balance import BALANCE
from tests.ablations.beneath import BENEATH
from tests.ablations.creation import count_nobody, named_as_member
from tests.ablations.dropping import DROPPING
from tests.ablations.election import ELECTION
from tests.ablations.gateway import GATEWAY
from tests.ablations.history import HISTORY
from tests.ablations.overload import OVERLOAD
from tests.ablations.pauses import PAUSES
from tests.ablations.rebuilding import REBUILDING, REPLACEMENT
from tests.ablations.reconfiguration import RECONFIGURATION
from tests.ablations.sealing import SEALING
from tests.ablations.sleepers import SLEEPERS
from tests.ablations.tokens import TOKENS
from tests.ablations.unhealthy import UNHEALTHY
from tests.ablations.upgrades import UPGRADES


@contextmanager
def without(*ablations: Ablation) -> Generator[None]:
    """Disable these guards within the context."""
    with ExitStack() as stack:
        for ablation in ablations:
            stack.enter_context(ablation.switch())
        yield


def forget_sleep(_turn: Turn, replica: Replica) -> None:
    """End the round, but not its deadlines."""
    replica.sleep.round = None


def of(invariant: str) -> tuple[Ablation, ...]:
    """The ablations of this invariant, for the explorer. It does not model what only a unit test
    reaches."""
    modelled = [
        entry for entry in ABLATIONS if entry.explored or not isinstance(entry.proof, UnitTest)
    ]
    return tuple(entry for entry in modelled if entry.invariant == invariant)


ABLATIONS: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P1",
        "a second coordinator is promised the same epoch",
        off.promise_to_anybody,
        "two_coordinators_one_epoch",
    ),
    Ablation("P1", "a promise is not durable", off.write_nothing("promise/"), "node_killed"),
    Ablation(
        "P1",
        "a promise under older members counts",
        off.under_any_members,
        UnitTest(
            "cluster/test_promises",
            "test_P1_member_with_a_newer_member_list_rejects_a_promise_request",
        ),
    ),
    Ablation(
        "P4",
        "an intent out of an old directory is not answered",
        off.never_send(RecordUpdate, ReplicaStatus),
        "wake_with_wiped_member",
    ),
    Ablation(
        "P4",
        "what is stale is not answered",
        off.replaced(replica_status, "send", off.nothing),
        "commit_then_death",
    ),
    Ablation(
        "P2",
        "all try again at one moment",
        off.at_one_moment,
        UnitTest("hibernate/test_wake_rules", "test_P2_members_try_to_record_a_wake_in_rank_order"),
    ),
    Ablation(
        "P5",
        "each coordinator signs the creation that it resumes",
        off.coordinator_writes,
        "creation_taken_over",
    ),
    Ablation(
        "P7",
        "messages are handled before deadlines",
        off.handle_before_expiring,
        "deadline_passes_in_the_pause",
    ),
    Ablation(
        "P10",
        "a denial promises nothing",
        lambda: patch.dict(
            off.MESSAGES,
            {CreateRequest: off.deny_without_promise, StoreCreation: off.store_any_creation},
        ),
        "outbid_creation",
    ),
    Ablation(
        "P10",
        "a request to a syncing node is not repeated",
        off.replaced(coordinator, "_wait_or_fail", coordinator._fail),  # pyright: ignore[reportPrivateUsage]
        "create_while_node_syncs",
    ),
    Ablation(
        "P11",
        "the members start before the creation is durable",
        off.write_nothing("name/"),
        "creation_survives_power_loss",
    ),
    Ablation(
        "R23",
        "the round of a lookup proposes a new creation",
        off.replaced(coordinator, "_may_mint", off.always),
        UnitTest(
            "create/test_lookups",
            "test_R23_lookup_creates_nothing_if_its_round_finds_no_stored_creation",
        ),
    ),
    Ablation(
        "P11",
        "a coordinator ignores the nodes that responses name",
        off.replaced(known_nodes, "add_known", count_nobody),
        UnitTest(
            "create/test_creation",
            "test_P11_coordinator_counts_the_nodes_named_in_a_response_despite_a_lost_heartbeat",
        ),
        explored=True,
    ),
    Ablation(
        "P12",
        "a member that has lost its store bootstraps again",
        off.replaced(bootstrap, "invited", named_as_member),
        "bootstrapped_and_wiped",
    ),
    Ablation(
        "P12",
        "a member keeps its permission to bootstrap",
        off.replaced(bootstrap, "on_written", off.nothing),
        "bootstrapped_and_wiped",
    ),
    Ablation(
        "P15",
        "two databases of one name both go on",
        off.replaced(directory, "_quarantine_duplicates", off.nothing),
        "two_of_one_name",
    ),
    Ablation(
        "P15",
        "the first database seen wins the name",
        off.replaced(directory, "by_creation", off.zero),
        "two_of_one_name",
    ),
    Ablation(
        "P23",
        "the last update of a key wins",
        off.replaced(keys, "join_keys", off.last_wins),
        "key_revoked_partitioned",
    ),
    Ablation(
        "R69",
        "the limit that arrives last wins",
        off.replaced(quotas, "join_limits", off.last_wins),
        "limit_set_apart",
    ),
    Ablation(
        "R69",
        "limits are not in the digest tree",
        off.replaced(digest, "replace_limit", off.nothing),
        "limit_set_apart",
    ),
    Ablation("P23", "a key is not durable", off.write_nothing("key/"), "key_known_everywhere"),
    Ablation(
        "api-keys",
        "a lost revocation is never sent again",
        off.replaced(digest, "key_leaves", off.no_bytes),
        "key_revocation_lost",
    ),
    Ablation(
        "api-keys",
        "a worker that joins is sent no keys",
        off.replaced(keys, "notify_worker", off.nothing),
        "key_known_everywhere",
    ),
    Ablation(
        "P20",
        "the context is forgotten",
        off.replaced(Context, "__contains__", off.never),
        Search("stale_node"),
    ),
    Ablation(
        "P10",
        "a superseded coordinator does not name the higher attempt",
        off.replaced(coordinator, "CreateSuperseded", off.give_way_to_nobody),
        "outbid_creation",
    ),
    Ablation(
        "P30",
        "the vote does not wait for the workers",
        off.replaced(gates, "drained", off.drained),
        "gate_close_not_acknowledged",
    ),
    Ablation(
        "P31",
        "a veto forbids nothing, and a majority is enough",
        off.veto_forbids_nothing,
        "veto_delayed",
    ),
    Ablation("P31", "a live member is not waited for", off.wait_for_nobody, "veto_delayed"),
    Ablation(
        "P32",
        "any commit is obeyed",
        off.obey_any_commit,
        "late_commit_to_the_idle",
    ),
    Ablation(
        "P33",
        "a member that follows a sleep does not drain",
        off.replaced(voting, "follow", off.follow_at_once),
        "followed_while_in_use",
    ),
    Ablation(
        "P33",
        "a member that stopped for an unrecorded sleep stays asleep",
        off.no_timer("doubt"),
        "commit_then_death",
    ),
    Ablation(
        "query-after-vote",
        "a member that keeps serving after a commit wakes no others",
        off.replaced(stopping, "_serve_on", off.nothing),
        "query_after_the_vote",
    ),
    Ablation(
        "P33",
        "a member that wakes without a quorum requests no status",
        off.no_timer("quorum"),
        "wakes_without_quorum",
    ),
    Ablation(
        "P34",
        "any stop counts for the seal",
        off.handled_by(SleepReport, off.seal_any_stop),
        "unclean_stop",
    ),
    Ablation(
        "P34",
        "a start does not wait for readers of the replica",
        off.replaced(sealed, "revoked", off.always),
        "cold_read_while_waking",
    ),
    Ablation("P34", "a replica without a seal is read", off.read_any_replica, "cold_read_unsealed"),
    Ablation(
        "P35",
        "a member that has promised a newer epoch says that the database sleeps on",
        off.replaced(current, "_sleeps_on", off.always),
        "cold_read_partitioned",
    ),
    Ablation(
        "P35",
        "a replica counts as current before a majority has confirmed it",
        off.replaced(current, "enough", off.always),
        "cold_read_partitioned",
    ),
    Ablation(
        "P40",
        "an intent ends any sleep",
        off.handled_by(WakeIntent, off.end_any_sleep),
        "old_intent",
    ),
    Ablation(
        "P41",
        "a start does not wait for the exit",
        off.start_while_stopping,
        "query_after_sigterm",
    ),
    Ablation(
        "P36",
        "a snapshot that failed is followed by one like any other",
        off.replaced(Executor, "distrust", off.nothing),
        "report_across_a_snapshot",
    ),
    *SEALING,
    Ablation(
        "P38",
        "a replica that its log does not repair stays in use",
        off.replaced(join, "set_aside", off.nothing),
        "diverged_replica_rebuilt",
    ),
    *REBUILDING,
    *REPLACEMENT,
    *OVERLOAD,
    *PAUSES,
    *GATEWAY,
    *ELECTION,
    *DROPPING,
    *RECONFIGURATION,
    *SLEEPERS,
    *BALANCE,
    *UNHEALTHY,
    *TOKENS,
    *UPGRADES,
    *HISTORY,
    *BENEATH,
    Ablation(
        "P54",
        "a member without data is waited for",
        off.replaced(voting, "on_absent", off.nothing),
        "wake_with_wiped_member",
    ),
    Ablation(
        "P61",
        "a node does not sync before it creates",
        off.replaced(directory_sync, "enough", off.always),
        "two_fresh_joiners",
    ),
    Ablation(
        "offer-lease",
        "leases do not end",
        lambda: patch.dict(off.TIMERS, {"lease": off.nothing}),
        "offers_end",
    ),
    Ablation(
        "offer-slots",
        "nothing counts against max_databases",
        off.replaced(NodeState, "load", off.zero),
        UnitTest("replica/test_lifecycle", "test_offers_in_flight_count_against_max_databases"),
    ),
    Ablation(
        "one-process",
        "outcomes of older runs count",
        off.replaced(outcomes, "_current", off.of_any_run),
        "late_repeats",
    ),
    Ablation(
        "failed-start",
        "a failed start is not retried",
        off.replaced(process, "retry_later", off.nothing),
        "wake_fails",
    ),
    Ablation(
        "failed-start",
        "a start that hung waits as one that failed does",
        off.hung_is_failed,
        "two_take_turns",
    ),
    Ablation(
        "failed-start",
        "a start fails while it waits for its leader's next retry",
        off.replaced(startup, "await_leader", off.nothing),
        "returns_to_busy_leaders",
    ),
    Ablation(
        "one-wake",
        "each client that waits at a non-member sends an intent",
        off.replaced(routing, "_seek", off.one_intent_each),
        "from_outside",
    ),
    Ablation(
        "one-wake",
        "a lost intent is not repeated",
        off.replaced(limits, "WAKE_REPEAT", limits.WAKE_DEADLINE),
        "lost_intent",
    ),
    Ablation(
        "forwarding",
        "a forwarded query is sent on",
        off.replaced(NodeState, "forwarded", property(off.not_forwarded, off.nothing)),
        UnitTest("serve/test_routing", "test_forwarded_query_is_never_forwarded_again"),
    ),
    Ablation(
        "forwarding",
        "members that are down are named",
        off.replaced(routing, "is_live", off.always),
        "only_member_dead",
    ),
    Ablation(
        "forwarding",
        "a changed certificate is not sent to the workers",
        off.replaced(liveness, "TrustGateways", off.believe_nobody),
        "late_joiner",
    ),
    Ablation(
        "rqlite-version",
        "a member whose data another major wrote is waited for",
        off.replaced(join, "FOREIGN", "nothing is"),
        "foreign_directory",
    ),
    Ablation(
        "R3",
        "underscores are not doubled",
        off.replaced(ids.DatabaseName, "internal", property(off.one_underscore)),
        UnitTest("create/test_names", "test_R3_underscores_in_names_do_not_cause_a_collision"),
    ),
    Ablation(
        "sleep-deadlines",
        "a deadline outlives its sleep",
        off.replaced(hibernation, "end_round", forget_sleep),
        "sleep_and_wake",
    ),
)
