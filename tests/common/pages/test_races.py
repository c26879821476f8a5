"""The readers of rqlited's files take no lock. Here each of their reads meets a fault in turn."""

from __future__ import annotations

import errno
import io
import os
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from runtime.common.pages import boltdb, outer, snapshot_files, wal_view
from runtime.common.pages.layout import STORED
from runtime.common.pages.log_check import (
    LogCheck,
    Unknown,
    row_of,
    snapshot_anchor,
    verify_snapshot,
)
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import raft_log
from runtime.node.rqlited.contents import digest, digest_of_file
from tests.common.pages.member import Member, member
from tests.common.pages.replica import replica_with_sandbox, request, stored

__all__ = ["member"]


@contextmanager
def before_read(number: int, *changes: Callable[[], object]) -> Generator[list[int]]:
    """Call the first of ``changes`` before the read with this number, counting from 0, and each
    further one a read later. The list that this yields stays empty if there were fewer reads."""
    due = dict(enumerate(changes, number))
    numbers = count()
    reached: list[int] = []

    def counted(read: Callable[..., bytes]) -> Callable[..., bytes]:
        def counted_read(*arguments: Any) -> bytes:
            if change := due.get(next(numbers)):
                reached.append(number)
                change()
            return read(*arguments)

        return counted_read

    class CountedFile(io.FileIO):
        read = counted(io.FileIO.read)

    def open_counted(path: Path, mode: str = "r", *arguments: Any, **options: Any) -> Any:
        return CountedFile(path) if mode == "rb" else real_open(path, mode, *arguments, **options)

    real_open = Path.open
    with patch("os.pread", counted(os.pread)), patch.object(Path, "open", open_counted):
        yield reached


def contents(*paths: Path) -> list[object]:
    """Read an outer file in each way that a sandbox has."""
    with outer.opened(*paths) as file:
        pages = [file.padded(number)[:STORED] for number in range(1, file.page_count + 1)]
        return [file.state.head, pages, file.query("SELECT head FROM trail")]


@pytest.mark.slow
@pytest.mark.parametrize("in_wal", [False, True])
@pytest.mark.parametrize(
    "events", ["write PASSIVE", "write TRUNCATE", "write PASSIVE write", "TRUNCATE write"]
)
def test_reader_returns_one_committed_state_or_loses_its_view(
    tmp_path: Path, in_wal: bool, events: str
) -> None:
    """Each version of a page has a valid checksum, so only the check after each read keeps two
    states apart. A race must not count as damage either, or an intact replica would be rebuilt."""
    update = request("UPDATE t SET n = n + 1")
    rows = ", ".join(3 * ["(0, zeroblob(3000))"])
    path = stored(tmp_path / "db", "CREATE TABLE t (n, filler)", f"INSERT INTO t VALUES {rows}")
    # A short read-ahead makes this small file take several reads.
    with replica_with_sandbox(path) as (replica, writer), patch.object(wal_view, "_READ_AHEAD", 2):
        states: list[object] = []

        def change() -> None:
            for event in events.split():
                if event == "write":
                    writer.write(update)
                    states.append(contents(*replica.paths))
                else:
                    replica.checkpoint(event)

        for number in count():
            replica.checkpoint()
            if in_wal:
                writer.write(update)
            states[:] = [contents(*replica.paths)]
            with before_read(number, change) as reached, suppress(ViewLost):
                assert contents(*replica.paths) in states, number
            if not reached:
                break
    assert number > 5


@pytest.mark.parametrize("offset", [16, 64], ids=["first copy", "second copy"])
def test_half_written_header_of_the_wal_index_is_not_used(member: Member, offset: int) -> None:
    """SQLite writes the header twice, without a lock that this reader takes. A count of frames
    that is not the committed one could show a part of a transaction."""
    member.insert(1)
    with outer.opened(*member.file.paths) as file, member.files.wal_index.open("r+b", 0) as index:
        assert file.is_newest()
        os.pwrite(index.fileno(), bytes(4), offset)
        assert not file.is_newest()
        with pytest.raises(ViewLost):
            outer.state_of(*member.file.paths)


