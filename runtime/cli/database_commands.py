"""The commands for one database: ``torpor sql``, ``settings``, ``export``.

When one of them cannot do its work, it prints one line and ends with an exit code (R61): 0 done; 1
refused; 2 no gateway is reachable, or it rejects this key.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import closing
from functools import partial
from pathlib import Path

import click
from rich.console import Console

from runtime.cli.admin import Admin, json_too
from runtime.cli.results import MODES
from runtime.cli.session import Quit, Session
from runtime.cli.statements import joined, statements
from runtime.cli.target import Failed, Target, at_option, failed, options, target
from runtime.cli.transfers import export
from torpor import Client, TorporError, dbapi


@click.command("sql")
@click.argument("database", metavar="APP/NAME")
@click.option("-c", "--command", multiple=True, help="Run this and exit; may be repeated.")
@click.option(
    "--mode",
    type=click.Choice(MODES),
    help="How rows are shown: table at a terminal, csv elsewhere.",
)
@click.option("--timing", is_flag=True, help="Show how long each statement takes.")
@at_option("Only read, from this earlier state")
@options
@click.pass_context
def sql(
    context: click.Context,
    database: str,
    *,
    command: tuple[str, ...],
    mode: str | None,
    timing: bool,
    at: str | None,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Open a shell for one database. Without a terminal, run the statements from the input,
    and stop at the first one that fails."""
    where = target(database, context.obj, url, key, key_file)
    typed = not command and sys.stdin.isatty()
    console = Console(highlight=False, soft_wrap=not sys.stdout.isatty())
    mode = mode or ("table" if console.is_terminal else "csv")
    client = where.client()
    connection = dbapi.connect(
        autocommit=True,
        app=where.app,
        database=where.database,
        key=where.key,
        peers=[where.url],
        create=False,
        client_factory=partial(Client, tls=where.tls),
    )
    with closing(connection):
        try:
            client.connect()
            session = Session(where, client, connection, console, mode, timing)
            # Resolve the point once, so that all statements see the same state, even if it was
            # given as a duration.
            if at is not None:
                session.at = client.database(where.database).position(at)
            if typed:
                _typed(session)
            else:
                _read(session, command or sys.stdin)
        except TorporError as error:
            raise failed(error) from None
        finally:
            client.disconnect()


def _read(session: Session, lines: Iterable[str]) -> None:
    try:
        # Each command of its own is a whole statement, even without a semicolon.
        for source_lines in [lines] if lines is sys.stdin else [[command] for command in lines]:
            for statement in joined(
                statements(source_lines), lambda: session.connection.in_transaction
            ):
                session.run(statement)
    except Quit:
        pass
    if session.connection.in_transaction:
        raise Failed("the script has ended without COMMIT: nothing since its BEGIN has happened")


def _typed(session: Session) -> None:
    # Loading prompt_toolkit takes a quarter of a second, and scripts do not need it.
    from runtime.cli import terminal

    words = terminal.Words()
    prompt = terminal.prompt_session(terminal.history_file(), words)
    session.console.print(".help lists what there is beside SQL", style="dim")
    terminal.talk(session, prompt, words)


@click.command("settings")
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--foreign-keys",
    type=click.Choice(["on", "off"]),
    help="Whether foreign keys are enforced, unless a connection's own pragma says otherwise.",
)
@options
@json_too
@click.pass_context
def settings(
    context: click.Context,
    database: str,
    foreign_keys: str | None,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Show the SQL settings of a database, or change them. A change needs a key of scope admin."""
    where = _target(context, database, url, key, key_file)
    with where.opened() as handle:
        if foreign_keys is None:
            current = handle.settings()
        else:
            current = handle.configure(foreign_keys=foreign_keys == "on")
    admin: Admin = context.obj
    shown = "on" if current.foreign_keys else "off"
    admin.show({"foreign_keys": current.foreign_keys}, f"{database}: foreign keys are {shown}")


@click.command("export")
@click.argument("database", metavar="APP/NAME")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@at_option("Export this earlier state")
@options
@click.pass_context
def export_(
    context: click.Context,
    database: str,
    file: Path,
    at: str | None,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Write one state of a database to FILE, as a SQLite database. An existing file is not
    changed."""
    size = export(_target(context, database, url, key, key_file), file, at)
    click.echo(f"{file}: {size} bytes")


def _target(
    context: click.Context, database: str, url: str | None, key: str | None, key_file: Path | None
) -> Target:
    return target(database, context.obj, url, key, key_file)
