"""Writes the directory from which a member of a new Raft group first starts (P12).

It has one snapshot, with an SQLite file and the list of voters, and a log of one no-op. To rqlited
that is a member that has slept, so its first start is an ordinary restart, and any majority can
serve.

These facts about rqlited 8.26 shape it:

- The snapshot's term is 1. rqlited counts its own from there, and would reject each of its
  snapshots as older than one with a higher term.
- rqlited changes the snapshot's file in place, so it is never a hard link into a history.
- The log has the snapshot's last entry. Without it, a member that has an uncommitted entry after
  the snapshot would reject each new leader's entries, and be sent the snapshot for ever.
- That index is at least 2. From a log that begins at 1, a new member would get no snapshot."""

from __future__ import annotations

import json
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.common.machine import threads
from runtime.common.machine.directories import (
    Directories,
    ReplicaFiles,
    make_durable,
    sync_directory,
    sync_file,
)
from runtime.common.pages import boltdb
from runtime.common.pages.layout import empty_file
from runtime.node.rqlited import verification
from runtime.node.rqlited.preparation import StartSpec

Materialize = Callable[[Path], Awaitable[None]]
"""Writes the origin to this path, as an SQLite file in WAL mode. Raises :class:`OriginMissing` and
OSError."""

_TERM: Final = 1
LOWEST_INDEX: Final = 2
"""The index of a new database's snapshot. No entry up to it is a write."""


async def write(directories: Directories, spec: StartSpec, materialize: Materialize | None) -> None:
    """Write the replica's directory durably, with an empty database unless ``materialize`` is
    given. A directory that this member has already is kept, and any other is set aside. Raises
    :class:`OriginMissing` and OSError."""
    files = directories.replica(spec.name, spec.incarnation)
    if directories.intact(files, spec.node_id):
        await threads.run(make_durable, files)
        return
    database = files.rqlite / "rsnapshots" / f"{_TERM}-{_index(spec)}-0.db"
    await threads.run(_clear, directories, files, database.with_suffix(""))
    if materialize is not None:
        await materialize(database)
    await threads.run(_finish, directories, spec, database, materialize is None)


def delete_unfinished(files: ReplicaFiles) -> None:
    """Free the space that a failed bootstrap has taken. A directory with data is left alone."""
    with suppress(OSError):
        if not _has_data(files):
            shutil.rmtree(files.path)


def _has_data(files: ReplicaFiles) -> bool:
    return files.marker.exists() or files.raft_log.exists()


def _index(spec: StartSpec) -> int:
    return max(spec.index, LOWEST_INDEX)


def _clear(directories: Directories, files: ReplicaFiles, snapshot: Path) -> None:
    """Make room for a new bootstrap. Existing data is set aside. The marker is written last, so a
    directory with neither a marker nor a log is an interrupted bootstrap. It may be large and has
    nothing worth keeping, so it is deleted."""
    if _has_data(files):
        directories.set_aside(files)
    elif files.path.exists():
        shutil.rmtree(files.path)
    snapshot.mkdir(parents=True)


def _finish(directories: Directories, spec: StartSpec, database: Path, empty: bool) -> None:
    files = directories.replica(spec.name, spec.incarnation)
    snapshot = database.with_suffix("")
    if empty:
        database.write_bytes(empty_file())
    servers = [
        {"Suffrage": 0, "ID": node_id, "Address": address} for node_id, address in spec.voters
    ]
    meta = {
        "Version": 1,
        "ID": snapshot.name,
        "Index": _index(spec),
        "Term": _TERM,
        "Configuration": {"Servers": servers},
        "ConfigurationIndex": 1,
        "Size": database.stat().st_size,
    }
    (snapshot / "meta.json").write_text(json.dumps(meta))
    files.raft_log.write_bytes(boltdb.new_file(_TERM, _index(spec)))
    sync_file(snapshot / "meta.json")
    sync_file(files.raft_log)
    sync_directory(snapshot)
    sync_directory(files.rqlite)
    verification.store_witness(files, verification.sync(files))
    directories.create(spec.name, spec.incarnation, spec.node_id, spec.generation)
    make_durable(files)
