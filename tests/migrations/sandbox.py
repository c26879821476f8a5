"""Migrates an SQLite file without a cluster, as a writer does: a session runs the migrations on the
file as it is, and its change set is then stored as rqlited would. As a program: FOLDER FILE."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import apsw
import msgspec

from runtime.gateway.session.connection import Connection
from runtime.gateway.session.runner import Runner
from runtime.gateway.sql import batch
from runtime.gateway.sql.messages import (
    Limits,
    Migration,
    Outcome,
    Position,
    Request,
    Run,
    Statement,
    encode,
)
from runtime.migrations import folders

FOLDERS = Path(__file__).with_name("folders")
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


def files_of(folder: Path) -> dict[str, str]:
    found = (one for one in folder.rglob("*") if one.is_file())
    return {one.relative_to(folder).as_posix(): one.read_bytes().decode() for one in found}


def script(file: Path, *texts: str) -> None:
    with closing(sqlite3.connect(file)) as db:
        for text in texts:
            db.executescript(text)


def of(tool: str, baseline: str = "") -> list[Migration]:
    return folders.parse(files_of(FOLDERS / tool), baseline)


def numbered(*texts: str, baseline: str = "") -> list[Migration]:
    return folders.parse({f"{n}.sql": text for n, text in enumerate(texts, 1)}, baseline)


def migrate(file: Path, migrations: Sequence[Migration]) -> Outcome:
    return run(file, [one.statement(n) for n, one in enumerate(migrations, 1)])


if __name__ == "__main__":
    error = migrate(Path(sys.argv[2]), folders.parse(files_of(Path(sys.argv[1])))).error
    sys.exit(error and error.detail)
