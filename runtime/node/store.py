"""The file in which a node keeps what must survive a restart.

The state on which a message relies must be durable before the message is sent (P1, P3). So when
:meth:`Store.commit` returns, the whole batch of writes is on the disk; if it fails, none of it is.
A store that cannot guarantee this is never opened.

It is one SQLite file, ``<data_dir>/torpor.db``: WAL with ``synchronous=FULL`` (one fsync for each
commit, measured 0.45 ms), opened exclusively. Table ``rows`` belongs to the engine (key to blob,
:mod:`protocol.wire.rows`). Table ``facts`` was written once, at founding: the cluster's id and the
peer id that the store belongs to. One process owns a data directory. It holds an ``flock`` on
``node.lock``, which the kernel releases if the process is killed."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
import sqlite3
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Final

from protocol.cluster import upgrade
from protocol.effects import Write
from protocol.wire import codec
from runtime.common.machine import lookup, threads
from runtime.common.machine.directories import make_directory, sync_file_system
from runtime.node import version_file

FILE: Final = "torpor.db"
LOCK: Final = "node.lock"
FORMAT: Final = 1
APPLICATION: Final = 0x544F5250
"""SQLite's ``application_id`` for a store ("TORP"). A database with another id belongs to another
program, and is rejected before anything in it is changed."""

_SCHEMA: Final = (
    "CREATE TABLE rows (key TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID",
    "CREATE TABLE facts (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID",
    f"PRAGMA application_id = {APPLICATION}",
    f"PRAGMA user_version = {FORMAT}",
)


class StoreUnusable(Exception):
    """The data directory cannot be used. The text is one line: the cause and what to do."""


class InUse(StoreUnusable):
    """Another process holds the lock of the data directory."""


def check_owner(directory: Path) -> None:
    """Raise :class:`StoreUnusable` if the data directory belongs to another user. A node that runs
    as that user could not use the files that this process would create there and in the bucket."""
    directory = directory.absolute()
    for path in (directory, directory / FILE):
        try:
            owner = path.stat().st_uid
        except OSError:
            return  # The path is new, or its first use reports the error.
        # A container's volume often belongs to root, and is writable for the container's user.
        # Then only the store shows whose node it is.
        is_volume = path == directory and owner == 0 and os.access(path, os.W_OK)
        if owner != os.geteuid() and not is_volume:
            theirs = user_name(owner)
            ours = user_name(os.geteuid())
            raise StoreUnusable(
                f"{path} belongs to the user {theirs}; run this command as that user, or start the "
                f"node's service. If the node is meant to run as {ours}, run `chown -R {ours}` on "
                f"{directory}, and on its bucket if that is a directory"
            )


def user_name(uid: int) -> str:
    """Return a user's name, or the number if it has none, as is common in a container."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


class DirectoryLock:
    """The exclusive claim of one process on a data directory. Raises :class:`StoreUnusable`
    if the directory cannot be made or written, or if another living process has it; the text names
    its pid."""

    def __init__(self, directory: Path) -> None:
        path = directory / LOCK
        try:
            make_directory(directory)
            self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise StoreUnusable(
                f"data directory {directory} is not accessible: {error.strerror or error}; "
                "make it writable for this user or set node.data_dir to another place"
            ) from None
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            owner = os.pread(self._fd, 32, 0).decode(errors="replace").strip() or "unknown"
            os.close(self._fd)
            raise InUse(
                f"data directory {directory} is in use by another node (pid {owner}); "
                "stop that node first, or give this node its own node.data_dir"
            ) from None
        os.ftruncate(self._fd, 0)
        os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        """Release the lock. The lock file stays: if it were removed, two processes could lock two
        different inodes."""
        os.close(self._fd)


def _sync_after_crash(directory: Path) -> None:
    """Sync the data directory if its last process did not close the store, which deletes the WAL.

    That process may have been killed between a rename and its sync. This one would find the new
    file and rely on it, until a power cut brings the old one back. PostgreSQL syncs its data
    directory after a crash for the same reason."""
    try:
        if lookup.exists(directory.joinpath(f"{FILE}-wal")):
            sync_file_system(directory)
    except OSError as error:
        raise StoreUnusable(f"cannot sync {directory}: {error.strerror}; check its disk") from None