@pytest.mark.parametrize("deleted", [0, 2], ids=["database", "WAL index"])
def test_reader_of_deleted_files_does_not_refresh(member: Member, deleted: int) -> None:
    """rqlited makes new files when it installs a snapshot. The old ones stay readable, but they
    never get another write."""
    with outer.opened(*member.file.paths) as file:
        member.file.paths[deleted].unlink()
        with pytest.raises(FilesReplaced):
            file.refresh()


def test_reader_that_has_found_a_missed_write_does_not_go_on_with_its_old_state(
    member: Member,
) -> None:
    """A second refresh finds no new commit, and the old pages still have valid checksums."""
    with outer.opened(*member.file.paths) as file:
        file.padded(2)
        member.miss(1)
        member.insert(2)
        for _ in range(2):
            with pytest.raises(outer.Damaged):
                file.refresh()
        with pytest.raises(ViewLost):
            file.padded(2)


READERS: dict[str, Callable[[Member], object]] = {
    "pages": lambda member: contents(*member.file.paths),
    "digest": lambda member: digest(member.files),
    "digest of a snapshot": lambda member: digest_of_file(member.snapshot),
    "comparison": lambda member: LogCheck(member.files).compare(),
    "verification": lambda member: verify_snapshot(member.files),
    "metadata": lambda member: snapshot_files.repair(member.files),
    "blank log": lambda member: raft_log.is_blank(member.files),
}


@pytest.mark.parametrize("reader", READERS)
def test_failed_read_is_neither_ignored_nor_taken_for_damage(member: Member, reader: str) -> None:
    """The first would skip a check. The second would give up a replica that may be intact."""

    def fail() -> None:
        raise OSError(errno.EIO, "Input/output error")

    check = LogCheck(member.files)
    check.compare()
    check.store()
    member.insert(1)
    member.take_snapshot()
    member.insert(2)
    for number in count():
        with before_read(number, fail) as reached, suppress(OSError, Unknown):
            READERS[reader](member)
            assert not reached, number
            break
        assert reached
    assert number > 0


@pytest.mark.parametrize(
    "reused", [{2: b"two", 3: b"other"}, {2: b"two"}], ids=["other bytes", "fewer entries"]
)
def test_raft_entries_are_intact_although_one_read_meets_a_reused_page(
    tmp_path: Path, reused: dict[int, bytes]
) -> None:
    """The pages of the log have no checksums, and history would archive a wrong entry for good."""
    commands = {2: b"two", 3: b"three"}
    path = tmp_path / "raft.db"

    def write_log(contents: dict[int, bytes]) -> None:
        entries = {
            index: msgspec.msgpack.encode({"Term": 1, "Index": index, "Type": 0, "Data": command})
            for index, command in contents.items()
        }
        path.write_bytes(boltdb.file_with(entries))

    for number in count():
        write_log(commands)
        with before_read(number, lambda: write_log(reused), lambda: write_log(commands)) as reached:
            read = {entry.index: entry.command() for entry in boltdb.between(path, 2, 3)}
        assert read == commands, number
        if not reached:
            break
    assert number > 5


@pytest.mark.slow
@pytest.mark.parametrize("takes_snapshot", [False, True])
def test_intact_file_never_differs_from_its_log_while_both_grow(
    member: Member, takes_snapshot: bool
) -> None:
    """The node kills the rqlited of a file that differs."""

    def change() -> None:
        member.insert(1)
        if takes_snapshot:
            member.take_snapshot()

    for number in count():
        member.insert(1)
        member.take_snapshot()
        applied = member.applied
        with before_read(number, change) as reached, suppress(Unknown):
            assert not LogCheck(member.files).compare().differs(applied), number
        if not reached:
            break
        member.log = {member.applied: member.log[member.applied]}
    assert number > 5


def test_snapshot_that_changes_while_it_is_read_gives_no_anchor(member: Member) -> None:
    """rqlited renames the previous snapshot's file and changes it in place. The new row with the
    old index would make an intact replica look damaged."""
    member.insert(1)
    previous = member.snapshot

    def change() -> None:
        member.file.checkpoint()
        previous.write_bytes(member.files.database.read_bytes())
        member.take_snapshot()

    with before_read(0, change), pytest.raises(ViewLost):
        snapshot_anchor(member.files)
    assert snapshot_anchor(member.files) == (member.applied, 1, row_of(*member.file.paths))
