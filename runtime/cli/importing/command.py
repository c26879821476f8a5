"""The command ``torpor import``, and its output."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final, get_args

import click

from runtime.cli.admin import Admin, pass_admin
from runtime.cli.importing.sources import Source, Trust, count, opened
from runtime.cli.progress import progress
from runtime.cli.target import Failed, Target, failed, options, target
from runtime.cli.transfers import LONGEST_S
from runtime.sql.sandbox.import_build import build
from runtime.sql.sandbox.import_check import definitions
from torpor import TorporError

_THERE: Final = "SELECT type, name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'"


@click.command("import")
@click.argument("path", metavar="SOURCE", type=click.Path(path_type=Path, exists=True))
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--replace",
    is_flag=True,
    help="Also if the database is not empty. The command prints how to undo this.",
)
@click.option("--dry-run", is_flag=True, help="Check SOURCE, list what would change, and end.")
@click.option(
    "--trust",
    type=click.Choice(get_args(Trust)),
    help="If Raft's log and db.sqlite in the directory of an rqlite differ: which one is imported.",
)
@options
@pass_admin
def import_(
    admin: Admin,
    path: Path,
    database: str,
    *,
    replace: bool,
    dry_run: bool,
    trust: Trust | None,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Copy SOURCE into a database, all of it or nothing. The key needs the scope admin.

    SOURCE is a SQLite file or a dump in SQL, also packed with gzip, or the data directory of an
    rqlite 8 that was stopped. It is never changed."""
    where = target(database, admin, url, key, key_file)
    try:
        # A wrong key or name is found before a large file is read.
        changes = _changes(where, replace=replace) if dry_run or not replace else []
        with opened(path, trust) as source:
            contents = _contents(source)
            if dry_run:
                with tempfile.TemporaryDirectory(prefix="torpor-import-") as place:
                    build(source.file, Path(place) / "built")
                click.echo(
                    "\n".join([*changes, *(f"would create {created}" for created in contents)])
                )
                return
            undo = _upload(where, source, replace=replace)
    except TorporError as error:
        unknown = "it is not known whether the import has happened; see torpor history"
        outcome = unknown if error.may_have_committed else "nothing was imported"
        raise type(failed(error))(f"{outcome}: {error.type}: {error.detail}") from None
    for created in contents:
        click.echo(f"created {created}")
    undone = f"; to undo it: torpor restore {database} --at {undo}" if undo and replace else ""
    click.echo(f"{database}: imported{undone}")


def _upload(where: Target, source: Source, *, replace: bool) -> str | None:
    size, done = source.file.stat().st_size, 0
    with (
        where.client(LONGEST_S) as client,
        progress(f"Importing {source.path.name}", size, unit="bytes") as advance,
    ):

        def read(sent: int) -> None:
            nonlocal done
            if sent == size:
                source.check_unchanged()
            advance(sent - done)
            done = sent

        try:
            target = client.database(where.database)
            return target.import_file(source.file, replace=replace, progress=read)
        except KeyboardInterrupt:
            if done < size:
                raise Failed("nothing was imported: it was interrupted") from None
            raise Failed("the file was sent, so the import goes on; see torpor history") from None


def _changes(where: Target, *, replace: bool) -> list[str]:
    with where.client() as client:
        if where.database not in client.list(prefix=where.database, limit=1):
            return [f"would create database {where.app}/{where.database}"]
        there = client.database(where.database).query(_THERE, wake=False).rows
    if there and not replace:
        kind, name = there[0]
        raise Failed(f"not-empty: the database has the {kind} {name}; --replace replaces it")
    return [f"would drop {kind} {name}" for kind, name in there]


def _contents(source: Source) -> list[str]:
    """Describe each table, index, view and trigger of the source in one line. This runs the
    gateway's own checks, so most files that it would reject are never sent."""
    kinds = definitions(source.database)
    return [
        f"{definition.kind} {definition.name}"
        + (f", rows: {count(source.database, definition.name):,}" if kind == "table" else "")
        for kind in ("table", "virtual", "index", "view", "trigger")
        for definition in kinds[kind]
    ]
