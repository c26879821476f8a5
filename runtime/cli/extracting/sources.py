"""Finds the databases in a data directory, a replica's directory, an outer file or a bucket.

A source is only read. SQLite writes to a file with a write-ahead log even if it only opens it, so
it is always given a copy.
"""

from __future__ import annotations

import fcntl
import shutil
from collections.abc import Callable, Generator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import apsw
from attrs import Factory, evolve, frozen

from protocol.wire import codec
from protocol.wire.records import Origin, Position, Record, by_creation
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import newest_snapshot, snapshot_index
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node import store, version_file
from runtime.node.history.bucket import backup
from runtime.node.history.bucket.copying import Copier
from runtime.node.history.bucket.prefix import Prefix
from runtime.node.history.directory import History, last_entry, log_writes
from runtime.node.history.errors import Gap
from runtime.node.history.replay import replay
from runtime.node.rqlited.verification import may_be_torn

_ONE_REPLICA: Final = (
    "A replica may lack the last writes, a restore or a drop that the other replicas have. The end "
    "of its log may have writes that were never acknowledged."
)


class Failed(Exception):
    """A source or one of its databases cannot be extracted. The text is one line."""


@frozen
class Built:
    """Describes an outer file that was rebuilt. ``state`` says which state of its database the file
    has. ``loss`` says why it is known or likely to lack acknowledged writes, and is empty if there
    is no sign of that."""

    state: str
    loss: str = ""


@frozen
class Source:
    """What a source has.

    Attributes:
        databases: By name, a function that writes the outer file to a path in an empty directory.
            It returns None if the database did not exist at the requested time.
        caveat: What cannot be known from this source.
        losses: What else the source should have and lacks, one line each.
    """

    databases: dict[str, Callable[[Path], Built | None]]
    caveat: str
    losses: list[str] = Factory(list[str])


def local(path: Path, scratch: Path, locks: ExitStack) -> Source:
    """The source at this absolute path. No node starts on it until ``locks`` is closed."""
    if path.is_file():
        for replica in path.parents[1:3]:
            if ReplicaFiles("", "", replica).raft_log.exists():
                raise Failed(f"{path} may lack the writes in the Raft log; extract {replica}")
        caveat = "A file that was copied out of a replica lacks the writes in its Raft log."
        return Source({path.stem: partial(_of_file, path)}, caveat)
    if (path / store.FILE).exists():
        version_file.check(path)
        locks.enter_context(_stopped(path / store.LOCK, "a node"))
        return _data_directory(Directories(path), scratch)
    files = ReplicaFiles(path.parent.name, path.name, path)
    if not files.rqlite.is_dir():
        raise Failed(
            f"{path} is neither a node's data directory (with {store.FILE}) nor a replica's (with "
            "the folder rqlite); a bucket needs --secret-file"
        )
    directories = Directories(path.parent.parent)
    version_file.check(directories.data_dir)
    locks.enter_context(_stopped(directories.data_dir / store.LOCK, "a node"))
    generation = directories.generation(files)
    # A replica has no generation if its directory was copied to another name.
    name = files.name if generation else path.name
    return Source({name: partial(_of_replica, files, generation)}, _ONE_REPLICA)


@contextmanager
def _stopped(lock: Path, owner: str) -> Generator[None]:
    """Keep ``owner`` from starting during the block, or raise :class:`Failed` if it is running. A
    node and an rqlited each hold an exclusive lock on one file while they run."""
    if not lock.exists():
        yield
        return
    with lock.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failed(f"{owner} runs on {lock.parent}; stop it, or use torpor export") from None
        yield


def _data_directory(directories: Directories, scratch: Path) -> Source:
    """Return the databases in a node's data directory. The records in its store say which databases
    exist, and which generation of each is the current one."""
    try:
        _copy(directories.data_dir / store.FILE, scratch / store.FILE)
        with store.Store(scratch) as opened:
            rows = dict(opened.rows())
        records = [codec.decode_row(row) for key, row in rows.items() if key.startswith("record/")]
    except (store.StoreUnusable, codec.CodecError, apsw.Error):
        raise Failed(f"{store.FILE} is damaged; extract each replica's directory instead") from None
    # Of two databases with one name, the later one in this order has it (P15).
    named: dict[str, Record] = {
        record.creation.label: record
        for record in sorted(records, key=by_creation)
        if record.phase != "quarantined"
    }
    current = {record.incarnation for record in named.values()}
    losses = [
        f"{files.path} is left out, because its database was dropped, has lost its name, or is "
        "unknown to this node; to get its rows, extract that directory"
        for files in directories.replicas()
        if files.incarnation not in current
    ]
    databases = {
        name: partial(_of_record, directories, record, f"unstarted/{record.incarnation}" in rows)
        for name, record in named.items()
    }
    return Source({**databases}, _ONE_REPLICA, losses)


