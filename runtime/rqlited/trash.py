"""Bounds how much the dropped databases of an application hold.

A drop can be undone for 7 days (R8). Until then its data takes room on the disk, and counts for no
living database. So whoever fills databases and drops them, again and again, would fill the disk
(F186). Therefore the dropped databases of an application may together hold as much as its living
ones may: if there is more, what was dropped first is deleted before its time.

So an application that drops all its databases at once can have all of them back. What it writes
afterwards deletes none of them, and nothing that another application does."""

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
"""A copy usually takes twice its size on the disk. One that takes more than this multiple has a
long log, and counts for more than its size."""


@define
class TrashLimit:
    """``most(app)``: bytes that the dropped databases of an application may hold; 0: no limit."""

    directories: Directories
    limit: Callable[[str], int]
    _sizes: dict[Path, int] = field(factory=dict[Path, int], init=False)

    def apply(self, living: Set[str], needed: Set[str]) -> list[Path]:
        """Delete what is too much, and return it. ``living``: incarnations that are not dropped. An
        old copy of one of these goes before any database that was dropped. ``needed``: incarnations
        of which nothing may be deleted. Raises OSError."""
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
        """All copies of one application that have no room beside those that come before them. The
        first one always stays."""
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
