"""The command ``torpor import``, and its output."""

from __future__ import annotations

import signal
import sys
from pathlib import Path
from typing import Final, get_args

import click

from runtime.cli.admin import Admin, pass_admin
from runtime.cli.importing.reading import Contents, read
from runtime.cli.importing.sending import send
from runtime.cli.importing.sources import Trust, opened
from runtime.cli.target import LATE_S, Failed, Target, failed, options, target
from runtime.gateway.sql.messages import STAGING
from torpor import TorporError, calls

_THERE: Final = (
    "SELECT type, name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' AND name NOT GLOB ?"
)


@click.command("import")
@click.argument("sources", metavar="SOURCE", nargs=-1, type=click.Path(path_type=Path, exists=True))
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--replace",
    is_flag=True,
    help="Drop all that the database has, for good, at the moment when the import is complete.",
)
@click.option("--dry-run", is_flag=True, help="Check SOURCE, list what would change, and end.")
@click.option(
    "--trust",
    type=click.Choice(get_args(Trust)),
    help="If Raft's log and db.sqlite in the directory of an rqlite differ: which one is imported.",
)
@click.option(
    "--abandon",
    is_flag=True,
    help="Without SOURCE: remove the hidden rows of an import that was killed.",
)
@options
@pass_admin
def import_(
    admin: Admin,
    sources: tuple[Path, ...],
    database: str,
    *,
    replace: bool,
    dry_run: bool,
    trust: Trust | None,
    abandon: bool,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Copy SOURCE into a database, all of it or nothing. The key needs the scope admin.

    SOURCE is a SQLite file or a dump in SQL, also packed with gzip, or the data directory of an
    rqlite 8 that was stopped. It is never changed."""
    if len(sources) != (0 if abandon else 1) or (abandon and dry_run):
        raise click.UsageError("give SOURCE and APP/NAME, or only --abandon and APP/NAME")
    where = target(database, admin, url, key, key_file)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # it tidies up as after Ctrl-C
    try:
        with where.client(LATE_S) as client:  # a wrong key is found before a large file is read
            if abandon:
                client.request(calls.import_step(where.database, "abandon"))
                click.echo(f"{database}: no import is under way any more")
                return
        with opened(sources[0], trust) as source:
            contents = read(source.database)
            if dry_run:
                _list_changes(where, contents, replace=replace)
                return
            with click.progressbar(
                length=sum(contents.counts.values()),
                file=sys.stderr,
                hidden=not sys.stderr.isatty(),
            ) as bar:
                send(where, source, contents, replace=replace, progress=bar.update)
    except TorporError as error:
        raise failed(error) from None
    _list(contents, "created")
    click.echo(f"{database}: imported; each table has as many rows as in the source")


def _list_changes(where: Target, contents: Contents, *, replace: bool) -> None:
    with where.client() as client:
        if where.database not in client.list(prefix=where.database, limit=1):
            click.echo(f"would create database {where.app}/{where.database}")
        else:
            there = client.database(where.database).query(_THERE, [f"{STAGING}*"], wake=False).rows
            if replace:
                for kind, name in there:
                    click.echo(f"would drop {kind} {name}")
            elif any(kind == "table" for kind, _name in there):
                raise Failed("not-empty: the database has tables; --replace drops them")
    _list(contents, "would create")


def _list(contents: Contents, verb: str) -> None:
    for kind in ("table", "virtual", "index", "view", "trigger"):
        for one in contents.kinds[kind]:
            rows = f", rows: {contents.counts[one.name]:,}" if kind == "table" else ""
            click.echo(f"{verb} {one.kind} {one.name}{rows}")
