"""Makes many hibernating databases out of one, in the data directory of a stopped node.

A creation takes most of a second of CPU time, and a clone about a millisecond. If each member's
directory gets the same number of clones, they can be read and woken like the model. They have no
history until their first wake."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, cast

import cbor2
from attrs import astuple

from protocol.effects import Write
from protocol.ids import Dot, incarnation_id
from protocol.wire import codec
from protocol.wire.records import Record
from protocol.wire.rows import Seen
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.machine.file_stat import FileStat
from runtime.node.store import Store
from tests.launcher import APP

MODEL: Final = "model"
_STORE: Final = "0" * 16
"""The store id under which the clones were created."""
_LINKS: Final = 50_000
"""Clones that share one set of files, by hard links. ext4 allows 65,000."""


def name_of_clone(number: int) -> str:
    return f"tenant-{number:06d}"


def clone(data: Path, count: int, copy_files: Callable[[ReplicaFiles, ReplicaFiles], None]) -> None:
    """Add ``count`` clones of :data:`MODEL`, which is the only database, numbered from 1.
    ``copy_files`` gets the places of the model and of a clone, and fills the latter."""
    directories = Directories(data)
    with Store(data) as store:
        rows = store.rows()
        record: Record = codec.decode_row(next(v for k, v in rows if k.startswith("record/")))
        incarnation, internal = record.incarnation, record.creation.internal
        own = [(k, cbor2.loads(v)) for k, v in rows if k.endswith((incarnation, internal))]
        model = directories.replica(internal, incarnation)
        marker, writes = model.marker.read_text(), list[Write]()
        for number in range(1, count + 1):
            name = name_of_clone(number)
            new = incarnation_id(Dot(_STORE, number), f"{number:08x}")
            renamed: dict[Any, Any] = {incarnation: new, internal: f"{APP}_{name}", MODEL: name}
            for key, row in own:
                kind, _, which = key.partition("/")
                writes.append(Write(f"{kind}/{renamed[which]}", cbor2.dumps(_with(row, renamed))))
            place = directories.replica(renamed[internal], new)
            place.rqlite.mkdir(parents=True)
            place.marker.write_text(marker.replace(incarnation, new))
            copy_files(model, place)
        store.write([*writes, Write(f"seen/{_STORE}", codec.encode(Seen(_STORE, count)))])


def _with(value: Any, renamed: Mapping[Any, Any]) -> Any:
    if isinstance(value, list):
        return [_with(item, renamed) for item in cast("list[Any]", value)]
    return renamed.get(value, value)


def copy_replica(model: ReplicaFiles, place: ReplicaFiles) -> None:
    """Give a clone files of its own, so that it can be read while it hibernates, and can wake."""
    shutil.copytree(
        model.rqlite,
        place.rqlite,
        ignore=shutil.ignore_patterns(model.wal.name, model.wal_index.name),
        copy_function=shutil.copyfile,
        dirs_exist_ok=True,
    )
    # Without this mark, the first wake would compare the snapshot with a replay of its history.
    shutil.copyfile(model.verified, place.verified)
    # Raft's snapshot has the ids of the members, and those contain the incarnation.
    for meta in place.rqlite.glob("*/*/meta.json"):
        meta.write_text(meta.read_text().replace(model.incarnation, place.incarnation))
    stamp = astuple(FileStat.of(str(place.database)))
    place.seal.write_text(json.dumps(json.loads(model.seal.read_text()) | {"stamp": stamp}))


def link_replica(model: ReplicaFiles, place: ReplicaFiles) -> None:
    """Give a clone hard links to the model's files, which take no space. It must never wake."""
    for source, target in (model.database, place.database), (model.raft_log, place.raft_log):
        if source.stat().st_nlink >= _LINKS:
            # The model continues with a copy, which has no links yet.
            Path(shutil.copy(source, target)).replace(source)
        os.link(source, target)
