"""Repairs what a failed or interrupted rqlited snapshot leaves on disk (P36).

**A failed snapshot loses rows, unless the next one is full.** Snapshots are incremental: rqlited
appends the WAL to the last one, and truncates the WAL. If a long read or a full disk makes that
fail, the WAL may already be checkpointed. The next snapshot then lacks those rows, and Raft
discards their entries. rqlited's own remedy is the file FULL_NEEDED, which forces a full snapshot.

**A crash during a snapshot can leave an empty** ``meta.json``, because rqlited rewrites it in place
to add the size. rqlited then never starts again ("failed to read meta for snapshot"). Nothing is
lost yet, since the previous snapshot and the log still exist:

- A first snapshot is set aside. The log has all its data, and rqlited takes it again.
- Otherwise the file is rebuilt. Index and term are in the snapshot's name. The voters are those of
  the previous snapshot, unless the log changed them; wrong voters could make a second leader.
  A snapshot that the log does not reach came from the leader, and the replica is rebuilt
  instead."""

from __future__ import annotations

import json
import shutil
from itertools import dropwhile
from pathlib import Path
from typing import Any, Final

from runtime.common.machine import lookup
from runtime.common.machine.directories import ReplicaFiles, sync_directory, write_atomic
from runtime.common.pages.boltdb import Unreadable, backwards

SNAPSHOTS: Final = "rsnapshots"
META: Final = "meta.json"
FULL_NEEDED: Final = "FULL_NEEDED"
ASIDE: Final = "torn"
"""The name of the folder to which :func:`repair` moves an incomplete first snapshot. It is in the
replica's directory, next to rqlited's own folder, and keeps only the last such snapshot."""


def largest_incremental(max_memory: int) -> int:
    """Return the bytes of the largest WAL that gets an incremental snapshot, if rqlited may have
    ``max_memory`` bytes. rqlited builds such a snapshot in memory, but streams a full one."""
    return max_memory // 4


def require_full_snapshot(files: ReplicaFiles) -> None:
    """Make the next snapshot copy the whole database, as it must after one that has failed (P36).
    Raises OSError (disk)."""
    files.rqlite.joinpath(SNAPSHOTS, FULL_NEEDED).touch()


def snapshot_end(files: ReplicaFiles) -> tuple[int, int]:
    """Return the term and the index of the last log entry that the newest snapshot includes, or (0,
    0) if there is no snapshot."""
    ends = (
        _term_and_index(path.parent)
        for path in lookup.matching(files.rqlite.joinpath(SNAPSHOTS), f"*-*-*/{META}")
    )
    return max(((order[0], order[1]) for order in ends if order is not None), default=(0, 0))


def snapshot_index(files: ReplicaFiles) -> int:
    return snapshot_end(files)[1]


def incoming_bytes(files: ReplicaFiles) -> int:
    """Return how many bytes rqlited has written of a snapshot that it is receiving or taking.
    Raises OSError if the snapshot is completed during this call."""
    return sum(
        path.stat().st_size
        for path in lookup.matching(files.rqlite.joinpath(SNAPSHOTS), "*/*.data")
    )


def snapshot_file(files: ReplicaFiles) -> Path | None:
    """The SQLite file from which the next start restores the database. None if there is no
    snapshot, or if one is under way or has failed."""
    folder = files.rqlite / SNAPSHOTS
    names = [path.parent.name for path in lookup.matching(folder, f"*-*-*/{META}")]
    if len(names) != 1 or lookup.exists(folder.joinpath(FULL_NEEDED)):
        return None
    return folder / f"{names[0]}.db"


def snapshot_directories(files: ReplicaFiles) -> list[Path]:
    """Return the directories of the snapshots that rqlited has published, the oldest first."""
    folders = (
        path.parent for path in lookup.matching(files.rqlite.joinpath(SNAPSHOTS), f"*-*-*/{META}")
    )
    ordered = sorted(
        (order, path) for path in folders if (order := _term_and_index(path)) is not None
    )
    return [path for _, path in ordered]


def delete_all_except(directory: Path, file: Path) -> None:
    """Delete everything in a stopped replica's folder of snapshots, except one snapshot's
    ``directory`` and its SQLite ``file``. rqlited would otherwise apply a leftover write-ahead log,
    or fail on a snapshot that was partly deleted. Raises OSError."""
    for path in {*directory.parent.iterdir()} - {directory, file}:
        if lookup.is_dir(path):
            shutil.rmtree(path)
        else:
            path.unlink()


