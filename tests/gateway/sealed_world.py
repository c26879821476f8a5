"""The sealed replica of a hibernating database, for a gateway to read."""

from __future__ import annotations

from pathlib import Path

import attrs

from runtime.common.channel.frames import SealedReplica
from runtime.common.machine.file_stat import FileStat
from tests.common.pages.replica import stored
from tests.gateway.gateway_world import Problem

ASLEEP = Problem("wake-timeout", "it would have been woken")
"""The error of a query that takes the normal path."""


def sealed_copy(directory: Path, file: str = "db.sqlite") -> SealedReplica:
    path = stored(
        directory / file,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT)",
        "INSERT INTO t(v) VALUES " + ", ".join(100 * ["('x')"]),
    )
    stat: tuple[int, ...] = attrs.astuple(FileStat.of(str(path)))
    return SealedReplica("one", "users", "one-users", 1, True, str(path), stat)
