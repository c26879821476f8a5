"""Ablations of handovers, and of the balancing of awake replicas and leaders."""

from __future__ import annotations

import operator
from typing import Final

from protocol.balance import rebalance, rebalance_awake
from protocol.cluster import maintenance, placement
from protocol.dispatch import shutdown
from protocol.ids import Peer
from protocol.local import gates
from protocol.replica import admission, handover
from protocol.state.replica import Replica
from protocol.turn import Turn
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.sleepers import any_zone
from tests.ablations.switches import always, drained, never, nothing, replaced


def leads_one_fewer(turn: Turn, leaders: dict[Peer, int], peer: Peer) -> bool:
    return leaders[peer] < leaders[turn.me]


def all_nodes(_turn: Turn, nodes: list[Peer]) -> list[Peer]:
    return nodes


BALANCE: Final[tuple[Ablation, ...]] = (
    Ablation(
        "handover",
        "the leader changes during a transaction",
        replaced(gates, "drained", drained),
        "handover_waits_for_a_long_write",
    ),
    Ablation(
        "handover",
        "transactions begin while the successor may still campaign",
        replaced(handover, "_stay_closed", nothing),
        "handover_loses_its_successor",
    ),
    Ablation(
        "R68",
        "a node stops without handing its leaders over",
        replaced(shutdown, "_has_to_hand_over", never),
        "stop_hands_over",
    ),
    Ablation(
        "R68",
        "a node stops before a load balancer has noticed",
        replaced(shutdown, "_expects_clients", never),
        "stop_hands_over",
    ),
    Ablation(
        "R68",
        "a node without a successor stops during a transaction",
        replaced(shutdown, "_awaits_transactions", never),
        "stop_without_a_successor",
    ),
    Ablation(
        "R68",
        "a stopping node campaigns like any other",
        replaced(maintenance, "yields", never),
        "stopping_node_wins_no_election",
    ),
    Ablation(
        "rebalancing",
        "leaders move back and forth",
        replaced(rebalance_awake, "_leads_fewer", leads_one_fewer),
        "restarted_node_leads_again",
    ),
    Ablation(
        "rebalancing",
        "awake replicas move back and forth",
        replaced(rebalance_awake, "_uneven", operator.gt),
        "busy_cluster_grows",
    ),
    Ablation(
        "rebalancing",
        "a move puts two awake replicas into one zone",
        replaced(placement, "may_move", any_zone),
        "awake_moves_keep_zones",
    ),
    Ablation(
        "rebalancing",
        "a move begins before the previous one has ended",
        replaced(rebalance_awake, "_is_moving", never),
        "awake_moves_keep_zones",
    ),
    Ablation(
        "rebalancing-delay",
        "databases move that are awake only briefly",
        replaced(rebalance_awake, "_has_lasted", always),
        "brief_wakes_move_nothing",
    ),
    Ablation(
        "rebalancing-delay",
        "a node on probation is offered leaders",
        replaced(rebalance, "_degraded", never),
        "no_handover_during_probation",
    ),
    Ablation(
        "free-slot",
        "replicas move to a node whose slots are all in use",
        replaced(rebalance_awake, "targets", all_nodes),
        "small_machine",
    ),
    Ablation(
        "free-slot",
        "a node without a slot offers to replace a member",
        replaced(admission, "takes_copy", always),
        UnitTest("cluster/test_unequal_settings", "test_node_with_one_slot_replaces_one_member"),
    ),
    Ablation(
        "rebalancing",
        "databases move that nobody uses",
        replaced(Replica, "is_wanted", always),
        "unused_databases_stay",
    ),
)
