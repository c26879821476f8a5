"""Ablations of rolling upgrades."""

from __future__ import annotations

from typing import Final

from protocol.cluster import upgrade
from protocol.ids import Peer
from protocol.state.node import NodeState
from protocol.wire.versions import UNKNOWN
from tests.ablations.ablation import Ablation
from tests.ablations.switches import replaced


def unable(state: NodeState) -> list[Peer]:
    wanted = state.versions.prepared
    return [x for x in state.known if (upgrade.announced(state, x) or UNKNOWN).newest < wanted]


def no_reason(*_given: object) -> str:
    return ""


UPGRADES: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P75",
        "a version is used once all nodes have announced a release that speaks it",
        replaced(upgrade, "unprepared", unable),
        "upgrade_meets_a_rollback",
    ),
    Ablation(
        "P75",
        "a node of any release may join",
        replaced(upgrade, "mismatch", no_reason),
        "upgrade_refuses_a_joining_node",
    ),
)
