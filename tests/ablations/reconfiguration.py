"""Ablations of the end of a generation: restores, recoveries, and new members without a wake."""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace
from typing import Final
from unittest.mock import patch

from protocol import limits
from protocol.cluster import epochs, rollback
from protocol.reconfigure import coordinator, fence, member, orders, successor
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import FenceResponse
from protocol.wire.records import LogEnd, Record
from tests.ablations.ablation import Ablation, Search, UnitTest
from tests.ablations.switches import TIMERS, always, never, nothing, replaced, write_nothing


def oldest(responses: Collection[FenceResponse]) -> LogEnd | None:
    return min((response.end for response in responses if response.end is not None), default=None)


def any_member(_record: Record, peers: Collection[str], *_: object) -> bool:
    return bool(peers)


def only_superseded(replica: Replica) -> bool:
    return replica.fence.superseded or (replica.record.fenced and replica.state != "hibernating")


def wait_on(turn: Turn, incarnation: str) -> None:
    fence.await_coordinator(turn, turn.state.replicas[incarnation])


def lowest_node(state: NodeState, _record: Record) -> str:
    return min(state.known)


def no_stores(_turn: Turn) -> dict[str, str]:
    return {}


def at_once(*_: object) -> int:
    return 0


def answer_at_once(turn: Turn, name: str) -> None:
    turn.after("restore", name, 0)


RECONFIGURATION: Final[tuple[Ablation, ...]] = (
    Ablation(
        "H4",
        "a generation ends with the oldest log",
        replaced(successor, "newest", oldest),
        "restore_with_a_member_behind",
    ),
    Ablation(
        "H4",
        "one fenced member suffices",
        replaced(successor, "stop_it", any_member),
        "restore_at_a_member_cut_off",
    ),
    Ablation(
        "H4",
        "an accepted successor is not continued",
        replaced(successor, "accepted", nothing),
        "restore_published_and_cut_off",
    ),
    Ablation(
        "H4",
        "an acceptance is not durable",
        write_nothing("accepted/"),
        "restore_published_and_cut_off",
    ),
    Ablation(
        "H4",
        "a member accepts although it has promised a later epoch",
        replaced(member, "_promise", always),
        Search("two_successors"),
    ),
    Ablation(
        "H4",
        "a successor is published that no majority has accepted",
        replaced(coordinator, "_chosen", always),
        "restore_overtaken",
    ),
    Ablation(
        "reconfiguration-takeover",
        "nobody finishes a reconfiguration whose coordinator is dead",
        lambda: patch.dict(TIMERS, {"fenced": wait_on}),
        "restore_coordinator_dies",
    ),
    Ablation(
        "H5",
        "a log's end is read while its rqlited runs",
        replaced(member, "fence", SimpleNamespace(**vars(fence) | {"has_stopped": always})),
        "restore",
    ),
    Ablation(
        "H5",
        "a member that hibernates is not fenced",
        replaced(Replica, "ended", property(only_superseded)),
        UnitTest(
            "reconfigure/test_member_rules",
            "test_H5_fence_ends_the_reads_of_the_sealed_file",
        ),
    ),
    Ablation(
        "H5",
        "a successor does not wait until the last leader has lost its lease",
        replaced(coordinator, "_lease_ends", at_once),
        "restore_with_the_leader_cut_off",
    ),
    Ablation(
        "H6",
        "a successor is published before its members hold the origin",
        replaced(member, "_needs_files", never),
        "recover",
    ),
    Ablation(
        "P67",
        "a member that has lost its log counts in the fence",
        replaced(member, "_has_log", always),
        "restore_with_a_lost_log",
    ),
    Ablation(
        "P67",
        "an intact member bootstraps although the record names another store",
        replaced(fence, "_names_another_store", never),
        "started_twice_and_repaired",
    ),
    Ablation(
        "P67",
        "the record names no store for a member that has made no offer",
        replaced(coordinator, "_newest_stores", no_stores),
        "started_twice_and_restored",
    ),
    Ablation(
        "P68",
        "a recovery takes the next generation number",
        replaced(limits, "RECOVERY_GAP", 1),
        "recover",
    ),
    Ablation(
        "P68",
        "a node that joins a restored cluster takes over its recoveries",
        replaced(orders, "recoverer", lowest_node),
        UnitTest(
            "reconfigure/test_restored_cluster",
            "test_only_the_founder_recovers_although_a_lower_node_has_joined",
        ),
    ),
    Ablation(
        "restore-once",
        "a repeated key restores again",
        replaced(Record, "receipt", nothing),
        "restore",
    ),
    Ablation(
        "failed-restore",
        "a restore takes effect after its operator has got an error",
        replaced(coordinator, "_abandoned", never),
        "restore_comes_late",
    ),
    Ablation(
        "lost-acceptance",
        "a member that has forgotten its acceptance counts again",
        replaced(rollback, "_reports", always),
        UnitTest(
            "reconfigure/test_reconfiguration",
            "test_H4_fenced_member_does_not_help_another_to_recover_its_promises",
        ),
    ),
    Ablation(
        "P66",
        "a fenced generation is dropped",
        replaced(epochs, "_admits", always),
        UnitTest(
            "reconfigure/test_reconfiguration",
            "test_P66_fenced_member_promises_no_epoch_for_a_drop",
        ),
    ),
    Ablation(
        "failed-restore",
        "a failure is answered while a lease still runs",
        replaced(orders, "_await_leases", answer_at_once),
        UnitTest(
            "reconfigure/test_reconfiguration",
            "test_lease_that_arrives_after_a_failed_restore_starts_no_new_one",
        ),
    ),
    Ablation(
        "conditional-restore",
        "a conditional restore overwrites a later write",
        replaced(successor, "overtaken", never),
        UnitTest(
            "reconfigure/test_reconfiguration",
            "test_conditional_restore_keeps_an_entry_that_its_requester_has_not_seen",
        ),
    ),
)
"""P66: the response to a promise carries the fence, so only a majority in one step gets that far.
A lease that outlives a failed restore needs one message to be delayed. The simulator's operators
order no conditional restore."""
