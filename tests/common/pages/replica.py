"""A replica without a cluster. A SQLite connection applies the batches, in rqlited's place."""

from __future__ import annotations

import json
import os
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Protocol

import apsw
import msgspec

from runtime.common.confinement.sql_limits import Limits
from runtime.common.pages import layout, outer
from runtime.common.sql import batch, lexer
from runtime.common.sql.messages import (
    Form,
    Reply,
    Request,
    SandboxJob,
    Statement,
    WriterState,
    encode,
)
from runtime.node.history import commands
from runtime.sandbox.files.export import export
from runtime.sandbox.migrations.connection import MigratingConnection
from runtime.sandbox.session.runner import Runner

LIMITS = Limits(
    rows=100_000,
    result_bytes=32 << 20,
    memory_bytes=1 << 30,
    database_bytes=0,
)


def request(*texts: str, fetch: int = 0) -> Request:
    statements = [Statement(sql, lexer.verb(sql), entry=0) for sql in texts]
    return Request(statements, Form(rows=True), fetch=fetch, seconds=60)


def statements_of(command: bytes) -> list[batch.Sql]:
    """Decode what :func:`batch.encoded` has returned."""
    decoded = map(commands.statement, commands.request(command).statements)
    return [[sql, *arguments] for sql, arguments in decoded]


def rows_of(reply: Reply) -> list[tuple[Any, ...]]:
    """The rows of the last statement of a reply's last request."""
    outcome = reply.outcomes[-1]
    assert outcome.error is None, outcome.error
    return [*map(tuple, json.loads(outcome.results[-1].json())["rows"])]


class Replica:
    """The outer file at ``path``, which is created if it does not exist."""

    def __init__(self, path: Path) -> None:
        if not path.exists():
            path.write_bytes(layout.empty_file())
        self.paths = [Path(f"{path}{ending}") for ending in ("", "-wal", "-shm")]
        self.db: Any = apsw.Connection(str(path))
        self.db.execute("PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0").fetchall()
        self.db.execute("PRAGMA synchronous = OFF; SELECT * FROM state").fetchall()

    def close(self) -> None:
        self.db.close()

    @property
    def writer_state(self) -> WriterState:
        return WriterState(*self.db.execute("SELECT epoch, batches FROM state").get)

    def apply(self, statements: Sequence[batch.Sql]) -> bool:
        """Run a batch, and return whether it has passed the fence."""
        results = []
        with self.db:
            for sql, *arguments in statements:
                self.db.execute(sql, arguments).fetchall()
                results.append({"rows_affected": self.db.changes()})
        return batch.is_accepted(results)

    def checkpoint(self, mode: str = "TRUNCATE") -> None:
        self.db.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()

    def export(self, into: Path) -> Path:
        into.unlink(missing_ok=True)
        with outer.opened(*self.paths) as file:
            export(file, into)
        return into


class Files(Protocol):
    """What a sandbox needs of a replica: its three files, and the writer's state."""

    @property
    def paths(self) -> Sequence[Path]: ...

    @property
    def writer_state(self) -> WriterState: ...


class Sandbox:
    """A session's connection to a replica."""

    def __init__(self, replica: Files, limits: Limits = LIMITS) -> None:
        self._replica = replica
        self.stages: list[bytes] = []
        """The encoded stages of the last reply."""
        self.cache_requests: list[int] = []
        """The sizes of page cache that it has requested, all of which were granted."""
        files = [os.open(path, os.O_RDONLY) for path in replica.paths]
        self.runner = Runner(
            MigratingConnection(files, limits),
            limits,
            lambda edits: self.stages.append(encode(edits)),
            self._grant_cache,
        )

    def _grant_cache(self, wanted: int) -> int:
        self.cache_requests.append(wanted)
        return wanted

    def close(self) -> None:
        self.runner.close()

    def run(self, run: SandboxJob, past: Sequence[int] = ()) -> Reply:
        self.stages = []
        reply = self.runner.run(msgspec.msgpack.decode(encode(run), type=SandboxJob), past)
        return msgspec.msgpack.decode(encode(reply), type=Reply)

    def read(self, *texts: str) -> Reply:
        return self.run(SandboxJob("", [request(*texts)]))

    def prepare(self, *requests: Request) -> Reply:
        """Run requests under the write lock. Nothing is replicated."""
        return self.run(SandboxJob("", [*requests], self._replica.writer_state))

    def batches(self, reply: Reply, after: WriterState) -> list[list[batch.Sql]]:
        """Return the batches that a writer at this position would send for the last reply."""
        at = [
            WriterState(after.fencing_token, after.batches + n) for n in range(len(self.stages) + 1)
        ]
        stages = [batch.stage(at[n], n, edits) for n, edits in enumerate(self.stages)]
        return [*stages, batch.Batch((), reply.changes).statements(at[-1])]

    def write(self, *requests: Request) -> Reply:
        """Run requests under the write lock, and replicate their changes."""
        assert isinstance(self._replica, Replica)
        reply = self.prepare(*requests)
        for statements in self.batches(reply, self._replica.writer_state):
            assert self._replica.apply(statements)
        return reply


@contextmanager
def replica_with_sandbox(path: Path, limits: Limits = LIMITS) -> Generator[tuple[Replica, Sandbox]]:
    with closing(Replica(path)) as replica, closing(Sandbox(replica, limits)) as sandbox:
        yield replica, sandbox


def stored(path: Path, *texts: str) -> Path:
    """Commit statements to the outer file at ``path``, and leave it as a stopped rqlited does."""
    with replica_with_sandbox(path) as (_, sandbox):
        (outcome,) = sandbox.write(request(*texts)).outcomes
    assert outcome.error is None, outcome.error
    return path
