"""Ablations of archives, uploads and eviction.

Those of ``sim.rqlite`` switch off the model's counterpart of a guard in ``runtime.node.history``. They
show that the rule is needed, and that the checks notice its absence.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final
from unittest.mock import patch

from protocol import limits
from protocol.create import coordinator as creation
from protocol.effects import Upload
from protocol.history import eviction, tail
from protocol.inputs import Uploaded
from protocol.replica import archive
from protocol.state.replica import Replica
from protocol.wire.records import LogEnd, Position
from sim.rqlite import disk, history
from sim.rqlite.history import History, Tail
from tests.ablations.ablation import Ablation
from tests.ablations.switches import always, never, nothing, replaced


def archive_tail(own: History, end: LogEnd, tail: Tail) -> None:
    own.log(end.generation).add(tail.after, end.index, tail.writes)


def cut_all(applied: int, _archived: int) -> int:
    return applied


@contextmanager
def without_reading_back() -> Generator[None]:
    def believed(_replica: Replica, uploaded: Uploaded) -> bool:
        return not uploaded.error

    def unverified(
        internal: str, incarnation: str, through: Position, _verify: bool, listed: bool
    ) -> Upload:
        return Upload(internal, incarnation, through, False, listed)

    with (
        patch.object(eviction, "_read_back", believed),
        patch.object(archive, "Upload", unverified),
    ):
        yield


HISTORY: Final[tuple[Ablation, ...]] = (
    Ablation(
        "H1",
        "a stopped log is archived to its end",
        replaced(disk, "keep_provisional", archive_tail),
        "uncommitted_tail",
    ),
    Ablation(
        "H2",
        "a snapshot cuts what is not archived",
        replaced(disk, "may_cut", cut_all),
        "archive_on_slow_disk",
    ),
    Ablation(
        "H3",
        "a restore skips a gap",
        replaced(history, "complete", always),
        "fork_without_its_sources",
    ),
    Ablation(
        "H6",
        "a fork counts when one member has its origin",
        replaced(creation, "_origin_held", always),
        "fork_waits_for_majority",
    ),
    Ablation(
        "H7",
        "an eviction does not read the origin back",
        without_reading_back,
        "eviction_reads_back",
    ),
    Ablation(
        "H7",
        "a member deletes its files although a client has woken it",
        replaced(eviction, "_unused", always),
        "eviction_meets_a_client",
    ),
    Ablation(
        "H8",
        "a log's uncommitted tail is uploaded",
        replaced(disk, "keep_provisional", archive_tail),
        "uncommitted_tail_and_bucket",
    ),
    Ablation(
        "bucket-upload",
        "a replica is not compared with the bucket when it stops",
        replaced(archive, "on_process_ended", nothing),
        "upload_once",
    ),
    Ablation(
        "bucket-upload",
        "a restart compares nothing with the bucket",
        replaced(archive, "resume", nothing),
        "bucket_down",
    ),
    Ablation(
        "bucket-upload",
        "a receipt outlives the start of rqlited",
        replaced(archive, "on_process_started", nothing),
        "bucket_after_lone_crash",
    ),
    Ablation(
        "bucket-upload",
        "the end of a log is never settled by a wake",
        replaced(tail, "_can_wake", never),
        "bucket_after_power_cut",
    ),
    Ablation(
        "bucket-upload",
        "only the first member uploads",
        replaced(limits, "UPLOAD_RANK_DELAY", 1000 * limits.UPLOAD_RANK_DELAY),
        "uploader_dies",
    ),
)
