"""Limits the disk space of an application's dropped databases.

A drop can be undone for 7 days (R8), so repeatedly filling and dropping databases could fill the
disk (F186). The trash of an application gets the same limit as its live databases; beyond that, the
oldest is deleted early. So dropping all databases at once can always be undone, and neither later
writes nor other applications evict anything."""

from __future__ import annotations

import shutil
from collections import defaultdict
from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import define, field

from protocol.ids import DatabaseName, InvalidName
from runtime.machine.directories import Directories, ReplicaFiles
from runtime.rqlited.monitors.sizes import MIN_BYTES
from runtime.rqlited.wal import size

FILES: Final = 4
"""A replica's files usually take twice its size. Beyond this multiple, the files count instead."""


@define
class TrashLimit:
    """``limit(app)``: bytes that the dropped databases of an application may hold; 0: no limit."""

    directories: Directories
    limit: Callable[[str], int]
    _sizes: dict[Path, int] = field(factory=dict[Path, int], init=False)

    def apply(self, living: Set[str], needed: Set[str]) -> list[Path]:
        """Delete what exceeds the limits, and return the deleted paths. Old replicas of ``living``
        incarnations go first. Incarnations in ``needed`` are never deleted. Raises OSError."""
        replicas = defaultdict[str, list[ReplicaFiles]](list)
        for replica in self.directories.in_trash():
            with suppress(InvalidName):
                replicas[DatabaseName.of_internal(replica.name).app].append(replica)
        limits = {app: limit for app in replicas if (limit := self.limit(app))}
        found = [replica for app in limits for replica in replicas[app]]
        self._sizes = {
            replica.path: self._sizes.get(replica.path) or _charged_bytes(replica)
            for replica in found
        }
        deleted = [
            replica.path
            for app, limit in limits.items()
            for replica in self._over_limit(replicas[app], living, limit)
            if replica.incarnation not in needed
        ]
        for path in deleted:
            shutil.rmtree(path.parent.parent)
        return deleted

    def _over_limit(
        self, replicas: list[ReplicaFiles], living: Set[str], limit: int
    ) -> Iterator[ReplicaFiles]:
        """Yield the replicas of one application that do not fit. The first always stays."""
        held = 0
        for number, replica in enumerate(
            sorted(replicas, key=lambda one: one.incarnation in living)
        ):
            held += self._sizes[replica.path]
            if number and held > limit:
                yield replica


def _charged_bytes(replica: ReplicaFiles) -> int:
    files = sum(file.stat().st_size for file in replica.path.rglob("*") if file.is_file())
    try:
        rows = size(replica)
    except OSError:  # it never had any, or its process was killed
        rows = 0
    return max(MIN_BYTES, rows, files // FILES)
