"""Ablations of the drop of a database."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from attrs import evolve

from protocol import limits
from protocol.cluster import drop_quorum, epochs
from protocol.drop import dropping
from protocol.replica import orphans
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import DropRequest, PrepareDrop
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import MESSAGES, always, never, replaced


def nobody(*_: object) -> set[str]:
    return set()


def of_no_use(*_: object) -> str:
    return "nothing here needs it"


def whenever_it_comes(turn: Turn, sender: str, message: DropRequest) -> None:
    dropping.on_request(
        turn, sender, DropRequest(message.incarnation, turn.now + limits.DROP_FRESH)
    )


def however_late(turn: Turn, sender: str, message: PrepareDrop) -> None:
    dropping.on_prepare(turn, sender, evolve(message, until=turn.now + limits.DROP_FRESH))


def ever_absent(turn: Turn, _asked: PromiseRound) -> set[str]:
    return turn.state.retired.union(
        *(replica.membership.absent for replica in turn.state.replicas.values())
    )


def has_prepared(replica: Replica) -> bool:
    return replica.drop.epoch > 0


def only_granted(asked: PromiseRound) -> set[str]:
    return asked.granted


def all_that_answered(turn: Turn, asked: PromiseRound) -> set[str]:
    return turn.state.retired | asked.rejected


DROPPING: Final[tuple[Ablation, ...]] = (
    Ablation(
        "final-drop",
        "a drop does not wait until the last leader has lost its lease",
        replaced(limits, "LEASE", 0),
        "drop_partitioned",
    ),
    Ablation(
        "failed-drop",
        "a failed drop takes effect later",
        replaced(drop_quorum, "can_abort", never),
        "drop_half_way",
    ),
    Ablation(
        "failed-drop",
        "no member takes over a drop whose coordinator is dead",
        replaced(drop_quorum, "prepared", nobody),
        "drop_taken_over",
    ),
    Ablation(
        "late-drop-request",
        "a drop begins although its operator has long given up",
        lambda: patch.dict(MESSAGES, {DropRequest: whenever_it_comes}),
        "drop_comes_late",
    ),
    Ablation(
        "late-drop-order",
        "a member prepares a drop long after it has failed",
        lambda: patch.dict(MESSAGES, {PrepareDrop: however_late}),
        "prepare_drop_comes_late",
    ),
    Ablation(
        "drop-resolution",
        "a member that once had no data is left out when a drop is resolved",
        replaced(drop_quorum, "excluded", ever_absent),
        "drop_with_a_full_disk",
    ),
    Ablation(
        "drop-after-exit",
        "a prepared drop is stored before its rqlited has ended",
        replaced(Replica, "drop_stored", property(has_prepared)),
        "killed_while_preparing_a_drop",
    ),
    Ablation(
        "rejected-drop-epoch",
        "a member that rejects an epoch counts as one that may have prepared the drop",
        lambda: patch.multiple(drop_quorum, _bound=only_granted, excluded=all_that_answered),
        "drop_resolved_despite_a_rejection",
    ),
    Ablation(
        "abandoned-drop",
        "members that serve on leave a failed drop open",
        replaced(dropping, "note_promise", never),
        "drop_fails_then_a_member_dies",
    ),
    Ablation(
        "uncommitted-members",
        "a list that has never counted spares a dropped database",
        replaced(drop_quorum, "_just_changed", never),
        "drop_while_it_grows",
    ),
    Ablation(
        "only-member-drop",
        "an only member that has lost its store never agrees to a drop",
        replaced(dropping, "_drop_alone", never),
        "only_member_wiped_is_dropped",
    ),
    Ablation(
        "old-data",
        "data goes to the trash that no node knows",
        replaced(orphans, "_useless", of_no_use),
        UnitTest(
            "replica/test_leftovers",
            "test_data_that_no_node_knows_is_kept_until_an_operator_drops_it",
        ),
    ),
    Ablation(
        "drop-needs-voters",
        "members without a vote drop what the others still serve",
        replaced(drop_quorum, "none_could_serve", always),
        UnitTest(
            "drop/test_dropping_half_way",
            "test_drop_does_not_start_while_unreachable_members_could_serve",
        ),
    ),
    Ablation(
        "running-nonvoter",
        "a member that runs without a vote counts as a voter",
        replaced(epochs, "voteless", nobody),
        UnitTest(
            "drop/test_dropping_half_way",
            "test_member_that_runs_without_a_vote_is_not_relied_on_when_a_voter_leaves",
        ),
    ),
    Ablation(
        "dropped-data",
        "data of a dropped database waits for the next scan",
        replaced(orphans, "on_dropped", never),
        UnitTest(
            "replica/test_leftovers",
            "test_orphaned_data_is_removed_at_once_when_its_database_is_dropped",
        ),
    ),
    Ablation(
        "only-member-drop",
        "a member without its store believes an old record",
        replaced(dropping, "_unmerged", nobody),
        UnitTest("drop/test_dropping", "test_member_that_wrongly_believes_it_is_alone_cannot_drop"),
    ),
)
"""No scenario has data that nobody knows, disks of a size, or most nodes with an old record."""