def _of_record(directories: Directories, record: Record, unstarted: bool, into: Path) -> Built:
    """Rebuild the outer file of a record's database at ``into``, from its replica or else from its
    history. ``unstarted`` means that this node is a member, but has never run the record's
    generation."""
    files = directories.replica(record.creation.internal, record.incarnation)
    history = History(directories.histories / record.incarnation)
    generation = record.generation
    if (number := directories.generation(files) or 0) >= generation.number:
        built = _of_replica(files, number, into)
    elif unstarted:
        try:
            history.materialize(history.first_contents(generation), into)
        except Gap as gap:
            if generation.evicted:
                raise Failed("only the bucket has it; extract it from there") from None
            raise Failed(f"this node has not received its contents: {gap}") from None
        built = Built(f"position {generation.start}, from history")
    elif (head := history.timeline().head()) is not None and head >= generation.start:
        history.materialize(Origin(history.id, head), into)
        built = Built(f"position {head}, from history", "this node has its history but no replica")
    else:
        hosts = ", ".join(member.host for member in record.members) or "no node yet"
        raise Failed(f"this node has no replica of it; its members are on {hosts}")
    if record.fenced:
        return evolve(built, loss="this node has missed the end of a restore or recovery")
    return built


def _of_replica(files: ReplicaFiles, generation: int | None, into: Path) -> Built:
    """Apply the log to the snapshot, as rqlited does at its start. ``db.sqlite`` is never synced,
    and lacks what this member has acknowledged but not applied."""
    with _stopped(files.raft_log, "an rqlited"):
        if not files.raft_log_bytes or (snapshot := newest_snapshot(files)) is None:
            raise Failed(f"{files.path} lacks its Raft log or its snapshot")
        start = snapshot_index(files)
        if may_be_torn(files):
            start = _from_history(files, generation or 0, into)
        else:
            _copy(snapshot[0], into, wal=snapshot[1])
        term, index = last_entry(files)
        replay(into, (write.command for write in log_writes(files, start, index)))
        with outer.opened(into) as file:
            # The log has no checksums, and no later batch shows that the last one has failed.
            short = file.state.batches < _applied_batches(files)
    end = f"position {generation}.{index}" if generation else f"index {index}"
    return Built(f"{end} in term {term}", "its Raft log has lost writes" if short else "")


def _from_history(files: ReplicaFiles, generation: int, into: Path) -> int:
    """Write the newest state in a replica's history to ``into``, and return its Raft index."""
    history = History(Directories(files.path.parent.parent).histories / files.incarnation)
    index = history.timeline().archived(generation)
    try:
        history.materialize(Origin(history.id, Position(generation, index)), into)
    except Gap as gap:
        raise Failed(f"its snapshot was not synced before a power cut, and {gap}") from None
    return index


def _applied_batches(files: ReplicaFiles) -> int:
    """How many batches rqlited had applied; 0 if its files do not tell."""
    paths = (files.database, files.wal, files.wal_index) if files.wal_bytes else (files.database,)
    with suppress(OSError, outer.Damaged, ViewLost, FilesReplaced), outer.opened(*paths) as db:
        return db.state.batches
    return 0


def _of_file(path: Path, into: Path) -> Built:
    _copy(path, into)
    return Built("as in the file")


def _copy(file: Path, into: Path, wal: Path | None = None) -> None:
    """Copy a SQLite file, with the committed pages of its write-ahead log."""
    shutil.copyfile(file, into)
    if (wal := wal or Path(f"{file}-wal")).exists():
        shutil.copyfile(wal, f"{into}-wal")
        db: Any = apsw.Connection(str(into))
        with closing(db):
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def bucket(prefix: Prefix, at: int | None, scratch: Path) -> Source:
    """Read a cluster's backup as ``torpor init --from`` does. ``at``: the time to extract, in Unix
    nanoseconds; None for the newest write."""
    survey = backup.survey(prefix, scratch / "journal", lambda _steps: None)
    copier = Copier(prefix, scratch / "journal", scratch / "histories", None, at)

    def build(record: Record, newest: Origin, gap: str, into: Path) -> Built | None:
        (copied,) = evolve(copier, histories=into.parent).copy([(record, newest)], lambda _: None)
        if copied.generation is None:
            if copied.losses:
                raise Failed("; ".join(copied.losses))
            return None
        origin = copied.generation.origin
        History(into.parent / record.incarnation).materialize(origin, into)
        return Built(f"position {origin.position}", "; ".join(copied.losses) or gap)

    databases: dict[str, Callable[[Path], Built | None]] = {}
    for database, newest in survey.databases:
        gap = survey.gaps.get(newest.history, "")
        databases[f"{database.app}/{database.name}"] = partial(build, database.latest, newest, gap)
    last = f" Its last write is of {backup.utc(survey.newest)}." if survey.newest else ""
    losses = [loss for loss in survey.losses if loss not in survey.gaps.values()]
    return Source(
        databases,
        f"The bucket lacks the writes that had not been uploaded yet.{last}",
        losses + copier.dropped_since(survey.dropped),
    )
