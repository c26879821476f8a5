"""Commands for changed rows: ``revert`` and ``changes``."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import attrs
import click

from torpor import Changes, Reverted, TorporError
from torpor.cli import changed_rows, webhooks
from torpor.cli.admin import Admin, pass_admin
from torpor.cli.changed_rows import about, members
from torpor.cli.errors import Failed
from torpor.cli.files import sync_name
from torpor.cli.output import echo, line
from torpor.cli.target import LATE_S, Target, pattern_target, target
from torpor.cli.webhooks import SECRET

_PROGRESS_S: Final = 1.0
_SAVE_S: Final = 1.0
"""The cursors are saved at most this often, and at the end."""


@click.command()
@click.argument("database", metavar="APP/NAME")
@click.argument("position")
@click.option(
    "--request",
    default="",
    metavar="ID",
    help="The request to revert, if several share the position.",
)
@click.option(
    "--skip-conflicts",
    is_flag=True,
    help="Leave out the rows that later writes are in the way of, and list them.",
)
@click.option("--dry-run", is_flag=True, help="Show the result, but change nothing.")
@click.option("--yes", is_flag=True, help="Do not prompt.")
@pass_admin
def revert(
    admin: Admin,
    database: str,
    position: str,
    request: str,
    *,
    skip_conflicts: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Undo the one write at a POSITION of the history, and keep all later ones. If one of them is
    in the way, say how, and change nothing. The key needs the scope admin."""
    where = target(database, admin)
    with where.opened() as handle:
        written = handle.written_rows(position, request=request, timeout=LATE_S)
        if not admin.as_json:
            echo(f"The write at {position} made these changes, which a revert undoes:")
            admin.show(None, *changed_rows.shown(written.changes))

        def run(*, dry_run: bool) -> Reverted:
            with _showing_progress(where):
                return handle.revert(
                    position,
                    request=written.request,
                    skip_conflicts=skip_conflicts,
                    dry_run=dry_run,
                )

        if dry_run:
            done = run(dry_run=True)
        else:
            question = "" if yes else f"{_summary(run(dry_run=True), 'can be')}. Put them back?"
            admin.confirm(question, yes=yes)
            done = run(dry_run=False)
    result = attrs.asdict(done, recurse=False) | {
        "dry_run": dry_run,
        "changes": [*map(members, written.changes)],
        "skipped": [members(row.change) | {"cause": row.cause} for row in done.skipped],
    }
    left_out = changed_rows.shown_skipped(done.skipped) if done.skipped else []
    admin.show(result, *left_out, f"{database}: {_summary(done, 'can be' if dry_run else 'were')}")


def _summary(done: Reverted, verb: str) -> str:
    parts = [f"{done.rows} rows {verb} put back"]
    if done.virtual_tables:
        parts.append(f"with the changes of {', '.join(map(line, done.virtual_tables))}")
    if done.renumbered:
        parts.append(f"{done.renumbered} of them with a new rowid, because later rows have theirs")
    if done.skipped_rows:
        parts.append(f"and {done.skipped_rows} are left out")
    return ", ".join(parts)


@contextmanager
def _showing_progress(where: Target) -> Generator[None]:
    """Print what a revert is doing to standard error, once it has taken more than a moment."""
    ended = threading.Event()

    def poll() -> None:
        began = time.monotonic()
        last = ""
        client = where.client()
        while not ended.wait(_PROGRESS_S):
            with suppress(TorporError):
                doing = client.database(where.database).revert_progress()
                if doing not in ("", last) and not ended.is_set():
                    echo(f"{time.monotonic() - began:.0f} s: {line(doing)}", err=True)
                last = doing
        client.disconnect()

    threading.Thread(target=poll, daemon=True).start()
    try:
        yield
    finally:
        ended.set()


@click.command()
@click.argument("pattern", metavar="APP/NAME")
@click.option("--follow", is_flag=True, help="Wait for further changes, until interrupted.")
@click.option(
    "--cursors",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A file that keeps the cursors, so that the next run goes on where this one ends.",
)
@click.option("--post", metavar="URL", help=f"Send signed webhooks, with the secret in {SECRET}.")
@pass_admin
def changes(
    admin: Admin, pattern: str, *, follow: bool, cursors: Path | None, post: str | None
) -> None:
    """Print the changed rows of a database as lines of JSON, or of all that match a name with *.
    This wakes none of them. A database without a cursor begins with a line that says "reload"."""
    if not follow and cursors is None:
        raise click.UsageError("give --follow, or --cursors to get the changes since the last run")
    where = pattern_target(pattern, admin)
    known = _load(cursors)
    save_at = 0.0

    def advance(page: Changes) -> None:
        nonlocal save_at
        known.pop(page.database, None)
        if page.cursor:
            known[page.database] = page.cursor
        if time.monotonic() >= save_at:
            _save(cursors, known)
            save_at = time.monotonic() + _SAVE_S

    try:
        if post is not None:
            webhooks.send(where, post, known, advance, forever=follow)
            return
        with where.connected() as client:
            for page in client.follow(where.database, known, forever=follow):
                _print(page)
                advance(page)
    finally:
        _save(cursors, known)


def _load(file: Path | None) -> dict[str, str]:
    try:
        return dict(json.loads(file.read_text())) if file is not None and file.exists() else {}
    except (OSError, ValueError, TypeError) as error:
        raise Failed(f"{file} is not a file of cursors ({error}): name another file") from None


def _save(file: Path | None, cursors: dict[str, str]) -> None:
    if file is not None:
        part = file.with_name(f".{file.name}.part")
        try:
            with part.open("w") as draft:
                json.dump(cursors, draft)
                draft.flush()
                os.fsync(draft.fileno())
            part.replace(file)
            sync_name(file)
        except OSError as error:
            raise Failed(f"{file}: {error.strerror}") from None


def _print(page: Changes) -> None:
    for batch in page.batches:
        for change in batch.changes:
            echo(json.dumps(about(page, batch) | members(change)))
