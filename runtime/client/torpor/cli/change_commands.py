"""The commands ``torpor revert``, which undoes one write, and ``torpor changes``, which prints or
posts the rows that writes have changed."""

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
"""The minimum number of seconds between two saves of the ``--cursors`` file. It is also saved when
the command ends."""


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
    help="Leave out the rows that conflict with later writes, and list them.",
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
    """Undo the write at POSITION in a database's history, and keep all later writes. If a later
    write conflicts with that, report the conflict and change nothing. The key needs the scope
    admin."""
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
            reverted = run(dry_run=True)
        else:
            question = "" if yes else f"{_summary(run(dry_run=True), 'can be')}. Put them back?"
            admin.confirm(question, yes=yes)
            reverted = run(dry_run=False)
    result = attrs.asdict(reverted, recurse=False) | {
        "dry_run": dry_run,
        "changes": [*map(members, written.changes)],
        "skipped": [members(row.change) | {"cause": row.cause} for row in reverted.skipped],
    }
    left_out = changed_rows.shown_skipped(reverted.skipped) if reverted.skipped else []
    admin.show(
        result, *left_out, f"{database}: {_summary(reverted, 'can be' if dry_run else 'were')}"
    )


def _summary(reverted: Reverted, verb: str) -> str:
    parts = [f"{reverted.rows} rows {verb} put back"]
    if reverted.virtual_tables:
        parts.append(f"with the changes of {', '.join(map(line, reverted.virtual_tables))}")
    if reverted.renumbered:
        parts.append(
            f"{reverted.renumbered} of them with a new rowid, because later rows have theirs"
        )
    if reverted.skipped_rows:
        parts.append(f"and {reverted.skipped_rows} are left out")
    return ", ".join(parts)


@contextmanager
def _showing_progress(where: Target) -> Generator[None]:
    """While the block runs, poll the current step of the database's revert once a second, and print
    each new step to standard error."""
    ended = threading.Event()

    def poll() -> None:
        began = time.monotonic()
        last_step = ""
        client = where.client()
        while not ended.wait(_PROGRESS_S):
            with suppress(TorporError):
                step = client.database(where.database).revert_progress()
                if step not in ("", last_step) and not ended.is_set():
                    echo(f"{time.monotonic() - began:.0f} s: {line(step)}", err=True)
                last_step = step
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
    help="A file that stores each database's cursor, so that the next run resumes from there.",
)
@click.option("--post", metavar="URL", help=f"Send signed webhooks, with the secret in {SECRET}.")
@pass_admin
def changes(
    admin: Admin, pattern: str, *, follow: bool, cursors: Path | None, post: str | None
) -> None:
    """Print the changed rows of a database as lines of JSON. A name with * selects all databases
    that match. This wakes none of them. For a database that has no cursor yet, the first line says
    "reload"."""
    if not follow and cursors is None:
        raise click.UsageError("give --follow, or --cursors to get the changes since the last run")
    where = pattern_target(pattern, admin)
    saved_cursors = _load_cursors(cursors)
    save_at = 0.0

    def advance(page: Changes) -> None:
        nonlocal save_at
        saved_cursors.pop(page.database, None)
        if page.cursor:
            saved_cursors[page.database] = page.cursor
        if time.monotonic() >= save_at:
            _save_cursors(cursors, saved_cursors)
            save_at = time.monotonic() + _SAVE_S

    try:
        if post is not None:
            webhooks.send(where, post, saved_cursors, advance, forever=follow)
            return
        with where.connected() as client:
            for page in client.follow(where.database, saved_cursors, forever=follow):
                _print(page)
                advance(page)
    finally:
        _save_cursors(cursors, saved_cursors)


def _load_cursors(file: Path | None) -> dict[str, str]:
    try:
        return dict(json.loads(file.read_bytes())) if file is not None else {}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError) as error:
        raise Failed(f"{file} is not a file of cursors ({error}): name another file") from None


def _save_cursors(file: Path | None, cursors: dict[str, str]) -> None:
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
