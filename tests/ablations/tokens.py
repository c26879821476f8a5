"""Ablations of the revocation of tokens. The simulator's gateways check no tokens."""

from __future__ import annotations

from typing import Final

from attrs import evolve

from protocol.cluster import directory, tokens
from protocol.create import lookup
from protocol.ids import Peer
from protocol.turn import Turn
from protocol.wire.messages import TokenGenerationResponse
from protocol.wire.records import Record, join
from tests.ablations.ablation import Ablation, UnitTest
from tests.ablations.switches import always, handled_by, never, nothing, replaced


def read_only_own(turn: Turn, sender: Peer, message: TokenGenerationResponse) -> None:
    revocation = turn.state.revocations.get(message.round)
    ignored = revocation is not None and revocation.phase == "read" and sender != turn.me
    tokens.on_response(turn, sender, evolve(message, reserved=0) if ignored else message)


def generation_of_later(left: Record, right: Record) -> Record:
    later = max(left, right, key=lambda record: (record.version, record.token_generation))
    return evolve(join(left, right), token_generation=later.token_generation)


TOKENS: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P24",
        "a revocation reads only its own node's generation",
        handled_by(TokenGenerationResponse, read_only_own),
        "tokens_revoked_partitioned",
    ),
    Ablation(
        "P24",
        "a generation is published without a reservation",
        replaced(tokens, "NEXT", {"read": "publish"}),
        UnitTest(
            "cluster/test_tokens",
            "test_P24_tokens_issued_after_a_failed_revocation_are_revoked_by_the_next",
        ),
    ),
    Ablation(
        "P24",
        "a revocation needs no majority",
        replaced(tokens, "has_majority", always),
        UnitTest("cluster/test_tokens", "test_P24_tokens_are_not_revoked_without_a_majority"),
    ),
    Ablation(
        "P24",
        "a revocation waits for no live node",
        replaced(tokens, "awaited", never),
        UnitTest("cluster/test_tokens", "test_P24_revocation_waits_for_every_live_node"),
    ),
    Ablation(
        "P24",
        "a later record undoes a revocation",
        replaced(directory, "join", generation_of_later),
        UnitTest(
            "cluster/test_tokens",
            "test_P24_later_record_of_nodes_that_missed_a_revocation_does_not_undo_it",
        ),
    ),
    Ablation(
        "P24",
        "a syncing node vouches for tokens",
        replaced(lookup, "may_be_behind", never),
        UnitTest(
            "cluster/test_tokens",
            "test_P24_restarted_node_describes_no_database_until_it_has_synced",
        ),
    ),
    Ablation(
        "P24",
        "workers keep an old generation",
        replaced(directory, "notify_workers", nothing),
        UnitTest("cluster/test_tokens", "test_P24_workers_are_notified_of_a_revocation_and_a_drop"),
    ),
)
