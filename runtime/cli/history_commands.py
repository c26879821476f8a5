"""Commands for a database's past: ``history``, ``bookmark``, ``fork`` and ``restore``."""

from __future__ import annotations

import shlex
from datetime import datetime
from typing import Any

import click
from attrs import asdict

from runtime.cli.admin import Admin, json_too, new_table, pass_admin
from runtime.cli.progress import progress
from runtime.cli.target import LATE_S, at_option, options, target
from torpor import HistoryEntry


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.option("--grep", default="", metavar="TEXT", help="Only writes whose SQL has this text.")
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True, help="So many.")
@click.option("--before", default="", metavar="POSITION", help="Only writes before this one.")
@options
@json_too
@pass_admin
def history(admin: Admin, database: str, grep: str, limit: int, before: str, **way: Any) -> None:
    """List the writes of a database, newest first: position, time, key and SQL. The search ignores
    case. The key needs the scope admin."""
    entries, gaps = list[HistoryEntry](), dict[str, None]()
    cursor: str | None = before
    with target(database, admin, **way).opened() as handle, progress(f"Searching {database}"):
        while cursor is not None and len(entries) < limit:
            page = handle.history(
                grep=grep, cursor=cursor, limit=limit - len(entries), timeout=LATE_S
            )
            entries += page.entries
            gaps |= dict.fromkeys(page.gaps)
            cursor = page.next_cursor
    table = new_table("position", "time", "key", "statements")
    for entry in entries:
        keys, statements = " ".join(dict.fromkeys(entry.keys)), map(_line, entry.statements)
        table.add_row(entry.position, _time(entry.time), _line(keys), "\n".join(statements))
    notes = [f"! history lacks the writes from {gap}" for gap in gaps]
    if cursor is not None:
        notes.append(f"there may be older ones: add --before {cursor}")
    shown = {"entries": [*map(asdict, entries)], "gaps": [*gaps], "next_cursor": cursor}
    none = "no write was found; the rows with which a fork or an import began are not listed"
    admin.show(shown, table if entries else none, *notes)


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("name", metavar="[BOOKMARK]", required=False)
@at_option("The point to name, instead of now")
@click.option("--delete", is_flag=True, help="Delete the bookmark.")
@options
@json_too
@pass_admin
def bookmark(
    admin: Admin, database: str, name: str | None, at: str | None, *, delete: bool, **way: Any
) -> None:
    """Give a name to the present state of a database, which keeps it beyond the retention. A
    bookmark of that name is moved. Without a name, list them. The key needs the scope admin."""
    if (name is None and (at or delete)) or (at and delete):
        raise click.UsageError("give a bookmark's name, and at most one of --at and --delete")
    with target(database, admin, **way).opened() as handle:
        if name is None:
            found, table = handle.bookmarks(), new_table("bookmark", "position")
            for row in found.items():
                table.add_row(*row)
            admin.show(found, table if found else f"{database} has no bookmark")
        elif delete:
            was = handle.delete_bookmark(name)
            admin.show({name: was}, f"{database}: {name} is deleted; it was {was}")
        else:
            position = handle.bookmark(name, at=at or "now")
            admin.show({name: position}, f"{database}: {name} is {position}")


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("new", metavar="APP/NEW")
@at_option("Copy this earlier state, which needs the scope admin")
@click.option("--ttl", metavar="1h", help="Drop the fork after this time.")
@options
@json_too
@pass_admin
def fork(
    admin: Admin, database: str, new: str, at: str | None, ttl: str | None, **way: Any
) -> None:
    """Create the database NEW as a copy of another one of the same application. Afterwards, neither
    depends on the other."""
    source = target(database, admin, **way)
    app, slash, name = new.partition("/")
    if (app, slash) != (source.app, "/"):
        raise click.UsageError(
            f"a fork stays in its application: write {source.app}/NEW, or use export and import"
        )
    with source.opened() as handle, progress(f"Forking {database}"):
        made = handle.fork(name, at=at or "now", ttl=ttl, timeout=LATE_S)
    until = f", until {_time(made.expires_at)}" if made.expires_at else ""
    admin.show(asdict(made), f"{new}: a fork of {database} at {made.position}{until}")


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.option("--before", metavar="POSITION", help="Undo this write, and all later ones.")
@at_option("Go back to this state")
@click.option(
    "--idempotency-key", metavar="TEXT", help="With the same text, a repetition changes nothing."
)
@options
@json_too
@pass_admin
def restore(
    admin: Admin,
    database: str,
    before: str | None,
    at: str | None,
    idempotency_key: str | None,
    **way: Any,
) -> None:
    """Put a database back to an earlier state, and print the command that undoes this. It keeps its
    name, keys and history. The key needs the scope admin."""
    if bool(before) == bool(at):
        raise click.UsageError("give either --before or --at")
    with target(database, admin, **way).opened() as handle, progress(f"Restoring {database}"):
        try:
            done = handle.restore(
                at=at, before=before, idempotency_key=idempotency_key or True, timeout=LATE_S
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None
    undo = _again("restore", database, "--at", done.undo)
    already = "was already" if done.repeated else "is"
    admin.show(
        asdict(done), f"{database} {already} restored to {done.position}", f"to undo this: {undo}"
    )


def _again(*words: str) -> str:
    """A command with the options that have chosen this one's cluster, but never with its key."""

    def typed(context: click.Context, *names: str) -> list[str]:
        return [
            word
            for name in names
            if context.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
            for word in (f"--{name.replace('_', '-')}", str(context.params[name]))
        ]

    context = click.get_current_context()
    cluster = typed(context.find_root(), "data_dir", "config", "profile")
    return shlex.join(["torpor", *cluster, *words, *typed(context, "url", "key_file")])


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds).astimezone().isoformat(timespec="seconds")


def _line(text: str) -> str:
    """Return the text on one line, with unprintable characters escaped. A client has written it, so
    it must not be able to control the terminal."""
    return "".join(c if c.isprintable() else repr(c)[1:-1] for c in " ".join(text.split()))
