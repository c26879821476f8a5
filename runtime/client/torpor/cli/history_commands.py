"""Commands for a database's past: ``history``, ``bookmark``, ``fork`` and ``restore``."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import click
from attrs import asdict, evolve

from torpor import Database, History, HistoryEntry
from torpor.cli.admin import Admin, new_table, pass_admin
from torpor.cli.output import echo, line
from torpor.cli.progress import progress
from torpor.cli.target import (
    LATE_S,
    Failures,
    Target,
    at_option,
    match_option,
    one_or_many,
    pattern_target,
    same_for_all,
    target,
)
from torpor.cli.transfers import LONGEST_S

_COLUMNS: Final = ("position", "time", "key", "statements", "rows")
_SIGNS: Final = (("inserted", "+"), ("updated", "~"), ("deleted", "-"))
_NO_WRITES: Final = (
    "no write was found; the rows with which a fork or an import began are not listed"
)
_MAX_COUNTED_WRITES: Final = 100


@click.command()
@click.argument("database", metavar="APP/NAME", required=False)
@click.option(
    "--grep", default="", metavar="TEXT", help="List only writes whose SQL has this text."
)
@click.option("--table", default="", help="List only writes that have changed rows of this table.")
@click.option(
    "--min-rows",
    type=click.IntRange(0),
    default=0,
    help="List only writes that have changed at least this many rows.",
)
@click.option(
    "--limit",
    type=click.IntRange(1),
    default=50,
    show_default=True,
    help="The maximum number of writes to list.",
)
@click.option(
    "--before", default="", metavar="POSITION", help="List only writes before this position."
)
@match_option
@pass_admin
def history(
    admin: Admin,
    database: str | None,
    *,
    grep: str,
    table: str,
    min_rows: int,
    limit: int,
    before: str,
    match: str | None,
) -> None:
    """List the writes of a database, newest first: position, time, key, SQL, and the rows that each
    has inserted (+), updated (~) and deleted (-). The search ignores case. With --match, the limit
    applies to each database. The key needs the scope admin."""
    one_or_many(database, match)
    filters: dict[str, Any] = {"grep": grep, "table": table, "min_rows": min_rows}
    if match is not None:
        if before:
            raise click.UsageError("a position belongs to one database: leave out --before")
        _history_of_many(admin, pattern_target(match, admin), limit, filters)
        return
    with target(database or "", admin).opened() as handle, progress(f"Searching {database}"):
        page = _search(handle, before, limit, filters)
    listing = new_table(*_COLUMNS)
    for entry in page.entries:
        for row in _rows(entry):
            listing.add_row(*row)
    notes = [f"! history lacks the writes from {gap}" for gap in page.gaps]
    if page.next_cursor is not None:
        notes.append(f"there may be older writes: add --before {page.next_cursor}")
    admin.show(asdict(page), listing if page.entries else _NO_WRITES, *notes)


def _history_of_many(admin: Admin, where: Target, limit: int, filters: dict[str, Any]) -> None:
    histories = dict[str, History]()
    failures = Failures()
    with where.connected() as client:
        for name in _with_progress("Searching", where.matching(client)):
            with failures.of(name):
                histories[name] = _search(client.database(name), "", limit, filters)
    entries = [(name, entry) for name, page in histories.items() for entry in page.entries]
    table = new_table("database", *_COLUMNS)
    for name, entry in sorted(entries, key=lambda named: -named[1].time):
        for row in _rows(entry):
            table.add_row(name, *row)
    notes = [
        f"! {name} lacks the writes from {gap}"
        for name in histories
        for gap in histories[name].gaps
    ]
    if more := sum(page.next_cursor is not None for page in histories.values()):
        notes.append(f"{more} databases may have older writes: raise --limit")
    document = {name: asdict(page) for name, page in histories.items()}
    admin.show(document, table if entries else _NO_WRITES, *notes)
    failures.check()


def _with_progress(label: str, names: list[str]) -> Iterator[str]:
    """Yield the names, and advance a progress bar with this label after each."""
    with progress(label, len(names), unit="items") as advance:
        for name in names:
            yield name
            advance(1)


def _search(handle: Database, before: str, limit: int, filters: dict[str, Any]) -> History:
    """Return up to ``limit`` entries of a database's history that pass ``filters``, newest first.
    ``before`` is the position before which to search, or empty for all writes."""
    entries = list[HistoryEntry]()
    gaps = dict[str, None]()
    cursor: str | None = before
    while cursor is not None and len(entries) < limit:
        page = handle.history(cursor=cursor, limit=limit - len(entries), timeout=LATE_S, **filters)
        entries += page.entries
        gaps |= dict.fromkeys(page.gaps)
        cursor = page.next_cursor
    return History(tuple(entries), tuple(gaps), cursor)


def _rows(entry: HistoryEntry) -> Iterator[tuple[str, ...]]:
    """Yield a table row with the :data:`_COLUMNS` for each request in a history entry. The
    request's id is shown only if several requests share the position, because ``torpor revert``
    then needs it."""
    for write in entry.writes:
        changed = [
            f"{line(table)} "
            + " ".join(f"{sign}{counts[what]}" for what, sign in _SIGNS if counts[what])
            for table, counts in (write.tables or {}).items()
        ]
        changed += ["schema"] if write.schema else []
        position = f"{entry.position}\n{write.request}" if len(entry.writes) > 1 else entry.position
        statements = "\n".join(map(line, write.statements))
        yield position, _exact_time(entry.time), line(write.key), statements, "\n".join(changed)


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("name", metavar="[BOOKMARK]", required=False)
@at_option("Bookmark this earlier state")
@click.option("--delete", is_flag=True, help="Delete the bookmark.")
@pass_admin
def bookmark(
    admin: Admin, database: str, name: str | None, at: str | None, *, delete: bool
) -> None:
    """Give a name to the present state of a database. That state is then kept even after older
    history has expired. An existing bookmark of that name is moved. Without a name, list the
    bookmarks. The key needs the scope admin."""
    if (name is None and (at or delete)) or (at and delete):
        raise click.UsageError("give a bookmark's name, and at most one of --at and --delete")
    if delete:
        admin.name_cluster()
    with target(database, admin).opened() as handle:
        if name is None:
            bookmarks = handle.bookmarks()
            table = new_table("bookmark", "position")
            for row in bookmarks.items():
                table.add_row(*row)
            admin.show(bookmarks, table if bookmarks else f"{database} has no bookmark")
        elif delete:
            old_position = handle.delete_bookmark(name)
            admin.show(
                {name: old_position}, f"{database}: {name} is deleted; it was {old_position}"
            )
        else:
            position = handle.bookmark(name, at=at or "now")
            admin.show({name: position}, f"{database}: {name} is {position}")


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("new", metavar="APP/NEW")
@at_option("Copy this earlier state, which needs the scope admin")
@click.option("--ttl", metavar="1h", help="Drop the fork after this time.")
@pass_admin
def fork(admin: Admin, database: str, new: str, at: str | None, ttl: str | None) -> None:
    """Create the database NEW as a copy of another one of the same application. Afterwards, neither
    depends on the other."""
    source = target(database, admin)
    app, slash, name = new.partition("/")
    if (app, slash) != (source.app, "/"):
        raise click.UsageError(
            f"a fork stays in its application: write {source.app}/NEW, or use export and import"
        )
    doing = evolve(source, database=name).doing
    with source.opened() as handle, progress(f"Forking {database}", doing=doing):
        forked = handle.fork(name, at=at or "now", ttl=ttl, timeout=LONGEST_S)
    until = f", until {_time(forked.expires_at)}" if forked.expires_at else ""
    admin.show(asdict(forked), f"{new}: a fork of {database} at {forked.position}{until}")


@click.command()
@click.argument("database", metavar="APP/NAME", required=False)
@click.option("--before", metavar="POSITION", help="Undo this write, and all later ones.")
@at_option("Go back to this state")
@click.option(
    "--idempotency-key",
    metavar="TEXT",
    help="Repeating the command with the same key changes nothing.",
)
@match_option
@click.option("--yes", is_flag=True, help="With --match: restore, instead of showing a preview.")
@pass_admin
def restore(
    admin: Admin,
    database: str | None,
    *,
    before: str | None,
    at: str | None,
    idempotency_key: str | None,
    match: str | None,
    yes: bool,
) -> None:
    """Put a database back to an earlier state, and print the command that undoes this. The database
    keeps its name, keys and history. With --match, restore each matching database that was written
    to after that point. The key needs the scope admin."""
    one_or_many(database, match)
    if bool(before) == bool(at):
        raise click.UsageError("give either --before or --at")
    if database is None:
        where = pattern_target(match or "", admin)
        if (at := same_for_all(where, at)) is None or idempotency_key:
            raise click.UsageError("--match takes --at, and neither --before nor --idempotency-key")
        admin.name_cluster()
        _restore_many(admin, where, at, yes=yes)
        return
    admin.name_cluster()
    where = target(database, admin)
    with where.opened() as handle, progress(f"Restoring {database}", doing=where.doing):
        try:
            restored = handle.restore(
                at=at, before=before, idempotency_key=idempotency_key or True, timeout=LONGEST_S
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None
    undo = admin.command_line("restore", database, "--at", restored.undo)
    already = "was already" if restored.repeated else "is"
    admin.show(
        asdict(restored),
        f"{database} {already} restored to {restored.position}",
        f"to undo this: {undo}",
    )


def _restore_many(admin: Admin, where: Target, at: str, *, yes: bool) -> None:
    """Restore each matching database that was written to after the point ``at``. Unless ``yes`` is
    true, only list these databases."""
    affected = list[dict[str, Any]]()
    failures = Failures()
    with where.connected() as client:
        names = where.matching(client)
        for name in _with_progress("Restoring" if yes else "Searching", names):
            with failures.of(name):
                handle = client.database(name)
                position = handle.position(at, timeout=LATE_S)
                if writes := _writes_after(handle, position):
                    undo = handle.restore(at=position, timeout=LONGEST_S).undo if yes else None
                    affected.append(
                        {"database": name, "position": position, "writes": writes, "undo": undo}
                    )
                    if undo is not None and not admin.as_json:
                        # This is printed at once, so that an interruption does not lose it.
                        command = admin.command_line("restore", f"{where.app}/{name}", "--at", undo)
                        echo(f"{name} is restored to {position}; to undo this: {command}")
    summary = f"{len(affected)} of {len(names)} databases were written after {at}"
    if yes:
        admin.show(affected, f"{summary}, and are restored")
    else:
        table = new_table("database", "back to", "writes undone")
        for row in affected:
            writes = f"{row['writes']}{'+' * (row['writes'] >= _MAX_COUNTED_WRITES)}"
            table.add_row(row["database"], row["position"], writes)
        command = admin.command_line(
            "restore", "--match", f"{where.app}/{where.database}", "--at", at, "--yes"
        )
        notes = [summary, f"nothing was changed; to restore them: {command}"]
        admin.show(affected, *([table, *notes] if affected else [summary]))
    failures.check()


def _writes_after(handle: Database, position: str) -> int:
    """Return the number of history entries after a position. Counting stops at
    :data:`_MAX_COUNTED_WRITES`."""

    def order(text: str) -> tuple[int, ...]:
        return tuple(map(int, text.split(".")))

    entries = _search(handle, "", _MAX_COUNTED_WRITES, {}).entries
    return sum(order(entry.position) > order(position) for entry in entries)


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds).astimezone().isoformat(timespec="seconds")


def _exact_time(seconds: float) -> str:
    """Format the Unix time of a history entry as local ISO 8601. One microsecond is added, so that
    ``--at`` with this text includes the entry despite rounding."""
    moment = datetime.fromtimestamp(seconds, UTC) + timedelta(microseconds=1)
    return moment.astimezone().isoformat(timespec="microseconds")
