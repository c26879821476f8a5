"""Ablations of the seal, and of reads of hibernating databases."""

from __future__ import annotations

from typing import Final
from unittest.mock import patch

from protocol.hibernate import seal, voting
from protocol.inputs import Probed, StartProgressed
from protocol.serve import sealed
from protocol.state.replica import Replica
from protocol.state.rounds import SleepRound
from protocol.turn import Turn
from protocol.wire.messages import SealResponse
from protocol.wire.records import Record, Seal
from sim.rqlite.disk import Directory
from sim.world import origin_files, sealed_files
from tests.ablations.ablation import Ablation
from tests.ablations.switches import INPUTS, Switch, always, nothing, replaced


def seal_whatever_it_holds(turn: Turn, replica: Replica, attempt: SleepRound) -> None:
    voting.commit(turn, replica, attempt.index)


def seal_at_once(turn: Turn, replica: Replica, _sample: Probed) -> None:
    index = replica.sleep.index
    answer = SealResponse(replica.incarnation, replica.vote, index, b"alike")
    turn.send(replica.epochs.promise.holder, answer)


def has_voted(replica: Replica) -> bool:
    return replica.vote > 0


def has_its_seal(record: Record, _file: Directory, kept: Seal | None) -> bool:
    return kept == record.seal


def ignore_progress() -> Switch:
    return patch.dict(INPUTS, {StartProgressed: nothing})


SEALING: Final[tuple[Ablation, ...]] = (
    Ablation(
        "P34",
        "the commit does not wait for the followers",
        replaced(seal, "on_reach_sample", seal_at_once),
        "sealed_sleep",
    ),
    Ablation(
        "P38",
        "a replica that differs is sealed with the others",
        replaced(seal, "_compare", seal_whatever_it_holds),
        "statement_fails_on_one_member",
    ),
    Ablation(
        "seal-request",
        "a member responds to the seal request of an earlier sleep",
        replaced(seal, "_compares", has_voted),
        "stale_seal_request",
    ),
    Ablation("slow-start", "a start that makes progress is ended", ignore_progress, "slow_wake"),
    Ablation(
        "read-during-wake",
        "a member says that it restores its snapshot until its node has seen it ready",
        replaced(sealed_files, "outside_raft", always),
        "read_until_a_write_is_possible",
    ),
    Ablation(
        "sealed-file",
        "the seal is stored beside a file that was not synced",
        replaced(sealed_files, "sync", nothing),
        "cold_read_after_restart",
    ),
    Ablation(
        "sealed-file",
        "the file of an earlier seal is read",
        replaced(sealed_files, "same_seal", always),
        "cold_read_of_other_files",
    ),
    Ablation(
        "sealed-file",
        "a file that has changed since its seal is read",
        replaced(sealed_files, "same_stamp", always),
        "cold_read_of_other_files",
    ),
    Ablation(
        "origin-file",
        "a member keeps a file whose contents the restore has replaced",
        replaced(sealed, "is_origin", always),
        "cold_read_after_a_restore",
    ),
    Ablation(
        "origin-file",
        "a file that was built for one generation is used for the next",
        replaced(origin_files, "is_same_generation", always),
        "build_overtaken_by_a_restore",
    ),
    Ablation(
        "origin-file",
        "the file of another generation with the same seal is read",
        replaced(origin_files, "is_for", has_its_seal),
        "recovery_repeats_a_seal",
    ),
)
