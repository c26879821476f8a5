"""Ablations of archives, uploads and eviction.

Those of ``sim.rqlite`` switch off the model's counterpart of a guard in ``runtime.history``. They
show that the rule is needed, and that the checks notice its absence.
"""

from __future__ import annotations

from typing import Final

from protocol import limits
from protocol.history import archive
from protocol.wire.records import LogEnd
from sim.ablations.ablation import Ablation
from sim.ablations.switches import nothing, replaced
from sim.rqlite import disk
from sim.rqlite.history import History, Tail


def archive_tail(history: History, end: LogEnd, tail: Tail) -> None:
    history.log(end.generation).add(tail.after, end.index, tail.writes)


def cut_all(applied: int, _archived: int) -> int:
    return applied


HISTORY: Final[tuple[Ablation, ...]] = (
    Ablation(
        "H1",
        "a stopped log is archived to its end",
        replaced(disk, "keep_provisional", archive_tail),
        ("uncommitted_tail",),
    ),
    Ablation(
        "H2",
        "a snapshot cuts what is not archived",
        replaced(disk, "may_cut", cut_all),
        ("archive_on_slow_disk",),
    ),
    Ablation(
        "F433",
        "a sleep archives and uploads nothing",
        replaced(archive, "on_stopped", nothing),
        ("bucket_down",),
    ),
    Ablation(
        "F433",
        "a restart forgets the uploads that are due",
        replaced(archive, "resume", nothing),
        ("bucket_down",),
    ),
    Ablation(
        "F433",
        "only the first member uploads",
        replaced(limits, "UPLOAD_RANK_DELAY", 1000 * limits.UPLOAD_RANK_DELAY),
        ("uploader_dies",),
    ),
)
