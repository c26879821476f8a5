"""Ablations of the repair and the rebalancing of hibernating databases."""

from __future__ import annotations

from typing import Final

from protocol.balance import rebalance
from protocol.cluster import epochs, placement
from protocol.ids import Peer
from protocol.reconfigure import coordinator, sleepers
from protocol.turn import Turn
from protocol.wire.records import Record
from tests.ablations.ablation import Ablation
from tests.ablations.switches import never, nothing, replaced


def nobody(*_: object) -> tuple[Peer, ...]:
    return ()


def only_live(turn: Turn, _record: Record, members: tuple[Peer, ...]) -> tuple[Peer, ...]:
    return epochs.live(turn, members)


def has_more(turn: Turn, source: Peer, target: Peer) -> bool:
    return turn.state.catalog.per_node[source] > turn.state.catalog.per_node[target]


def any_zone(_state: object, members: tuple[Peer, ...], source: Peer, target: Peer) -> bool:
    return source in members and target not in members


SLEEPERS: Final[tuple[Ablation, ...]] = (
    Ablation(
        "copy-before-leaving",
        "a member leaves although the new one has no copy",
        replaced(coordinator, "_required", nobody),
        "sleeper_finds_no_room",
    ),
    Ablation(
        "stay-while-down",
        "a live member leaves while another is down",
        replaced(coordinator, "_required", only_live),
        "sleeper_leaves_as_another_dies",
    ),
    Ablation(
        "wake-for-repair",
        "a database without a complete history is never repaired",
        replaced(sleepers, "_wake", nothing),
        "sleeper_without_history",
    ),
    Ablation(
        "rebalancing",
        "replicas move back and forth",
        replaced(rebalance, "_uneven", has_more),
        "new_node_gets_its_share",
    ),
    Ablation(
        "rebalancing",
        "a move puts two replicas into one zone",
        replaced(placement, "may_move", any_zone),
        "rebalancing_keeps_zones",
    ),
    Ablation(
        "rebalancing-delay",
        "replicas move while a node is down",
        replaced(rebalance, "_degraded", never),
        "new_node_gets_its_share",
    ),
)
