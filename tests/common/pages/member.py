"""The files of a Raft member, without rqlited. A test decides which entries the file gets."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from runtime.common.machine.directories import Directories
from runtime.common.pages import boltdb
from runtime.common.pages.snapshot_files import META, SNAPSHOTS, delete_all_except
from runtime.common.sql import batch
from tests.common.pages.replica import Replica, Sandbox, replica_with_sandbox, request

STRONG_READ = b"\x08\x01"


class Member:
    """It starts from a snapshot with the empty table ``t``. The batches come from ``leader``,
    whose file misses none."""

    def __init__(self, data_dir: Path, leader: Replica, sandbox: Sandbox) -> None:
        self.leader = leader
        self._sandbox = sandbox
        sandbox.write(request("CREATE TABLE t (n)"))
        leader.checkpoint()
        self.files = Directories(data_dir).create("shop_users", "s1-1-aa", "node")
        self.files.temporary.mkdir()
        shutil.copyfile(leader.paths[0], self.files.database)
        self.file = Replica(self.files.database)
        self.term = 1
        self.log: dict[int, bytes] = {}
        self.pending: list[list[batch.Sql]] = []
        """The batches that are in the log, and have not been applied yet."""
        self.applied = self.append(STRONG_READ)
        self.take_snapshot()

    def append(self, command: bytes) -> int:
        """Add an entry to the Raft log, and return its index."""
        index = max(self.log, default=1) + 1
        entry = {"Term": self.term, "Index": index, "Type": 0, "Data": command}
        self.log[index] = msgspec.msgpack.encode(entry)
        self.files.raft_log.write_bytes(boltdb.file_with(self.log))
        return index

    def receive(self, number: int) -> None:
        """Append the batch that inserts this number, without applying it."""
        before = self.leader.writer_state
        reply = self._sandbox.write(request(f"INSERT INTO t VALUES ({number})"))
        (statements,) = self._sandbox.batches(reply, before)
        self.append(batch.encoded(statements))
        self.pending.append(statements)

    def apply(self) -> None:
        while self.pending:
            self.file.apply(self.pending.pop(0))
        self.applied = max(self.log)

    def insert(self, number: int) -> None:
        self.receive(number)
        self.apply()

    def miss(self, number: int) -> None:
        """Count an insert as applied without applying it, as rqlited does after an I/O error."""
        self.receive(number)
        self.pending.pop()
        self.apply()

    def take_snapshot(self) -> None:
        """Publish a snapshot and delete the previous one. Like rqlited, this syncs no page."""
        self.file.checkpoint()
        directory = self.files.rqlite / SNAPSHOTS / f"{self.term}-{self.applied}-0"
        directory.mkdir(parents=True)
        self.snapshot = Path(f"{directory}.db")
        shutil.copyfile(self.files.database, self.snapshot)
        (directory / META).write_text(json.dumps({"Term": self.term, "Index": self.applied}))
        delete_all_except(directory, self.snapshot)


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    with replica_with_sandbox(tmp_path / "leader.sqlite") as (leader, sandbox):
        made = Member(tmp_path / "data", leader, sandbox)
        with closing(made.file):
            yield made
