"""Migrates an SQLite file without a cluster, as a writer does: a session runs the migrations on the
file as it is, and its change set is then stored as rqlited would. As a program: FOLDER FILE."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import msgspec

from runtime.gateway.session.connection import Connection
from runtime.gateway.session.rehearsal import Rehearsal
from runtime.gateway.session.runner import Runner
from runtime.gateway.sql import batch
from runtime.gateway.sql.messages import (
    Limits,
    Outcome,
    Position,
    Request,
    Run,
    Statement,
    encode,
)
from runtime.gateway.sql.plans import Finding, Plan, Task
from runtime.migrations import changes, folders
from torpor.managed import migration_files

FOLDERS = Path(__file__).with_name("folders")
DATABASE = "shop/t-1"
TOOLS = sorted(path.name for path in FOLDERS.iterdir() if path.is_dir())
LIMITS = Limits(1000, 1 << 20, 64 << 20, 1 << 30, 0, 1000, 32766)


def run(file: Path, statements: Sequence[Statement]) -> Outcome:
    """One request under the write lock."""
    with closing(apsw.Connection(str(file))) as replica:
        replica.execute("VACUUM")  # a file without pages is no database
        request = Run("", [Request([*statements], seconds=60)], Position())
        with closing(Runner(Connection([os.open(file, os.O_RDONLY)], LIMITS), LIMITS)) as runner:
            reply = runner.run(msgspec.msgpack.decode(encode(request), type=Run))
        with replica:
            for sql, *args in batch.statements(reply.changes)[0]:
                replica.execute(sql, args).fetchall()
    return reply.outcomes[0]


def script(file: Path, *texts: str) -> None:
    with closing(sqlite3.connect(file)) as db:
        for text in texts:
            db.executescript(text)


def rows(file: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(file)) as db:
        return db.execute(sql).fetchall()


def dump(file: Path) -> list[str]:
    with closing(sqlite3.connect(file)) as db:
        return [*db.iterdump()]


def plan_of(files: dict[str, str], baseline: str = "") -> Plan:
    """The plan after a first push of these files."""
    return changes.pushed((), "t-*", folders.parse(files), baseline=baseline).plan


def of(tool: str, baseline: str = "") -> Plan:
    return plan_of(migration_files(FOLDERS / tool), baseline)


def numbered(*texts: str, baseline: str = "") -> Plan:
    return plan_of({f"{n}.sql": text for n, text in enumerate(texts, 1)}, baseline)


def migrate(file: Path, plan: Plan, number: int = 0) -> Outcome:
    """To the schema with this number, or to the newest."""
    return run(file, [plan.statement(number or plan.last, DATABASE)])


def ran(file: Path, plan: Plan, number: int = 0) -> int:
    """:func:`migrate`, which has to succeed. Returns how many migrations have run."""
    outcome = migrate(file, plan, number)
    assert outcome.error is None
    return msgspec.json.decode(outcome.results[0].json())["rows_affected"]


def rejected(file: Path, plan: Plan) -> str:
    """The error of :func:`migrate`, which has to change nothing, and which a rehearsal predicts."""
    before, predicted = dump(file), rehearsed(file, plan).error
    error = migrate(file, plan).error
    assert error is not None
    assert (dump(file), error.detail) == (before, predicted)
    return error.detail


def rehearsed(file: Path, plan: Plan, *, runs: bool = True, seconds: float = 60) -> Finding:
    """Without ``runs``, this is what a status reads."""
    before = file.read_bytes()
    finding = Rehearsal(Task(plan, runs, seconds), LIMITS).run(DATABASE, [os.open(file, os.O_RDWR)])
    assert file.read_bytes() == before
    return finding


if __name__ == "__main__":
    error = migrate(Path(sys.argv[2]), plan_of(migration_files(sys.argv[1]))).error
    sys.exit(error and error.detail)
