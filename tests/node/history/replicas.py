"""The files of a replica and of its history, for a database whose write with the index ``n``
inserts the row ``n``. The writes are real batches, and SQLite has applied them."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest

from protocol.wire.records import Generation, Origin, Position
from runtime.common.machine import threads
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import boltdb, layout
from runtime.common.sql import batch
from runtime.node.history import replay
from runtime.node.history.directory import History
from runtime.node.history.segment import Segment, Write, write_entries
from tests.common.pages.replica import replica_with_sandbox, request, rows_of
from tests.node.history.places import HOUR, ID, START, any_room

LAST = 9
RECENT = START + 90 * HOUR


@pytest.fixture(autouse=True)
def in_this_thread() -> Iterator[None]:
    """Replay without a subprocess, and run blocking work at once, since both are much quicker."""

    async def run(work, *arguments, **_options):
        return work(*arguments)

    sandbox = replay.SANDBOX.set(replay.apply)
    current = threads.CURRENT.set(threads.Threads(run, lambda: None))
    yield
    threads.CURRENT.reset(current)
    replay.SANDBOX.reset(sandbox)


class State(NamedTuple):
    command: bytes
    file: bytes
    """The database after ``command``."""


def next_state(file: bytes, row: int) -> State:
    """Return the write that inserts ``row`` into the database ``file``, and its result."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "db")
        path.write_bytes(file)
        with replica_with_sandbox(path) as (replica, sandbox):
            insert = request("CREATE TABLE IF NOT EXISTS t (n)", f"INSERT INTO t VALUES ({row})")
            changes = sandbox.prepare(insert).changes
            statements = batch.Batch([{"request": "r"}], changes).statements(replica.writer_state)
            assert replica.apply(statements)
        return State(batch.encoded(batch.dated(statements, RECENT + row)), path.read_bytes())


@cache
def state(index: int) -> State:
    return (
        next_state(state(index - 1).file, index) if index > 1 else State(b"", layout.empty_file())
    )


def rows_in(file: Path) -> list[int]:
    with replica_with_sandbox(file) as (_, sandbox):
        return [n for (n,) in rows_of(sandbox.read("SELECT n FROM t"))]


def rows_at(history: History, index: int, term: int = 0) -> list[int]:
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "db")
        history.materialize(Origin(ID, Position(1, index), term), file, any_room(file.parent))
        return rows_in(file)


def writes(after: int, through: int, time: int = RECENT) -> list[Write]:
    return [Write(n, time + n, state(n).command) for n in range(after + 1, through + 1)]


def archive(history: History, *cuts: int, time: int = RECENT) -> list[Segment]:
    """Begin the first generation, and store a segment between each two of these indexes."""
    history.begin(Generation())
    return [
        write_entries(history.path, ID, 1, after, through, writes(after, through, time))
        for after, through in pairwise(cuts)
    ]


def checkpoint(history: History, index: int, time: int = RECENT) -> Segment:
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_bytes(state(index).file)
        return history.store(Path(file.name), Position(1, index), time + index)


def entry(index: int, term: int = 1, command: bytes | None = None) -> boltdb.Entry:
    data = msgspec.msgpack.encode(command or state(index).command)
    return boltdb.Entry(term, index, 0, msgspec.Raw(data))


def store_log(files: ReplicaFiles, entries: Iterable[boltdb.Entry]) -> None:
    encoded = {entry.index: msgspec.msgpack.encode(entry) for entry in entries}
    files.raft_log.write_bytes(boltdb.file_with(encoded))


def store_snapshot(files: ReplicaFiles, index: int, file: bytes = b"", term: int = 1) -> Path:
    """Publish a snapshot. Like rqlited, this renames the previous file and changes it in place."""
    folder = files.rqlite / "rsnapshots" / f"{term}-{index}-0"
    folder.mkdir(parents=True)
    (folder / "meta.json").touch()
    path = folder.with_suffix(".db")
    for previous in [*folder.parent.glob("*.db")]:
        previous.rename(path)
        shutil.rmtree(previous.with_suffix(""))
    path.write_bytes(file or state(index).file)
    os.utime(path, (index, index))  # A later change must not fall into the same tick of the clock.
    return path


def stopped_replica(data_dir: Path, snapshot: int, log: Iterable[int]) -> ReplicaFiles:
    """Create a replica with a snapshot at this index, whose log has the writes ``log``."""
    files = Directories(data_dir).create("shop_users", ID, "node")
    store_snapshot(files, snapshot)
    store_log(files, map(entry, log))
    return files
