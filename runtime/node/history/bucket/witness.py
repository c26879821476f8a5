"""Uses the bucket to detect that this node's data directory was rolled back to an older copy (P71).

A cluster whose disks were all restored from snapshots would use its positions again, for other
writes, and no peer could notice that. So a node counts its journal objects. The count is on its
disk before an object carries it, and compaction moves it into the catalog. If the bucket has a
higher count than the disk, the disk has gone back in time.

A power cut or a failed put can only leave the disk ahead. No clock is involved. A count belongs to
one store id, so a new store begins without one, and so does a store of 0.3.0.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from runtime.common.machine.directories import sync_directory
from runtime.node.history.bucket.prefix import Prefix

FILE: Final = "journal.count"
"""The file in the data directory that has the count, as a big-endian integer."""
_BYTES: Final = 8


class Witness:
    """Keeps the *rollback counter* on the disk, which rises with each journal object that this node
    uploads, and compares it with the highest value in the bucket. All methods block.

    Args:
        store: The id of the node's store at this start, or an empty string if it is new.
    """

    def __init__(self, data_dir: Path, store: str) -> None:
        self._file = data_dir / FILE
        self._store = store
        self._name_synced = False

    def evidence(self, prefix: Prefix, node: str) -> str:
        """Return a message if the bucket has a higher count of this node's uploads than the disk,
        which shows that the data directory was rolled back. Otherwise return an empty string.
        ``node`` is this node's name in the journal. Nothing is written. Raises ``BucketError`` and
        OSError."""
        if not self._store:
            return ""
        stored = self._read()
        if (count := prefix.count_above(node, self._store, stored)) is None:
            return ""
        return f"the bucket has this node's upload {count}, and the directory knows of {stored}"

    def advance(self) -> int:
        """Durably increment the counter on the disk, and return its new value. Raises OSError."""
        count = self._read() + 1
        # Write in place, which is atomic within a sector, and needs no space on a full disk.
        descriptor = os.open(self._file, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(descriptor, count.to_bytes(_BYTES, "big"), 0)
            os.fdatasync(descriptor)
        finally:
            os.close(descriptor)
        if not self._name_synced:
            sync_directory(self._file.parent)
            self._name_synced = True
        return count

    def _read(self) -> int:
        try:
            return int.from_bytes(self._file.read_bytes()[:_BYTES], "big")
        except FileNotFoundError:
            return 0
