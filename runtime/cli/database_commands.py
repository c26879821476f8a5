"""The commands for one database: ``torpor sql``, ``settings``, ``export``, ``undrop``.

When one of them cannot do its work, it prints one line and ends with an exit code (R61): 0 done; 1
refused; 2 no gateway is reachable, or it rejects this key.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rich.console import Console

from protocol.drop.newest import newest
from protocol.ids import DatabaseName, InvalidName
from runtime.cli.admin import Admin, Unreachable, json_too
from runtime.cli.results import MODES
from runtime.cli.session import Quit, Session
from runtime.cli.statements import joined, statements
from runtime.cli.target import Failed, Target, at_option, failed, options, target
from runtime.cli.transfers import export
from runtime.machine.directories import Directories, ReplicaFiles
from runtime.rqlited.binary import RqlitedMissing, find_binary
from torpor import Client, TorporError, dbapi

_TRASHED_WITHIN_S: Final = 2.0
"""A database that was dropped just now comes to the trash once its rqlited has ended."""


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
            if at is not None:  # all statements see one state, also if it was given as a duration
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
        for each in [lines] if lines is sys.stdin else [[command] for command in lines]:
            for statement in joined(statements(each), lambda: session.connection.in_transaction):
                session.run(statement)
    except Quit:
        pass
    if session.connection.in_transaction:
        raise Failed("the script has ended without COMMIT: nothing since its BEGIN has happened")


def _typed(session: Session) -> None:
    from runtime.cli import (
        terminal,
    )  # loading prompt_toolkit takes a quarter of a second, and scripts do not need it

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
    with where.opened() as one:
        if foreign_keys is None:
            current = one.settings()
        else:
            current = one.configure(foreign_keys=foreign_keys == "on")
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


@click.command("undrop")
@click.argument("database", metavar="APP/NAME")
@click.option(
    "--file",
    "into",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Only write a SQLite database to this file, and change nothing else.",
)
@click.option(
    "--copy",
    "number",
    type=click.IntRange(1),
    help="Which copy in the trash, also if it may be old: 1 came there last.",
)
@click.option("--replace", is_flag=True, help="Drop the tables that the name has got since.")
@options
@click.pass_context
def undrop(
    context: click.Context,
    database: str,
    *,
    into: Path | None,
    number: int | None,
    replace: bool,
    url: str | None,
    key: str | None,
    key_file: Path | None,
) -> None:
    """Bring a dropped database back, from the copy in the trash of the local node. Run it on a
    machine that had a replica. The key needs the scope admin."""
    admin: Admin = context.obj
    admin.on_node("undrop")
    data_dir = admin.data_dir
    internal = _internal(database)
    directories, until = Directories(data_dir), time.monotonic() + _TRASHED_WITHIN_S
    while not (copies := directories.in_trash(internal)) and time.monotonic() < until:
        time.sleep(0.1)
    if not copies:
        raise Failed(
            f"the trash of this node ({data_dir}) has no copy of {database}: try it on the other "
            "nodes; a copy is kept for 7 days"
        )
    copy = _chosen(context.obj, copies, number)
    if into is not None:
        click.echo(f"{into}: {_salvage(copy, into)} bytes")
        return
    restore(_target(context, database, url, key, key_file), copy, replace=replace)
    click.echo(f"{database}: back again ({_since(copy)})")
    had = f"; it had {count} replicas" if (count := len(_members(copy))) > 1 else ""
    click.echo(f"what `torpor set` had changed is not brought back{had}")


def _members(copy: ReplicaFiles) -> list[str]:
    return copy.members.read_text().split() if copy.members.exists() else []


def _chosen(admin: Admin, copies: list[ReplicaFiles], number: int | None) -> ReplicaFiles:
    """An old copy, or that of another database of this name, never comes back by default (F263)."""
    if number is not None and number <= len(copies):
        return copies[number - 1]
    doubts = [_doubt(admin, copy) for copy in copies]
    if number is None and doubts == [""]:
        return copies[0]
    lines = [
        f"  --copy {n}  {_since(copy)}{doubt}"
        for n, (copy, doubt) in enumerate(zip(copies, doubts, strict=True), 1)
    ]
    raise Failed("\n".join(["say which copy you want, or try another node:", *lines]))


def _doubt(admin: Admin, copy: ReplicaFiles) -> str:
    """Why this copy may not be the newest one of its database. Only Raft's logs can show it: a
    member that stood still believes that it leads, or that the database sleeps."""
    from runtime.rqlited.raft_log import end_of

    try:
        nodes = admin.request("nodes")
        ends = admin.request("log ends", internal=copy.name, incarnation=copy.incarnation)
    except Unreachable:
        return "; it may lack writes: this node does not run, so it cannot query the others"
    others = {one["name"]: ends[one["peer"]] for one in nodes if one["peer"] in ends}
    best = newest({"": end_of(copy)} | others)
    if best and best[0]:
        return f"; it may lack writes: {best[0]} has a newer replica"
    members = _members(copy)
    if not members:
        return "; it may lack writes: this node was no member when it came there"
    if 2 * sum(any(ends.get(peer, ())) for peer in members) <= len(members):
        return "; it may lack writes: most other replicas are missing or unreachable"
    return ""


def _since(copy: ReplicaFiles) -> str:
    since = time.localtime(copy.path.stat().st_ctime)
    return time.strftime("in the trash since %Y-%m-%d %H:%M:%S", since)


def restore(where: Target, copy: ReplicaFiles, **how: Any) -> None:
    """Import a copy from the trash. ``how`` is for ``sending.send``. Raises :class:`Failed`."""
    from runtime.cli.importing import reading, sending, sources

    with tempfile.TemporaryDirectory(prefix="torpor-") as beside:
        file = Path(beside) / "database.sqlite"
        _salvage(copy, file)
        with sources.opened(file) as source:
            sending.send(where, source, reading.read(source.database), **how)


def _salvage(copy: ReplicaFiles, into: Path) -> int:
    # Loaded here: no other command has to wait for trio.
    from runtime.rqlited.salvage import SalvageFailed, salvage

    try:
        return salvage(find_binary(), copy, into)
    except (SalvageFailed, RqlitedMissing) as error:
        raise Failed(str(error)) from None
    except FileExistsError:
        raise Failed(f"{into} is there already") from None
    except OSError as error:
        raise Failed(f"{error.filename or into}: {error.strerror}") from None


def _internal(database: str) -> str:
    app, _, name = database.partition("/")
    try:
        return DatabaseName.internal_of(app, name)
    except InvalidName as error:
        raise Failed(str(error)) from None


def _target(
    context: click.Context, database: str, url: str | None, key: str | None, key_file: Path | None
) -> Target:
    return target(database, context.obj, url, key, key_file)
