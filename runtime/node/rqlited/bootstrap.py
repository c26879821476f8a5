"""Writes the directory from which a member of a new Raft group first starts (P12).

The directory has one snapshot, with an SQLite file and the list of voters, and a log of one no-op.
To rqlited it looks like the directory of a member that has hibernated, so its first start is an
ordinary restart, and any majority can serve. A *marker file*, which is written last, says to which
Raft node id the directory belongs.

These facts about rqlited 8.26 shape it:

- The snapshot's term is 1. The new group's terms begin there, so with a higher term rqlited would
  reject each snapshot of its own as older than this one.
- rqlited changes the snapshot's file in place, so it is never a hard link into a history.
- The log has the snapshot's last entry. Without it, a member that has an uncommitted entry after
  the snapshot would reject each new leader's entries, and be sent the snapshot for ever.
- The snapshot's index is at least 2. From a log that begins at 1, a new member would get no
  snapshot."""

from __future__ import annotations

import json
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.common.machine import lookup, threads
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
"""A function that writes the *origin*, which is the contents with which the new Raft group begins,
to the given path as an SQLite file in WAL mode. Raises :class:`OriginMissing` and OSError."""

_TERM: Final = 1
LOWEST_INDEX: Final = 2
"""The Raft index of a new database's first snapshot. All writes have higher indexes."""


async def write(directories: Directories, spec: StartSpec, materialize: Materialize | None) -> None:
    """Write the replica's directory durably, with an empty database unless ``materialize`` is
    given. An existing directory is kept if it is intact and belongs to this Raft node id. Any other
    is set aside. Raises :class:`OriginMissing` and OSError."""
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
    """Delete the directory that a failed bootstrap has left, unless it has a marker file or a Raft
    log."""
    with suppress(OSError):
        if not has_data(files):
            shutil.rmtree(files.path)


def has_data(files: ReplicaFiles) -> bool:
    """Return whether the replica's directory has more than an interrupted bootstrap or an origin
    file (:mod:`runtime.node.history.origin_files`)."""
    return lookup.exists(files.marker) or lookup.exists(files.raft_log)


def _index(spec: StartSpec) -> int:
    return max(spec.index, LOWEST_INDEX)


def _clear(directories: Directories, files: ReplicaFiles, snapshot: Path) -> None:
    """Remove the replica's old directory, and create the empty directory ``snapshot`` in a new one.

    Existing data is set aside. The marker file is written last, so a directory with neither a
    marker nor a log is an interrupted bootstrap, or has only an origin file. It may be large and
    has nothing worth keeping, so it is deleted."""
    if has_data(files):
        directories.set_aside(files)
    elif lookup.exists(files.path):
        with suppress(FileNotFoundError):
            shutil.rmtree(files.rqlite)
        # Errors are ignored, because an export of the origin file may be writing in this directory.
        shutil.rmtree(files.path, ignore_errors=True)
    snapshot.mkdir(parents=True)


def _finish(directories: Directories, spec: StartSpec, database: Path, empty: bool) -> None:
    """Write the snapshot's metadata, the Raft log and the marker file for the snapshot file
    ``database``, and sync them all. With ``empty``, first write that file as an empty database."""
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
    verification.mark_verified(files, verification.sync(files))
    directories.create(spec.name, spec.incarnation, spec.node_id, spec.generation)
    make_durable(files)
