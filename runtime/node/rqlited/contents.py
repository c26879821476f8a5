"""Computes the digest by which members compare their replicas before they hibernate (P34).

The *head*, a value in the table ``state``, identifies the contents of all of the tenant's pages,
and is NULL on a replica that has missed a batch. So the digest needs only that table, and the
tables of idempotency keys and migrations, which have no checksums. A damaged page needs no
comparison, because its own checksum shows it to :mod:`runtime.node.rqlited.monitors.scrub`."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final

from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages import outer
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import verification

COMPARED_PAGES: Final = 2048
"""If a database has at most this many pages, its digest also covers the checksum of each page,
because reading them all takes only milliseconds."""
_NEXT_KEYS: Final = "SELECT * FROM keys WHERE key > ? ORDER BY key LIMIT 128"
"""The query for the next 128 idempotency keys. They are read in portions, because a database can
have millions of them, which must not all be in the node's memory."""


class Unreadable(Exception):
    """Raised if no digest can be computed, because the database's files have changed during the
    read or are corrupt. The message is one line."""


def digest(files: ReplicaFiles) -> bytes:
    """Return the digest of a running replica. A damaged one gets a random digest, which equals no
    other member's, and its snapshot is marked for verification. Raises :class:`Unreadable` and
    OSError."""
    try:
        with outer.opened(files.database, files.wal, files.wal_index) as file:
            return _digest(file, with_pages=file.page_count <= COMPARED_PAGES)
    except FilesReplaced, ViewLost:
        raise Unreadable("its files have changed during the read") from None
    except outer.Damaged:
        verification.mark(files)
        return os.urandom(32)


def digest_of_file(path: Path) -> bytes:
    """Return a digest of all contents of a replica's SQLite file, which stores the tenant's pages
    as rows. No process may have the file open. Raises :class:`Unreadable` and OSError."""
    try:
        with outer.opened(path) as file:
            return _digest(file, with_pages=True)
    except outer.Damaged as damage:
        raise Unreadable(f"the database is corrupt: {damage}") from None


def _digest(file: outer.OuterFile, *, with_pages: bool) -> bytes:
    hashed = hashlib.sha256(repr((file.state, file.migrations())).encode())
    after = ""
    while keys := file.query(_NEXT_KEYS, after):
        hashed.update(repr(keys).encode())
        last = keys[-1][0]
        if not isinstance(last, str) or last <= after:  # The loop would otherwise never end.
            raise outer.Damaged("its idempotency keys are out of order")
        after = last
    if with_pages:
        for page in file.pages():
            hashed.update(page[-4:])  # Reading the page has verified this checksum.
    return hashed.digest()