def newest_snapshot(files: ReplicaFiles) -> tuple[Path, Path] | None:
    """The SQLite file of a stopped replica's newest snapshot, and its write-ahead log, which need
    not exist. None if it has no complete snapshot.

    rqlited publishes an incremental snapshot as a write-ahead log. Then it renames the previous
    snapshot's file, and checkpoints. A crash may have come before either step.
    """
    databases = [Path(f"{path}.db") for path in reversed(snapshot_directories(files))]
    if not databases:
        return None
    wal = Path(f"{databases[0]}-wal")
    candidates = databases[:2] if lookup.exists(wal) else databases[:1]
    return next(((file, wal) for file in candidates if lookup.exists(file)), None)


def snapshot_bytes(files: ReplicaFiles) -> int:
    """Return the size of the :func:`newest_snapshot`, or 0 if there is none. Raises OSError."""
    return sum(path.stat().st_size for path in newest_snapshot(files) or () if lookup.exists(path))


def is_unfinished(files: ReplicaFiles) -> bool:
    """Return whether some pages of the newest snapshot are still in its write-ahead log. rqlited
    does not notice if its checkpoint of that log fails, and would then restore and send the
    snapshot's SQLite file alone, as if that were complete."""
    snapshot = newest_snapshot(files)
    try:
        return snapshot is not None and snapshot[1].stat().st_size > 0
    except FileNotFoundError:
        return False


def repair(files: ReplicaFiles) -> str:
    """Repair a snapshot whose ``meta.json`` a crash has left unreadable, and return a description
    of the repair. The result is empty if no repair was needed or possible. Raises OSError."""
    snapshots = [
        path
        for path in lookup.matching(files.rqlite.joinpath(SNAPSHOTS), "*-*-*")
        if lookup.exists(path.joinpath(META))
    ]
    intact = {path: meta for path in snapshots if (meta := _read_meta(path)) is not None}
    torn = [path for path in snapshots if path not in intact]
    if len(torn) != 1 or (order := _term_and_index(torn[0])) is None:
        # Only a single torn snapshot has been seen so far. Leave anything else to an operator.
        return ""
    (path,) = torn
    if not intact:
        _set_aside(files, path)
        return (
            f"snapshot {path.name} was cut off while it was made: set aside, the log has "
            "what it holds"
        )
    before = max(intact, key=lambda snapshot: (intact[snapshot]["Term"], intact[snapshot]["Index"]))
    if (intact[before]["Term"], intact[before]["Index"]) > order:
        return ""
    term, index = order
    voters = _voters_since(files, intact[before]["Index"], term, index)
    if voters is None:
        return ""
    meta = intact[before] | voters | {"ID": path.name, "Term": term, "Index": index}
    # Write the file durably. The next snapshot deletes the previous one, and then this file could
    # not be repaired again.
    write_atomic(path / META, json.dumps(meta).encode())
    return (
        f"snapshot {path.name} was cut off while it was made: its description is that of "
        f"{before.name}"
    )


def _voters_since(files: ReplicaFiles, since: int, term: int, index: int) -> dict[str, Any] | None:
    """Return the last change of the voters after entry ``since``, up to the entry with this term
    and index, as fields of a snapshot's metadata. Returns an empty dict if there was no change, and
    None if the log is incomplete."""
    entries = dropwhile(lambda entry: entry.index > index, backwards(files.raft_log))
    try:
        for wanted in range(index, since, -1):
            entry = next(entries, None)
            if entry is None or entry.index != wanted or (wanted == index and entry.term != term):
                return None
            if (configuration := entry.configuration()) is not None:
                return {"Configuration": configuration, "ConfigurationIndex": wanted}
    except Unreadable:
        return None
    return {}


def _read_meta(path: Path) -> dict[str, Any] | None:
    try:
        meta = json.loads(path.joinpath(META).read_bytes())
        return meta if isinstance(meta["Term"], int) and isinstance(meta["Index"], int) else None
    except ValueError, TypeError, KeyError:
        return None


def _term_and_index(path: Path) -> tuple[int, int] | None:
    """Return the term and index in a snapshot's name, ``<term>-<index>-<milliseconds>``, or None
    for any other name."""
    parts = path.name.split("-")
    if len(parts) != 3 or not all(part.isdecimal() for part in parts):
        return None
    return int(parts[0]), int(parts[1])


def _set_aside(files: ReplicaFiles, path: Path) -> None:
    aside = files.path / ASIDE
    if lookup.exists(aside):
        shutil.rmtree(aside)
    aside.mkdir(mode=0o700)
    for part in lookup.matching(path.parent, f"{path.name}.*"):
        part.rename(aside / part.name)
    # Move the directory last, so that a repair that is interrupted earlier is done again.
    path.rename(aside / path.name)
    sync_directory(path.parent)