class Store:
    """An open store. ``directory`` must be locked by the caller (:class:`DirectoryLock`).

    Raises :class:`StoreUnusable` when the file is missing (unless ``create``), damaged, not ours or
    of a newer format, and :class:`runtime.node.version_file.WrongRelease`."""

    def __init__(self, directory: Path, *, create: bool = False) -> None:
        self.path = directory / FILE
        if not create and not lookup.exists(self.path):
            raise StoreUnusable(f"{self.path} does not exist")
        _sync_after_crash(directory)
        try:
            # Commits run in a worker thread, never two at once. The thread check of sqlite3 would
            # refuse the second thread.
            self._db = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
        except sqlite3.Error as error:
            raise StoreUnusable(
                f"cannot open {self.path}: {error}; check that this user may read and write it"
            ) from None
        try:
            self._prepare()
        except sqlite3.Error as error:
            self._db.close()
            raise StoreUnusable(
                f"{self.path} is damaged or not a Torpor store ({error}); {_REMEDY}"
            ) from None
        except StoreUnusable, version_file.WrongRelease:
            self._db.close()
            raise

    def _prepare(self) -> None:
        db = self._db
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        (application,) = db.execute("PRAGMA application_id").fetchone()
        (version,) = db.execute("PRAGMA user_version").fetchone()
        (tables,) = db.execute("SELECT count(*) FROM sqlite_master").fetchone()
        if tables and application != APPLICATION:
            raise StoreUnusable(f"{self.path} is a database of another program; {_REMEDY}")
        if version > FORMAT:
            raise StoreUnusable(
                f"{self.path} has format {version}, this version of Torpor knows up to "
                f"{FORMAT}; install a newer one"
            )
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        if not tables:
            db.execute("BEGIN IMMEDIATE")
            for statement in _SCHEMA:
                db.execute(statement)
            db.execute("COMMIT")
        (verdict,) = db.execute("PRAGMA quick_check(1)").fetchone()
        if verdict != "ok":
            raise StoreUnusable(
                f"{self.path} is damaged ({' '.join(str(verdict).split())}); {_REMEDY}"
            )
        for (row,) in db.execute("SELECT value FROM rows WHERE key = ?", (upgrade.KEY,)).fetchall():
            # If the row cannot be decoded, the engine reports that when it boots.
            with contextlib.suppress(codec.CodecError):
                version_file.check_row(codec.decode_row(row))
                self._copy_version(row)

    def _copy_version(self, row: bytes) -> None:
        try:
            version_file.write(self.path.parent, codec.decode_row(row))
        except OSError as error:
            raise sqlite3.OperationalError(f"{version_file.FILE}: {error}") from error

    def rows(self) -> tuple[tuple[str, bytes], ...]:
        """Return all rows as pairs of key and value, sorted by key, for
        :class:`protocol.inputs.Boot`."""
        return tuple(
            (str(key), bytes(value))
            for key, value in self._db.execute("SELECT key, value FROM rows ORDER BY key")
        )

    def facts(self) -> dict[str, str]:
        """Return the table ``facts``, which has the cluster's id and this node's peer id. It is
        empty if the store was created, but :meth:`found` has not committed."""
        return {
            str(name): str(value)
            for name, value in self._db.execute("SELECT name, value FROM facts")
        }

    def found(self, facts: Mapping[str, str], rows: Iterable[Write] = ()) -> None:
        """Write the store's ``facts`` and its first rows in one durable transaction, which makes it
        the store of a cluster (P60). After a crash before the commit, the setup can be repeated.
        After the commit it cannot. Raises :class:`sqlite3.Error`."""
        with self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.executemany("INSERT INTO facts VALUES (?, ?)", list(facts.items()))
            pairs = [(row.key, row.value) for row in rows]
            self._db.executemany("INSERT INTO rows VALUES (?, ?)", pairs)

    def write(self, writes: Iterable[Write]) -> None:
        """Apply the writes in order, in one transaction, which is on the disk when this returns.
        Raises :class:`sqlite3.Error`: then nothing is written, and the caller must not act on these
        writes."""
        with self._db:
            self._db.execute("BEGIN IMMEDIATE")
            for write in writes:
                if write.value is None:
                    self._db.execute("DELETE FROM rows WHERE key = ?", (write.key,))
                else:
                    if write.key == upgrade.KEY:
                        self._copy_version(write.value)
                    self._db.execute(
                        "INSERT OR REPLACE INTO rows VALUES (?, ?)", (write.key, write.value)
                    )

    async def commit(self, writes: Iterable[Write]) -> None:
        """Run :meth:`write` in a thread. The thread costs 0.1 ms, next to an fsync of 0.45 ms.
        Without it a disk that stalls for a second would stop heartbeats and worker leases for that
        second, and a slow disk would look like a dead node. A cancelled caller still waits
        for the whole transaction."""
        await threads.run(self.write, tuple(writes))

    def close(self) -> None:
        """Close the store. SQLite then checkpoints the WAL into the database file, and deletes
        it."""
        self._db.close()

    def __enter__(self) -> Store:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


_REMEDY: Final = (
    "move it away, and start the node with discovery.bootstrap_peers, so that it gets its metadata "
    "from the other nodes. If there are none, import its databases into a new cluster"
)
