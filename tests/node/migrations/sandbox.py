"""Migrates a database without a cluster, as a writer does. ``file`` is a replica's outer file, which
is created if it does not exist.

As a program, this migrates a plain SQLite file: FOLDER FILE."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import apsw
import msgspec

from runtime.common.pages import convert, outer
from runtime.common.pages.layout import AppliedMigration
from runtime.common.sql.messages import Outcome, Request, Statement
from runtime.common.sql.plans import Plan
from runtime.common.sql.sets import MigrationSet
from runtime.common.tasks.migrations import Finding, Task
from runtime.node.migrations import changes
from runtime.sandbox.files import import_build
from runtime.sandbox.migrations import folders
from runtime.sandbox.migrations.rehearsal import Rehearsal
from tests.common.pages.replica import LIMITS, Replica, replica_with_sandbox
from torpor.migration_folders import migration_files

FOLDERS = Path(__file__).with_name("folders")
DATABASE = "shop/t-1"
TOOLS = sorted(path.name for path in FOLDERS.iterdir() if path.is_dir())


def run(file: Path, statements: Sequence[Statement]) -> Outcome:
    """Run the statements as one request under the write lock."""
    with replica_with_sandbox(file) as (_, sandbox):
        return sandbox.write(Request([*statements], seconds=60)).outcomes[0]


@contextmanager
def in_plain_sqlite(file: Path, *, writes: bool = False) -> Generator[Any]:
    """A connection to a copy of the inner file. Its foreign keys are off, as in most tools."""
    Replica(file).close()
    inner = file.with_name(f"{file.name}.inner")
    with outer.opened(file) as replica:
        metadata = convert.unwrap(replica, inner)
    with closing(apsw.Connection(str(inner))) as db:
        convert.reserve_bytes(db)
        db.execute("PRAGMA synchronous = OFF")
        yield db
    if writes:
        convert.wrap(inner, file, metadata)


def script(file: Path, *texts: str) -> None:
    """Change the database as another program would. The record of migrations stays as it is."""
    with in_plain_sqlite(file, writes=True) as db:
        for text in texts:
            db.execute(text).fetchall()


def rows(file: Path, sql: str) -> list[Any]:
    with in_plain_sqlite(file) as db:
        return db.execute(sql).fetchall()


def record(file: Path) -> list[AppliedMigration]:
    with outer.opened(file) as replica:
        return replica.migrations()


def delete_record(file: Path) -> None:
    """Make it look as if only the folder's own tool had migrated the database."""
    with closing(Replica(file)) as replica:
        replica.db.execute("DELETE FROM migrations")


def _stored(file: Path) -> tuple[list[bytes], list[AppliedMigration]]:
    with outer.opened(file) as replica:
        return [*replica.pages()], replica.migrations()


def plan_of(files: dict[str, str], baseline: str = "") -> Plan:
    """The plan after a first push of these files."""
    return changes.pushed((), "t-*", folders.parse(files), baseline=baseline).plan


def released(files: dict[str, str], *before: MigrationSet, baseline: str = "") -> MigrationSet:
    """The set after a push and its rollout."""
    pushed = changes.pushed(before, "t-*", folders.parse(files), baseline=baseline)
    while pushed.state == "rolling":
        pushed = changes.advanced(pushed)
    return pushed


def of(tool: str, baseline: str = "") -> Plan:
    return plan_of(migration_files(FOLDERS / tool), baseline)


def numbered(*texts: str, baseline: str = "") -> Plan:
    return plan_of({f"{n}.sql": text for n, text in enumerate(texts, 1)}, baseline)


def migrate(file: Path, plan: Plan, number: int = 0) -> Outcome:
    """Migrate the file to the schema with this number, or to the newest schema."""
    return run(file, [plan.statement(number or plan.last, DATABASE)])


def ran(file: Path, plan: Plan, number: int = 0) -> int:
    """:func:`migrate`, which has to succeed. Returns how many migrations have run."""
    outcome = migrate(file, plan, number)
    assert outcome.error is None
    return msgspec.json.decode(outcome.results[0].json())["rows_affected"]


def rejected(file: Path, plan: Plan) -> str:
    """The error of :func:`migrate`, which has to change nothing, and which a rehearsal predicts."""
    before, predicted = _stored(file), rehearsed(file, plan).error
    error = migrate(file, plan).error
    assert error is not None
    assert (_stored(file), error.detail) == (before, predicted)
    return error.detail


def rehearsed(file: Path, plan: Plan, *, runs: bool = True, seconds: float = 60) -> Finding:
    """Rehearse the plan, and check that the file is unchanged. Without ``runs``, the finding is the
    one that a status reads."""
    before = file.read_bytes()
    finding = Rehearsal(Task(plan, runs, seconds), LIMITS).run(DATABASE, [os.open(file, os.O_RDWR)])
    assert file.read_bytes() == before
    return finding


def main(folder: str, plain: Path) -> str | None:
    """Import the file, migrate it, and replace it with its export. Returns the error."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "db.sqlite")
        if plain.exists():
            import_build.build(plain, file)
        error = migrate(file, plan_of(migration_files(folder))).error
        with closing(Replica(file)) as replica:
            replica.export(plain)
    return error and error.detail


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], Path(sys.argv[2])))
