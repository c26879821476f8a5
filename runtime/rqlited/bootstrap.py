"""Writes the directory from which a member of a new Raft group first starts (P12).

It has one snapshot, with an SQLite file and the list of voters, and an empty log. To rqlited that
is a member that has slept, so its first start is an ordinary restart, and any majority can serve.

Three facts about rqlited 8.26 shape it:

- The snapshot's term is 1. rqlited counts its own from there, and would reject each of its
  snapshots as older than one with a higher term.
- rqlited changes the snapshot's file in place, so it is never a hard link into a history.
- Without a log file the directory could not be told from one that has lost its log (P54)."""

from __future__ import annotations

import json
import os
import shutil
import struct
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import apsw
import trio

from runtime.machine.directories import Directories, ReplicaFiles, make_durable
from runtime.rqlited.preparation import StartSpec

Materialize = Callable[[Path], Awaitable[None]]
"""Writes the origin to this path, as an SQLite file in WAL mode. Raises :class:`OriginMissing` and
OSError."""

_TERM: Final = 1
_PAGE: Final = 4096


class OriginMissing(Exception):
    """Nobody has supplied the origin. The text is one line with the cause."""


async def write(directories: Directories, spec: StartSpec, materialize: Materialize | None) -> None:
    """Write the replica's directory durably, with an empty database unless ``materialize`` is
    given. A directory that this member has already is kept, and any other is set aside. Raises
    :class:`OriginMissing` and OSError."""
    files = directories.replica(spec.name, spec.incarnation)
    if directories.intact(files, spec.node_id):
        await trio.to_thread.run_sync(make_durable, files)
        return
    database = files.rqlite / "rsnapshots" / f"{_TERM}-{spec.index}-0.db"
    await trio.to_thread.run_sync(_clear, directories, files, database.with_suffix(""))
    if materialize is not None:
        await materialize(database)
    await trio.to_thread.run_sync(_finish, directories, spec, database, materialize is None)


def _clear(directories: Directories, files: ReplicaFiles, snapshot: Path) -> None:
    """The marker is written last, so without one and without a log, this is a bootstrap that was
    interrupted. It may be large, and has nothing to keep."""
    if files.marker.exists() or files.raft_log.exists():
        directories.set_aside(files)
    elif files.path.exists():
        shutil.rmtree(files.path)
    snapshot.mkdir(parents=True)


def _finish(directories: Directories, spec: StartSpec, database: Path, empty: bool) -> None:
    files, snapshot = directories.replica(spec.name, spec.incarnation), database.with_suffix("")
    if empty:
        database.write_bytes(_empty_database())
    servers = [{"Suffrage": 0, "ID": one, "Address": address} for one, address in spec.voters]
    meta = {
        "Version": 1,
        "ID": snapshot.name,
        "Index": spec.index,
        "Term": _TERM,
        "Configuration": {"Servers": servers},
        "ConfigurationIndex": 1,
        "Size": database.stat().st_size,
    }
    (snapshot / "meta.json").write_text(json.dumps(meta))
    files.raft_log.write_bytes(_empty_log())
    written = database, snapshot / "meta.json", files.raft_log
    for path in (*written, snapshot, snapshot.parent, files.rqlite):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    directories.create(spec.name, spec.incarnation, spec.node_id, spec.generation)
    make_durable(files)


def _empty_database() -> bytes:
    """An SQLite file of one page. Bytes 18 and 19 of its header select WAL mode."""
    connection: Any = apsw.Connection(":memory:")
    with closing(connection):
        connection.execute("PRAGMA user_version = 0")
        page: bytes = connection.serialize("main")
    return page[:18] + b"\2\2" + page[20:]


def _empty_log() -> bytes:
    """The four pages with which BoltDB begins a file: two meta pages, the list of free pages, and
    an empty root."""

    def page(number: int, kind: int, body: bytes = b"") -> bytes:
        return (struct.pack("<QHHI", number, kind, 0, 0) + body).ljust(_PAGE, b"\0")

    def meta(transaction: int) -> bytes:
        fields = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, _PAGE, 0, 3, 0, 2, 4, transaction)
        checksum = 0xCBF29CE484222325  # FNV-1a
        for byte in fields:
            checksum = (checksum ^ byte) * 0x100000001B3 % 2**64
        return page(transaction, 0x04, fields + struct.pack("<Q", checksum))

    return meta(0) + meta(1) + page(2, 0x10) + page(3, 0x02)
